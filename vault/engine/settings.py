"""Holds what the vault tells this engine of itself."""

from __future__ import annotations

import os
from pathlib import Path


class Settings:
    """``home`` is where borg keeps its caches; ``holder`` names the vault in borg's locks.

    ``public_key`` is the file that hosts of targets have to accept, if the vault has one. ``run``
    is random, and changes when the vault starts.
    """

    def __init__(self) -> None:
        self.home = Path("/nonexistent")
        self.holder = ""
        self.run = ""
        self.public_key = Path("/nonexistent")

    @property
    def ssh_log(self) -> Path:
        """The file into which this process's ssh writes what it has to say."""
        return self.home / f"ssh-{os.getpid()}.log"


settings = Settings()
