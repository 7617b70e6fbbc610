"""Defines the interface by which the control plane switches a node off and on."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Protocol

from shared.errors import NovacronError
from shared.model import Node

# Gets the identities of devices that have said "on", right before they are asked for "off".
NoteSwitched = Callable[[Collection[str]], Awaitable[None]]


class PowerFailed(NovacronError):
    """A node's power devices did not do what was asked; the text has the cause and what to do.

    ``power_states`` is what the other devices have said, if they were asked for their power.
    """

    code = "power_failed"

    def __init__(self, text: str, power_states: Mapping[str, bool] | None = None) -> None:
        super().__init__(text)
        self.power_states = power_states or {}


async def note_nothing(devices: Collection[str]) -> None:
    """Keep no record of devices that are about to be switched off."""


class PowerSwitch(Protocol):
    """The power devices of all nodes; every method raises PowerFailed.

    Devices are named by their identity (``controlplane/power/agents.py``).
    """

    async def off(
        self, node: Node, known: Collection[str] = (), note: NoteSwitched = note_nothing
    ) -> None:
        """Return only when every device of one group has gone from "on" to "off".

        The node's record has the devices that have said "on" while it was connected, ``known`` has
        those that an earlier call gave to ``note``. All others are asked first.
        """
        ...

    async def on(self, node: Node, only: Collection[str] | None = None) -> None:
        """Switch devices on: those in ``only``, or all but those of other machines."""
        ...

    async def status(self, node: Node) -> Mapping[str, bool]:
        """Return which devices say "on". Raises PowerFailed if one of them cannot be asked."""
        ...


class NoPowerDevices:
    """Implements ``PowerSwitch`` for a replica that can reach no power device."""

    async def off(
        self, node: Node, known: Collection[str] = (), note: NoteSwitched = note_nothing
    ) -> None:
        raise _unreachable(node)

    async def on(self, node: Node, only: Collection[str] | None = None) -> None:
        raise _unreachable(node)

    async def status(self, node: Node) -> Mapping[str, bool]:
        raise _unreachable(node)


def _unreachable(node: Node) -> PowerFailed:
    return PowerFailed(
        f"this replica cannot query power devices. If {node.name} is off, confirm it: novacron "
        f"node confirm-off {node.name}"
    )
