"""Planted bugs in how a node's machine is told from a copy of its disks."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from shared.parts.machines import MachineIdentity


@contextmanager
def firmware_uuid_is_enough() -> Iterator[None]:
    """Machines with one firmware UUID count as the same, whatever their NICs are."""

    def has_same_uuid(one: MachineIdentity, other: MachineIdentity) -> bool:
        return one.firmware_uuid == other.firmware_uuid

    with (
        patch("controlplane.commands.node.replacement.is_same_hardware", has_same_uuid),
        patch("agent.session.machine.is_same_hardware", has_same_uuid),
    ):
        yield
