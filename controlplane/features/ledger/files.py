"""Stores the ledger's files: in a folder, or in memory. All methods block."""

from __future__ import annotations

import contextlib
import logging
from datetime import date
from pathlib import Path
from typing import Protocol

from msgspec import Struct

from controlplane.features.ledger.day_file import DayFile, decoded
from shared.errors import Unavailable
from shared.runtime import durable_files
from shared.runtime.executor import Offload

log = logging.getLogger("controlplane.ledger.files")

SUFFIX = ".ledger"
# Days that wait in memory for a full disk: at most 130 MB with 100,000 VMs.
UNWRITTEN_MAX = 31


class LedgerFiles(Protocol):
    """Files by their days. Every method may raise OSError."""

    def days(self) -> list[date]: ...

    def read(self, day: date) -> bytes:
        """Return a file; nothing if there is none."""
        ...

    def write(self, day: date, data: bytes) -> None:
        """Write a file whole or not at all, so that it survives a power failure."""
        ...

    def set_aside(self, day: date, mark: str) -> None:
        """Keep a file under another name, for people."""
        ...

    def remove(self, day: date) -> None: ...


class LedgerFolder:
    """Implements ``LedgerFiles`` in a directory, which is created with the first file."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def days(self) -> list[date]:
        found = []
        for path in self._folder.glob(f"*{SUFFIX}"):
            with contextlib.suppress(ValueError):
                found.append(date.fromisoformat(path.stem))
        return found

    def read(self, day: date) -> bytes:
        try:
            return self._path(day).read_bytes()
        except FileNotFoundError:
            return b""

    def write(self, day: date, data: bytes) -> None:
        self._folder.mkdir(exist_ok=True, mode=0o700)
        durable_files.sync_directory(self._folder.parent)
        durable_files.replace(self._path(day), data, 0o600)

    def set_aside(self, day: date, mark: str) -> None:
        self._path(day).replace(self._folder / f"{day}.{mark}.replaced")

    def remove(self, day: date) -> None:
        self._path(day).unlink(missing_ok=True)

    def _path(self, day: date) -> Path:
        return self._folder / f"{day}{SUFFIX}"


class LedgerMemory:
    """Implements ``LedgerFiles`` without a disk."""

    def __init__(self) -> None:
        self.files: dict[date, bytes] = {}

    def days(self) -> list[date]:
        return list(self.files)

    def read(self, day: date) -> bytes:
        return self.files.get(day, b"")

    def write(self, day: date, data: bytes) -> None:
        self.files[day] = data

    def set_aside(self, day: date, mark: str) -> None:
        self.remove(day)

    def remove(self, day: date) -> None:
        self.files.pop(day, None)


class OwnFiles:
    """A replica's intact files. Those that its disk does not take wait in memory.

    ``fault`` says why; it is empty while all are written.
    """

    def __init__(self, files: LedgerFiles) -> None:
        self._files = files
        self._unwritten: dict[date, DayFile] = {}
        self.fault = ""

    def days(self) -> list[date]:
        """Return the days with a file, intact or not, oldest first. Raises Unavailable."""
        try:
            return sorted({*self._files.days(), *self._unwritten})
        except OSError as error:
            raise Unavailable(f"the ledger directory cannot be read: {error}") from error

    def get(self, day: date) -> DayFile | None:
        """Return a day's file; None if there is none, or it cannot be read."""
        return self._unwritten.get(day) or self._stored(day)

    def put(self, file: DayFile) -> None:
        """Keep a file. Raises Unavailable if too many wait for the disk."""
        if len(self._unwritten) >= UNWRITTEN_MAX and file.day not in self._unwritten:
            raise Unavailable(self.fault)
        self._unwritten[file.day] = file
        self.flush()

    def flush(self) -> None:
        """Write the files that wait, oldest first."""
        try:
            for day in sorted(self._unwritten):
                self._write(self._unwritten[day])
                del self._unwritten[day]
        except OSError as error:
            fault = (
                f"the ledger's files cannot be written: {error.strerror or error}; they need free "
                "space on the disk, and this replica's user must own their directory"
            )
            if fault != self.fault:
                log.warning("%s", fault)
            self.fault = fault
        else:
            self.fault = ""

    def expire(self, before: date) -> None:
        """Delete the files of earlier days. Raises Unavailable."""
        for day in self.days():
            if day < before:
                self._unwritten.pop(day, None)
                try:
                    self._files.remove(day)
                except OSError as error:
                    raise Unavailable(f"cannot delete an old ledger file: {error}") from error

    def _write(self, file: DayFile) -> None:
        try:
            other = decoded(file.day, self._files.read(file.day))
        except OSError as error:
            log.warning("the ledger file for %s is moved aside, unread: %s", file.day, error)
            self._files.set_aside(file.day, f"unread-{file.digest[:4].hex()}")
            other = None
        if other is not None and other.digest != file.digest:
            # A restored cluster has closed the day again, and this may be the better account of it.
            log.warning(
                "the ledger file for %s does not match the cluster's, and is moved aside", file.day
            )
            self._files.set_aside(file.day, other.digest[:4].hex())
        self._files.write(file.day, file.encoded())

    def _stored(self, day: date) -> DayFile | None:
        try:
            return decoded(day, self._files.read(day))
        except OSError as error:
            log.warning("the ledger file for %s cannot be read: %s", day, error)
            return None


class LedgerStorage(Struct, frozen=True):
    """A replica's ledger files; ``offload`` runs their reads and writes, one at a time."""

    files: LedgerFiles
    offload: Offload
