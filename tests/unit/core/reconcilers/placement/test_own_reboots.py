"""Tests which guests the leader has armed, and what it costs to find them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.reconcilers.placement.own_reboots import ArmReboots
from shared.errors import DiskElsewhere, FieldError
from shared.model import Vm
from tests.worlds.commands.next_size import RUNNING, SizeWorld, world

__all__ = ["world"]


def arming(world: SizeWorld, marked: list[Vm]) -> ArmReboots:
    term: Any = SimpleNamespace(
        state=world.state,
        ids=world.ids,
        clock=world.clock,
        applier=SimpleNamespace(is_refused=False, term=1),
        sessions=SimpleNamespace(mark=marked.append),
    )
    return ArmReboots(term, world.capacity)


@pytest.mark.parametrize("code", [DiskElsewhere.code, "disk_added"])
async def test_a_guest_that_others_have_changed_is_not_armed(world: SizeWorld, code: str) -> None:
    """Its start would wait for a person, or take a device away that a reboot leaves it."""
    world.ask_for(memory_mib=2048)
    ends_at_reboot = arming(world, []).ends_at_reboot
    assert ends_at_reboot(world.vm)
    world.report(RUNNING, differences=(FieldError("vda", code, "another tool has changed it"),))
    assert not ends_at_reboot(world.vm)
    world.report(RUNNING, differences=())
    assert ends_at_reboot(world.vm)


async def test_a_pass_reads_only_the_vms_that_have_a_next_size(
    world: SizeWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    await world.add_neighbour(512)
    world.ask_for(memory_mib=2048)
    vm, marked = world.vm, list[Vm]()
    loop = arming(world, marked)
    monkeypatch.setattr(world.state, "vms", SimpleNamespace(get=world.state.vms.get))
    await loop.reconcile()
    world.state.put(replace(vm, next_size=None), world.state.revision)
    await loop.reconcile()
    assert marked == [vm]
