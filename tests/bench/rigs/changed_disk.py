"""A disk that marks its changes, as that of a VM does, and whose content is a plain file, too."""

from __future__ import annotations

import contextlib
import os
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

from shared.text.units import GIB, KIB, MIB
from tests.lab.commands import run
from tests.lab.link import wait_until

SIZE_BYTES = 2 * GIB
USED_BYTES = 1_100 * MIB
# 5 % of the disk, in the pieces of a copied file or of a busy database.
CHANGED_BYTES = 104 * MIB
RUN_BYTES = 4 * MIB
SCATTERED_BYTES = 64 * KIB
EXPORT = "root"
# The name that the vault's engine asks for.
BITMAP = "dirty"


class ChangedDisk:
    """``image`` is a qcow2 file with a dirty bitmap, ``content`` the same data as a raw file."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._rng = random.Random(21)
        self.image = directory / "disk.qcow2"
        self.content = directory / "disk.raw"
        with self.content.open("xb") as file:
            for _ in range(USED_BYTES // MIB):
                file.write(self._data(MIB))
            file.truncate(SIZE_BYTES)
        run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", str(self.content), str(self.image))
        run("qemu-img", "bitmap", "--add", str(self.image), BITMAP)

    def change(self, piece_bytes: int) -> None:
        """Change 5 % of the disk in pieces of this size, none of them twice.

        The bitmap then has these changes alone.
        """
        run("qemu-img", "bitmap", "--clear", str(self.image), BITMAP)
        places = self._rng.sample(range(USED_BYTES // piece_bytes), CHANGED_BYTES // piece_bytes)
        piece = self._directory / "piece"
        with self.content.open("r+b") as file:
            for number, place in enumerate(places):
                data = self._data(piece_bytes)
                os.pwrite(file.fileno(), data, place * piece_bytes)
                piece.with_suffix(f".{number}").write_bytes(data)
        orders = "".join(
            f"write -s {piece}.{number} {place * piece_bytes} {piece_bytes}\n"
            for number, place in enumerate(places)
        )
        words = ("qemu-io", "-f", "qcow2", "--cache", "writeback", str(self.image))
        subprocess.run(words, input=orders, text=True, stdout=subprocess.DEVNULL, check=True)
        for number in range(len(places)):
            piece.with_suffix(f".{number}").unlink()

    @contextlib.contextmanager
    def served(self) -> Iterator[Path]:
        """Serve the disk over NBD, as a node's QEMU does during a backup; yield the socket."""
        socket = self._directory / "nbd"
        words = ("--read-only", f"--bitmap={BITMAP}", f"--export-name={EXPORT}", "--format=qcow2")
        with subprocess.Popen(
            ("qemu-nbd", f"--socket={socket}", *words, str(self.image))
        ) as server:
            try:
                wait_until(socket.exists, "qemu-nbd")
                yield socket
            finally:
                server.terminate()
        socket.unlink(missing_ok=True)

    def _data(self, size_bytes: int) -> bytes:
        """Return data that can be compressed to half, as those of most disks."""
        part = os.urandom(2 * KIB)
        pages = [os.urandom(2 * KIB) + part for _ in range(size_bytes // (4 * KIB))]
        return b"".join(pages)
