"""Switches nodes by their groups of devices, and decides which "off" is a proof.

A device's "off" counts only after its "on": either it has said so while the node was connected, or
it says so right before it is switched. All devices of a group are checked before one of them is
switched, so that a group that cannot prove anything leaves the node as it is.
"""

from __future__ import annotations

import abc
import asyncio
import enum
import logging
from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct

from controlplane.power.agents import by_group, identity, name_of
from controlplane.power.answers import answer_of
from controlplane.power.port import NoteSwitched, PowerFailed, note_nothing
from shared.model import Node, NodeState
from shared.parts.node_power import PowerDevice

log = logging.getLogger(__name__)

_WRONG = (
    "reported the machine as off while the node was connected, so its address or plug is wrong, "
    "or the node does not depend on it"
)
_UNPROVEN = (
    'reports the machine as off, but may belong to another machine: it has not reported "on" '
    "before, or the node has responded since"
)


class Action(enum.Enum):
    """The actions that a device is ever asked for."""

    OFF = "off"
    ON = "on"
    STATUS = "status"


class Answer(Struct, frozen=True):
    """The power that a device reports after an action, or the reason why that has failed."""

    is_on: bool = False
    why: str = ""


Asked = list[tuple[PowerDevice, Answer]]


class DeviceGroups(abc.ABC):
    """Implements ``PowerSwitch`` by single devices."""

    @abc.abstractmethod
    async def ask(self, node: Node, device: PowerDevice, action: Action) -> Answer:
        """Have one device do something. "Off" may succeed for a machine that was off before."""

    async def off(
        self, node: Node, known: Collection[str] = (), note: NoteSwitched = note_nothing
    ) -> None:
        failures: list[str] = []
        for devices in _groups(node):
            found = await self._why_off_is_unproven(node, devices, known)
            if found:
                log.info("%s: power-off not requested: %s", node.name, "; ".join(found))
            else:
                await note([identity(device) for device in devices])
                found = _reasons(await self._ask_all(node, devices, Action.OFF))
            if not found:
                return
            failures += found
        why = "; ".join(failures)
        if node.state is not NodeState.READY:
            why += f". If the machine is off, confirm it: novacron node confirm-off {node.name}"
        raise PowerFailed(why)

    async def on(self, node: Node, only: Collection[str] | None = None) -> None:
        """Switch devices on; a controller gets its power from the strip of a later group."""
        groups = [[d for d in group if _may_switch_on(node, d, only)] for group in _groups(node)]
        if not any(groups):
            raise PowerFailed("no device is known to control it: power it on manually")
        failures: list[str] = []
        for devices in reversed(groups):
            failures += _reasons(await self._ask_all(node, devices, Action.ON))
        if failures:
            raise PowerFailed("; ".join(failures))

    async def status(self, node: Node) -> Mapping[str, bool]:
        devices = [device for group in _groups(node) for device in group]
        found = await self._ask_all(node, devices, Action.STATUS)
        power_states = {
            identity(device): answer.is_on for device, answer in found if not answer.why
        }
        if failures := _reasons(found):
            raise PowerFailed("; ".join(failures), power_states)
        return power_states

    async def _why_off_is_unproven(
        self, node: Node, devices: list[PowerDevice], known: Collection[str]
    ) -> list[str]:
        """Return why the "off" of a group would prove nothing; empty if it is a proof."""
        power_states = [(device, _answer(node, device)) for device in devices]
        if wrong := [device for device, is_on in power_states if is_on is False]:
            return [f"{name_of(device)} {_WRONG}" for device in wrong]
        unconfirmed = [device for device, is_on in power_states if is_on is None]
        found = await self._ask_all(
            node, [device for device in unconfirmed if identity(device) not in known], Action.STATUS
        )
        is_off = [device for device, answer in found if not (answer.why or answer.is_on)]
        return [*_reasons(found), *(f"{name_of(device)} {_UNPROVEN}" for device in is_off)]

    async def _ask_all(self, node: Node, devices: list[PowerDevice], action: Action) -> Asked:
        """Ask devices at the same time."""
        answers = await asyncio.gather(*(self.ask(node, device, action) for device in devices))
        found = list(zip(devices, answers, strict=True))
        for device, answer in found:
            if action is not Action.STATUS:  # which is asked again and again, and recorded
                result = f"failed: {answer.why}" if answer.why else "done"
                log.info("%s: %s, %s: %s", node.name, name_of(device), action.value, result)
        return found


def _groups(node: Node) -> list[list[PowerDevice]]:
    """Return a node's devices by group, the first to be tried first. Raises PowerFailed."""
    devices = () if node.power is None else node.power.devices
    if not devices:
        raise PowerFailed(
            f"node {node.name} has no power devices: add them (novacron node power set {node.name})"
        )
    return by_group(devices)


def _answer(node: Node, device: PowerDevice) -> bool | None:
    return None if node.power is None else answer_of(node.power, device)


def _may_switch_on(node: Node, device: PowerDevice, only: Collection[str] | None) -> bool:
    """Return whether a device may be switched on; that of another machine stays as it is."""
    if only is not None:
        return identity(device) in only
    return _answer(node, device) is not False


def _reasons(asked: Iterable[tuple[PowerDevice, Answer]]) -> list[str]:
    return [f"{name_of(device)}: {answer.why}" for device, answer in asked if answer.why]
