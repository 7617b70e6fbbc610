"""Remembers a domain's devices while it is undefined in order to be defined again.

Without this, a crash or a refused definition in between would free the disks with its data. A claim
is a file with the domain's name and one address on each line. It counts only while no domain has
that name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from shared.errors import HypervisorError
from shared.runtime import durable_files

_MODE = 0o600


class DeviceClaims:
    """Without a ``directory``, nothing is remembered. All methods raise HypervisorError."""

    def __init__(self, directory: Path | None) -> None:
        self.directory = directory

    def read(self) -> dict[str, list[str]]:
        """Return the claimed addresses by the name of their domain."""
        if self.directory is None:
            return {}
        with self._reporting():
            files = self.directory.iterdir() if self.directory.exists() else ()
            return {
                file.name: file.read_text(errors="replace").split()
                for file in files
                if not file.name.startswith(".")  # a draft
            }

    def put(self, name: str, addresses: Collection[str]) -> None:
        if self.directory is None or not addresses:
            return
        with self._reporting():
            self.directory.mkdir(exist_ok=True)
            durable_files.sync_directory(self.directory.parent)
            text = "".join(f"{address}\n" for address in sorted(addresses))
            durable_files.replace(self.directory / name, text.encode(), _MODE)

    def drop(self, name: str) -> None:
        with self._reporting():
            if self.directory is not None and (self.directory / name).exists():
                (self.directory / name).unlink()
                durable_files.sync_directory(self.directory)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise HypervisorError(
                f"cannot use {self.directory}, which records the devices of VMs: {error}"
            ) from None
