"""Stores the download state of this node's image copies, one file for each.

A state is written after the segments that it lists were verified. Whether they survived a power
loss is another question, which ``kept`` answers.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from agent.state_dir import writing_state
from shared.errors import RecordUnreadable
from shared.records.images import SEGMENT_BYTES
from shared.runtime import durable_files
from shared.runtime.codec import pack, unpack

log = logging.getLogger(__name__)

DIGEST_BYTES = 32
_MODE = 0o600


class DownloadState(Struct, frozen=True, kw_only=True):
    """``digests`` are the segments' SHA-256, one after the other; ``there`` has one byte for each
    segment, 1 once it was written and verified in the boot ``boot_id``. ``kept``: the copy is
    complete and flushed to disk.
    """

    image: str
    size_bytes: int
    digests: bytes
    there: bytes
    boot_id: str
    kept: bool = False

    def digest(self, segment: int) -> bytes:
        return self.digests[segment * DIGEST_BYTES : (segment + 1) * DIGEST_BYTES]

    def missing(self) -> int | None:
        """Return the first missing segment; None when the copy is complete."""
        first = self.there.find(0)
        return None if first < 0 else first

    def bytes_there(self) -> int:
        last = len(self.there) - 1
        whole = segment_offset(sum(self.there[:last]))
        return whole + self.there[last] * segment_size(self.size_bytes, last)

    def with_segment(self, segment: int) -> DownloadState:
        there = bytearray(self.there)
        there[segment] = 1
        return replace(self, there=bytes(there))


def segment_count(size_bytes: int) -> int:
    return -(-size_bytes // SEGMENT_BYTES)


def segment_offset(segment: int) -> int:
    return segment * SEGMENT_BYTES


def segment_size(size_bytes: int, segment: int) -> int:
    return min(SEGMENT_BYTES, size_bytes - segment * SEGMENT_BYTES)


class DownloadStates(Protocol):
    """Blocks; a state is durable once ``write`` returns.

    ``write`` and ``delete`` raise HypervisorUnavailable when the disk fails.
    """

    def read(self) -> list[DownloadState]: ...

    def write(self, state: DownloadState) -> None: ...

    def delete(self, image: str) -> None:
        """Delete the state of a copy; does nothing when there is none."""
        ...


class DownloadStateFiles:
    """Stores one file for each copy, in a separate directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def read(self) -> list[DownloadState]:
        """Return all states. One that does not decode is left out: its copy is verified again."""
        found = []
        for path in sorted(self._directory.glob("[!.]*")):
            try:
                found.append(unpack(path.read_bytes(), DownloadState))
            except RecordUnreadable as error:
                log.warning("%s: %s", path, error)
        return found

    def write(self, state: DownloadState) -> None:
        with writing_state():
            self._directory.mkdir(mode=0o700, exist_ok=True)
            durable_files.replace(self._directory / state.image, pack(state), _MODE)

    def delete(self, image: str) -> None:
        with writing_state():
            (self._directory / image).unlink(missing_ok=True)


class MemoryDownloadStates:
    """Stores states in memory, for tests and the simulation."""

    def __init__(self) -> None:
        self.states: dict[str, bytes] = {}

    def read(self) -> list[DownloadState]:
        return [unpack(state, DownloadState) for state in self.states.values()]

    def write(self, state: DownloadState) -> None:
        self.states[state.image] = pack(state)

    def delete(self, image: str) -> None:
        self.states.pop(image, None)
