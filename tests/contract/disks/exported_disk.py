"""A disk of a backup as a node's QEMU finds it behind a relay: qemu-nbd plays the vault."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

from agent.hypervisor.restores import Export
from shared.text.units import GIB

# How often the guest has booted from the disk until it was backed up.
BOOTS = 41
_LISTEN_LIMIT_S = 10


def fill(path: Path) -> None:
    """Make the disk's content anew: a large file with little in it."""
    with path.open("wb") as file:
        file.truncate(GIB)
        # A guest of the tests counts its boots there.
        file.write(f"{BOOTS:<15}\n".encode())
        file.seek(1 << 20)
        file.write(b"in the backup\n" * 300_000)
        file.seek(700 << 20)
        file.write(b"far behind\n" * 100_000)


class Exported:
    """A disk with some data, which qemu-nbd offers as a vault does."""

    def __init__(self, directory: Path) -> None:
        self.raw = directory / "exported.raw"
        self.source = Export(str(directory / "vault.sock"), "root")
        self._server: subprocess.Popen[bytes] | None = None
        fill(self.raw)

    def start(self) -> None:
        Path(self.source.socket).unlink(missing_ok=True)
        names = ("--export-name", self.source.name, "--socket", self.source.socket)
        options = ("--read-only", "--persistent", "--shared=8", "--format=raw")
        self._server = subprocess.Popen(["qemu-nbd", *options, *names, self.raw])
        end_s = time.monotonic() + _LISTEN_LIMIT_S
        while not Path(self.source.socket).exists():
            assert time.monotonic() < end_s, "qemu-nbd listens"
            time.sleep(0.01)
        Path(self.source.socket).chmod(0o666)

    def stop(self, *, leaves_relay: bool = False) -> None:
        """End the vault; its relay refuses connections then, or is gone as well."""
        if self._server is not None:
            self._server.kill()
            self._server.wait()
            self._server = None
            if not leaves_relay:
                Path(self.source.socket).unlink(missing_ok=True)
