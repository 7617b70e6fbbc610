"""The folder of a replica's ledger, which may be full or damaged."""

from __future__ import annotations

import errno
import os
from datetime import date

from controlplane.features.ledger.files import LedgerMemory


class LedgerDisk(LedgerMemory):
    def __init__(self) -> None:
        super().__init__()
        self.is_full = False

    def write(self, day: date, data: bytes) -> None:
        if self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        super().write(day, data)

    def damage(self) -> None:
        """Change a bit of every file."""
        for day, data in self.files.items():
            self.files[day] = data[:-1] + bytes([data[-1] ^ 1])
