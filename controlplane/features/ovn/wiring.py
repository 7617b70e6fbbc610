"""Defines what OVN is told: a switch for each overlay network, and a port for each NIC in one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from msgspec import Struct

Row = TypeVar("Row")


class Switch(Struct, frozen=True, kw_only=True, gc=False):
    """``key`` marks its packets in tunnels. The other fields are what DHCP tells its guests."""

    key: int
    subnet: str
    gateway: str
    mtu: int
    dns: tuple[str, ...] = ()


class SwitchPort(Struct, frozen=True, kw_only=True, gc=False):
    """A NIC of the network with the id ``switch``; ``key`` is its number there, up to 32,767.

    ``guarded``: it can send from its ``mac`` and ``address`` only. ``routed``: DHCP gives it the
    gateway as its default route. ``nodes`` are the names of those that may have it: its own, or the
    source and the destination of a migration. Without any, the node that has the NIC takes it.
    """

    switch: str
    key: int
    mac: str
    address: str
    guarded: bool
    routed: bool
    nodes: tuple[str, ...]


class Wiring(Struct, frozen=True):
    """All switches by the ids of their networks, and all ports by their UUIDs."""

    switches: dict[str, Switch] = {}
    ports: dict[str, SwitchPort] = {}


class Rewiring(Struct, frozen=True):
    """Switches and ports that are new or changed, and None for those that go.

    A switch goes only after all of its ports, or together with them.
    """

    switches: dict[str, Switch | None] = {}
    ports: dict[str, SwitchPort | None] = {}

    def __bool__(self) -> bool:
        return bool(self.switches or self.ports)


def difference(present: Wiring, wanted: Wiring) -> Rewiring:
    """Return what makes one wiring of another."""
    return Rewiring(
        _differing(present.switches, wanted.switches), _differing(present.ports, wanted.ports)
    )


def rewire(wiring: Wiring, change: Rewiring) -> None:
    """Change a wiring in place."""
    _update(wiring.switches, change.switches)
    _update(wiring.ports, change.ports)


def _differing(present: Mapping[str, Row], wanted: Mapping[str, Row]) -> dict[str, Row | None]:
    gone: dict[str, Row | None] = {key: None for key in present if key not in wanted}
    return gone | {key: row for key, row in wanted.items() if present.get(key) != row}


def _update(rows: dict[str, Row], changes: Mapping[str, Row | None]) -> None:
    for key, row in changes.items():
        if row is None:
            rows.pop(key, None)
        else:
            rows[key] = row
