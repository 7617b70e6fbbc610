"""Shares the fixtures of ``tests/integration/api/test_cli_teams.py``."""

from __future__ import annotations

import random
from datetime import UTC, datetime
from pathlib import Path

from controlplane.cli.main import run
from tests.worlds.cli.fake_api import FakeTerminal


class PresentTerminal(FakeTerminal):
    """A terminal with the real date, which the replica's tokens have."""

    def now(self) -> datetime:
        return datetime.now(UTC)


class Person:
    """Somebody at a machine of their own."""

    def __init__(self, home: Path, **environ: str) -> None:
        self.environ = {"HOME": str(home), **environ}
        self.terminal = PresentTerminal()

    def does(self, *arguments: str, typed: tuple[str, ...] = ()) -> int:
        self.terminal = PresentTerminal(typed=typed)
        return run(arguments, self.environ, self.terminal, random.Random(1))

    def sees(self, *arguments: str) -> str:
        """Return what a command prints, which must succeed."""
        assert self.does(*arguments) == 0, self.terminal.stderr
        return self.terminal.stdout
