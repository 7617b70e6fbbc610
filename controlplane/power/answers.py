"""Judges what power devices have said while their node was connected. Pure.

The "off" of a device counts as proof only after it has said "on" for this node: fence agents report
success for each machine that is off already, also for a wrong address or an outlet that is not
there.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import datetime

from controlplane.power.agents import identity, name_of
from shared.parts.node_power import DeviceAnswer, NodePower, PowerDevice


def answer_of(power: NodePower, device: PowerDevice) -> bool | None:
    """Return whether a device says "on" for its connected node; None if it has not answered yet."""
    name = identity(device)
    return next((answer.is_on for answer in power.answers if answer.device == name), None)


def wrong_devices(power: NodePower) -> list[PowerDevice]:
    """Return the devices that say "off" although the node is on."""
    if power.says_on is not False:
        return []
    return [device for device in power.devices if answer_of(power, device) is False]


def names_of_off(power: NodePower | None, power_states: Mapping[str, bool]) -> str:
    """Return the names of the devices that have said "off", by what ``power_states`` has."""
    devices = () if power is None else power.devices
    return ", ".join(
        name_of(device) for device in devices if power_states.get(identity(device)) is False
    )


def answers_after(
    power: NodePower, power_states: Mapping[str, bool], now: datetime
) -> tuple[DeviceAnswer, ...]:
    """Return the answers of a node's devices; ``power_states`` has new ones, by identity."""
    known = {answer.device: answer for answer in power.answers}
    for name, is_on in power_states.items():
        if name not in known or known[name].is_on is not is_on:
            known[name] = DeviceAnswer(device=name, is_on=is_on, since=now)
    return answers_for(power.devices, known.values())


def answers_for(
    devices: Collection[PowerDevice], answers: Collection[DeviceAnswer]
) -> tuple[DeviceAnswer, ...]:
    """Return the answers that are those of ``devices``: changed settings make another device."""
    names = set(map(identity, devices))
    return tuple(sorted((a for a in answers if a.device in names), key=lambda each: each.device))
