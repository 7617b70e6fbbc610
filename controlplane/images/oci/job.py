"""Converts a container image in a child process, which has limits and sees only nameless files.

Those vanish with the last process that has them open, so a killed replica leaves none behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
from typing import BinaryIO

from msgspec import Struct

from shared import errors
from shared.parts.containers import ContainerImage
from shared.runtime.codec import pack, unpack

log = logging.getLogger(__name__)

# About 1 KiB of memory each.
ENTRIES_MAX = 1_000_000


class Layer(Struct, frozen=True):
    """A compressed layer's place in the input; ``digest`` is empty if there is none to verify."""

    offset: int
    size: int
    digest: str = ""


class Blobs(Struct, frozen=True):
    config: bytes
    layers: tuple[Layer, ...]


class Job(Struct, frozen=True, kw_only=True):
    """Has three file descriptors. Without ``blobs``, ``source`` is an archive."""

    source: int
    spool: int
    output: int
    blobs: Blobs | None
    bytes_max: int
    keep_free_bytes: int
    entries_max: int = ENTRIES_MAX


class Outcome(Struct, frozen=True, kw_only=True):
    """The image, or the name and the message of an error in ``shared.errors``."""

    image: ContainerImage | None = None
    error: str = ""
    message: str = ""


async def convert(
    source: BinaryIO,
    spool: BinaryIO,
    output: BinaryIO,
    blobs: Blobs | None,
    *,
    bytes_max: int,
    keep_free_bytes: int = 0,
) -> ContainerImage:
    """Write an image's disk to ``output``.

    Raises ImageUnfit, ChecksumMismatch, PayloadTooLarge, DiskFull, SourceFailed.
    """
    job = Job(
        source=source.fileno(),
        spool=spool.fileno(),
        output=output.fileno(),
        blobs=blobs,
        bytes_max=bytes_max,
        keep_free_bytes=keep_free_bytes,
    )
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "controlplane.images.oci.converter"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        pass_fds=(job.source, job.spool, job.output),
        start_new_session=True,
    )
    try:
        answer, complaints = await process.communicate(pack(job))
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()
        raise
    if process.returncode:
        log.error("the converter failed: %s", complaints[-2000:].decode(errors="replace"))
        raise errors.SourceFailed("the image could not be converted: see the replica's log")
    outcome = unpack(answer, Outcome)
    if outcome.image is None:
        raise getattr(errors, outcome.error)(outcome.message)
    return outcome.image
