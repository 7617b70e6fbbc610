"""Bugs planted in overlay networks."""

from __future__ import annotations

from collections.abc import Container
from contextlib import AbstractContextManager
from itertools import count
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.commands.resources import tunnel_keys
from controlplane.features.ovn.projection import switch_ports_of
from controlplane.features.ovn.reconcilers import writer
from controlplane.features.ovn.reconcilers.connections import Connections
from controlplane.features.ovn.wiring import SwitchPort


def lost_migration_keeps_its_destination() -> AbstractContextManager[Any]:
    """Only the switch of a migration takes a NIC's second node away, and no undo does."""
    written: dict[str, tuple[str, ...]] = {}

    def keeping(*arguments: Any) -> dict[str, SwitchPort]:
        ports = switch_ports_of(*arguments)
        for uuid, port in ports.items():
            if written.get(uuid, ())[:1] != port.nodes:
                written[uuid] = port.nodes
        return {uuid: replace(port, nodes=written[uuid]) for uuid, port in ports.items()}

    return patch.object(writer, "switch_ports_of", keeping)


def tunnel_keys_are_given_again() -> AbstractContextManager[Any]:
    """A new network gets the lowest free key, which may be that of a deleted one."""

    def lowest(network_id: str, taken: Container[int]) -> int:
        return next(key for key in count(1) if key not in taken)

    return patch.object(tunnel_keys, "tunnel_key", lowest)


def migration_does_not_await_its_networks() -> AbstractContextManager[Any]:
    """A transfer begins as soon as the destination's agent is ready."""
    return patch.object(Connections, "why_not_awaited", lambda *_: "")
