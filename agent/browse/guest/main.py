"""Serves the helper's virtio ports, each in a thread. The guest ends when this process does."""

from __future__ import annotations

import json
import mmap
import os
import select
import threading
import time
from pathlib import Path

from agent.browse.guest.disks import Disks
from agent.browse.guest.files import PAGE_BYTES, Failure, Files, Frames
from agent.browse.guest.system import KernelLog, load_modules
from shared.backup_files import frames

# Small frames are collected, since each write waits for QEMU.
WRITE_BYTES_MIN = 32 * 1024
# A port queues up to 4 MiB, which it sends while the next piece is read.
READ_BYTES = 2 * 1024 * 1024
_POLL_S = 0.01


class Port:
    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_RDWR)
        self._input = b""
        self._buffer = memoryview(mmap.mmap(-1, PAGE_BYTES + READ_BYTES, mmap.MAP_PRIVATE))

    def serve(self, files: Files) -> None:
        """Answer requests until the agent closes the port."""
        try:
            while request := self._request():
                self._send(files.answer(**json.loads(request), buffer=self._buffer))
        finally:
            os._exit(0)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[os.write(self._file, rest) :]

    def _request(self) -> bytes:
        while b"\n" not in self._input.lstrip(frames.CANCEL):
            if not (data := os.read(self._file, 65536)):
                return b""
            self._input += data
        request, _, self._input = self._input.lstrip(frames.CANCEL).partition(b"\n")
        return request

    def _send(self, answer: Frames) -> None:
        unsent, has_written = bytearray(), False
        for frame in answer:
            # Only before a frame, so that no answer gets a second END.
            if has_written and (self._input or select.select([self._file], [], [], 0)[0]):
                unsent += frames.json_frame(frames.END, {"code": frames.UNREADABLE})
                break
            if has_written := len(unsent) + len(frame) >= WRITE_BYTES_MIN:
                self.write(unsent)
                self.write(frame)
                unsent.clear()
            else:
                unsent += frame
        self.write(unsent)


def main() -> None:
    """Greet on each port with an END, which has the reason if the disks cannot be scanned."""
    load_modules("boot")
    log = KernelLog()
    check, greeting = log.watch(), {}
    files = Files((), lambda _: b"", log.watch)
    try:
        try:
            disks = Disks(log)
        finally:
            check()
        files = Files(disks.file_systems, disks.mount, log.watch)
    except Failure as failure:
        greeting = failure.fields
    except (OSError, ValueError) as error:
        greeting = Failure(frames.UNREADABLE, str(error)).fields
    while len(paths := sorted(Path("/dev").glob("vport*"))) < frames.PORTS:
        time.sleep(_POLL_S)
    for port in map(Port, paths):
        port.write(frames.json_frame(frames.END, greeting))
        threading.Thread(target=port.serve, args=(files,)).start()
