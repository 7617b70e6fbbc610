"""Tests which files a node needs to take over a VM whose last change of disks is unconfirmed."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from controlplane.commands.cluster.restored_vm import restored_vm
from controlplane.commands.vm.snapshots import DeleteSnapshot, RevertVm
from controlplane.reconcilers.placement.node_refusals import refusal_of
from shared.derived.states import VmAction
from shared.derived.vm_properties import written_files
from shared.errors import FieldError
from shared.messages.queries import DestinationCheck, DestinationQuestion, Query
from shared.model import ObservedPower
from shared.runtime.codec import pack, unpack
from tests.worlds.commands.disks import FULL, id_of, made, snapshot, vm_id, world
from tests.worlds.core.world import USER, CoreWorld

__all__ = ["vm_id", "world"]


@pytest.mark.parametrize(
    ("change", "sufficient"),
    [
        ("take", {"root+1", "root+2"}),
        ("delete", {"root+1", "root+2"}),
        ("revert", {"root", "root+2"}),
        ("take, confirmed", {"root+2"}),
        ("take, restored", {"root+2"}),
        ("take, refused", {"root+1"}),
    ],
)
async def test_node_needs_the_new_overlay_or_the_file_below_it(
    world: CoreWorld, vm_id: str, change: str, sufficient: set[str]
) -> None:
    snapshot(world, vm_id, "then")
    made(world, vm_id)
    if change == "revert":
        world.act(vm_id, VmAction.STOP)
        world.report(vm_id, ObservedPower.STOPPED)
        world.apply(RevertVm(vm_id=vm_id, snapshot_id=id_of(world, vm_id, "then"), by=USER))
    elif change == "delete":
        world.apply(DeleteSnapshot(vm_id=vm_id, snapshot_id=id_of(world, vm_id, "then"), by=USER))
    else:
        snapshot(world, vm_id, "later")
    if change.endswith(("confirmed", "refused")):
        made(world, vm_id, FULL if change.endswith("refused") else None)
    vm = world.vm(vm_id)
    if change.endswith("restored"):
        vm = restored_vm(vm, 1000, world.clock.now())

    async def accepts_with(file: str) -> bool:
        async def ask(_: str, query: Query) -> bytes:
            (top,) = written_files(vm_id, vm.spec, unpack(query.payload, DestinationQuestion).disks)
            missing = (FieldError("", "disk_not_shared", top.name),)
            is_here = top.name == f"{vm_id}-{file}.qcow2"
            return pack(DestinationCheck(blockers=() if is_here else missing))

        parts: Any = SimpleNamespace(ask=ask, new=str)
        return not await refusal_of(world.state, parts, parts, vm, world.node_id)

    assert {file for file in ("root", "root+1", "root+2") if await accepts_with(file)} == sufficient
