"""Shares the fixtures of ``tests/unit/core/commands/test_preconditions.py``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from controlplane.commands.preconditions import Conditional
from controlplane.commands.transaction import Command
from tests.worlds.api.world import World


class Follower(World):
    """A replica whose memory is the newest from the first command on that it submits.

    ``behind`` is done by others before that; ``asked`` are the commands.
    """

    def __init__(self, behind: Callable[[World], object]) -> None:
        self.commands: list[Command[Any]] = []
        self._behind: Callable[[World], object] | None = behind
        super().__init__()

    async def submit(self, command: Command[Any]) -> Any:
        self.commands.append(command.command if isinstance(command, Conditional) else command)
        if self._behind is not None:
            behind, self._behind = self._behind, None
            behind(self)
        return self.apply(command)

    def kinds(self) -> list[type[Any]]:
        return [type(each) for each in self.commands]
