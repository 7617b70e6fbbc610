"""Fetches a disk of a backup from the engine, for an upload."""

from __future__ import annotations

import json
from collections.abc import Iterator

from vault.importer import frames
from vault.importer.vault_link import VaultLink

PIECES_AHEAD = 8


class Pieces:
    def __init__(self, link: VaultLink, disk: str) -> None:
        self._link, self.disk = link, disk

    def open(self, *, as_qcow2: bool) -> int:
        """Begin the disk, and return the length of its stream, which must be read to its end."""
        self._link.send(frames.WANT, json.dumps({"name": self.disk, "as_qcow2": as_qcow2}).encode())
        length: int = frames.OFFSET.unpack(self._link.receive(frames.SIZE))[0]
        return length

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        """Yield offsets with their data, in order; the rest is zeros."""
        for _ in range(PIECES_AHEAD):
            self._link.send(frames.MORE)
        while body := self._link.receive(frames.PIECE):
            self._link.send(frames.MORE)
            yield frames.OFFSET.unpack_from(body)[0], body[frames.OFFSET.size :]
