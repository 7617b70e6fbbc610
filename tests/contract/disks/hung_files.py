"""A file system that never answers, like NFS without its server: a FUSE mount without a daemon."""

from __future__ import annotations

import contextlib
import os
import struct
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

# linux/fuse.h: the request's head is length, opcode, unique, node, uid, gid, pid, padding; the
# answer's is length, error, unique. The kernel sends INIT before all else, and it has to be
# answered once, or the calls of others end with an error: with a version, what is read ahead,
# flags, how many requests may wait, how much is written at once, how exact times are, and zeros.
_HEAD_BYTES = 40
_ANSWER_HEAD = struct.Struct("<IiQ")
_INIT = struct.Struct("<IIIIHHIIHHI7I")
_MAJOR, _MINOR = 7, 31
_READ_BYTES = 1 << 17


@contextlib.contextmanager
def files_hang(directory: Path, inside: Sequence[str]) -> Iterator[None]:
    """Make every access below ``directory`` hang for the length of the block.

    ``inside`` is the beginning of a command that runs in the namespaces concerned.
    """
    device = os.open("/dev/fuse", os.O_RDWR)
    try:
        options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other"
        subprocess.run(
            [*inside, "mount", "-i", "-t", "fuse", "-o", options, "hung", directory],
            check=True,
            pass_fds=[device],
        )
        try:
            request = os.read(device, _READ_BYTES)
            unique = struct.unpack_from("<Q", request, 8)[0]
            read_ahead_bytes = struct.unpack_from("<I", request, _HEAD_BYTES + 8)[0]
            body = _INIT.pack(_MAJOR, _MINOR, read_ahead_bytes, 0, 1, 1, 4096, 1, *[0] * 10)
            os.write(device, _ANSWER_HEAD.pack(_ANSWER_HEAD.size + len(body), 0, unique) + body)
            yield
        finally:
            subprocess.run([*inside, "umount", "--lazy", directory], check=True)
    finally:
        # All who wait get an error now.
        os.close(device)
