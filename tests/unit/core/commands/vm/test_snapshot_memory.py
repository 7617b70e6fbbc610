"""Tests which permit loads a snapshot's memory, what deletes its file, and what refuses it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.preconditions import Conditional
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.lost_deletions import delete_without_nodes
from controlplane.commands.vm.snapshots import DeleteSnapshot, RevertVm, TakeSnapshot
from controlplane.commands.vm.vms import ActOnVm
from controlplane.sessions.desired import desired_of
from shared.derived.snapshot_memory import memory_files, with_memories, without_lost_memory
from shared.derived.states import VmAction
from shared.errors import QuotaExceeded, SnapshotRefused, UpgradeUnfinished
from shared.model import Leftover, ObservedPower, Record, Term
from shared.parts.attachments import PoolFile
from shared.parts.quota_limits import Quota
from shared.records.cluster import Cluster
from shared.records.identity import Tenant
from tests.worlds.commands.disks import FULL, id_of, made, snapshot, vm_id, world
from tests.worlds.core.world import BORN, USER, CoreWorld

__all__ = ["vm_id", "world"]

Step = Callable[[CoreWorld, str], object]


class Put(Struct, frozen=True):
    record: Record

    def decide(self, transaction: Transaction) -> None:
        transaction.put(self.record)


def take(vm_id: str, **fields: Any) -> TakeSnapshot:
    given: dict[str, Any] = {"quiesced": False} | fields
    return TakeSnapshot(vm_id=vm_id, name="then", memory=True, by=USER, **given)


def written(world: CoreWorld, vm_id: str, memory_mib: int = 100) -> None:
    world.report(vm_id, ObservedPower.RUNNING, disk_change=1, memory_mib=memory_mib)


def stop(world: CoreWorld, vm_id: str, **fields: Any) -> None:
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED, **fields)


def revert(world: CoreWorld, vm_id: str, name: str = "then", *, memory: bool = True) -> None:
    world.apply(
        RevertVm(vm_id=vm_id, snapshot_id=id_of(world, vm_id, name), by=USER, memory=memory)
    )
    made(world, vm_id)


def delete(world: CoreWorld, vm_id: str, name: str = "then") -> None:
    world.apply(DeleteSnapshot(vm_id=vm_id, snapshot_id=id_of(world, vm_id, name), by=USER))


def start_loads(world: CoreWorld, vm_id: str, *, discard: bool = False) -> bool:
    """Start a VM, and return whether its permit orders the load."""
    world.apply(ActOnVm(vm_id=vm_id, action=VmAction.START, by=USER, discard_memory=discard))
    world.permit(vm_id)
    desired = desired_of(world.state.vms[vm_id], world.node(), Term(1, 1), str)
    assert desired is not None
    return desired.resume is not None


def run(world: CoreWorld, vm_id: str) -> None:
    start_loads(world, vm_id)
    world.report(vm_id, ObservedPower.RUNNING)
    stop(world, vm_id, memory_unused=True)


def unseen_start(*, unused: bool) -> Step:
    return lambda world, vm_id: (
        start_loads(world, vm_id),
        stop(world, vm_id, memory_unused=unused),
    )


def plain_snapshot(world: CoreWorld, vm_id: str) -> None:
    snapshot(world, vm_id, "plain")
    made(world, vm_id)


@pytest.mark.parametrize(
    ("steps", "loads"),
    [
        pytest.param([], False, id="no revert"),
        pytest.param([revert], True, id="first start"),
        pytest.param([revert, run], False, id="second start"),
        pytest.param([revert, run, revert], True, id="second revert"),
        pytest.param([revert, unseen_start(unused=False)], False, id="guest may have run"),
        pytest.param([revert, unseen_start(unused=True)], True, id="guest has never run"),
        pytest.param([revert, lambda w, vm: revert(w, vm, memory=False)], False, id="no memory"),
        pytest.param([revert, plain_snapshot], True, id="more blank overlays"),
        pytest.param(
            [plain_snapshot, revert, lambda w, vm: revert(w, vm, "plain")], False, id="other revert"
        ),
        pytest.param([revert, delete, made], False, id="snapshot deleted"),
    ],
)
def test_one_permit_after_each_revert_loads_the_memory(
    world: CoreWorld, vm_id: str, steps: list[Step], loads: bool
) -> None:
    world.apply(take(vm_id))
    written(world, vm_id)
    stop(world, vm_id)
    for step in steps:
        step(world, vm_id)
    assert start_loads(world, vm_id) is loads


def test_discarded_memory_stays_for_the_next_revert(world: CoreWorld, vm_id: str) -> None:
    world.apply(take(vm_id))
    written(world, vm_id)
    stop(world, vm_id)
    revert(world, vm_id)
    assert not start_loads(world, vm_id, discard=True)
    stop(world, vm_id, memory_unused=True)
    revert(world, vm_id)
    assert start_loads(world, vm_id)


@pytest.mark.parametrize(
    ("steps", "is_kept"),
    [
        pytest.param([], True, id="being written"),
        pytest.param([written, stop, revert, run], True, id="loaded"),
        pytest.param([written, plain_snapshot, lambda w, vm: delete(w, vm, "plain")], True),
        pytest.param([written, delete], False, id="snapshot deleted"),
        pytest.param([lambda w, vm: made(w, vm, FULL)], False, id="snapshot failed"),
    ],
)
def test_file_is_discarded_only_with_its_snapshot(
    world: CoreWorld, vm_id: str, steps: list[Step], is_kept: bool
) -> None:
    world.apply(take(vm_id))
    (file,) = memory_files(world.vm(vm_id).disks)
    for step in steps:
        step(world, vm_id)
    disks = world.vm(vm_id).disks
    assert (file in memory_files(disks), file in disks.discarded) == (is_kept, not is_kept)


@pytest.mark.parametrize(
    ("node", "stored_mib", "is_kept", "is_cleaned_up"),
    [
        ("", 100, True, False),
        ("new", 100, True, False),
        ("old", 100, False, True),
        ("new", 0, False, False),
    ],
)
def test_memory_is_lost_if_unconfirmed_or_on_the_former_node(
    world: CoreWorld, vm_id: str, node: str, stored_mib: int, is_kept: bool, is_cleaned_up: bool
) -> None:
    world.apply(take(vm_id))
    vm = world.vm(vm_id)
    disks = with_memories(vm.disks, lambda m: replace(m, node=node, stored_mib=stored_mib))
    status = replace(vm.status, node="new", leftovers=(Leftover(node="old", generation=1),))
    after = without_lost_memory(replace(vm, disks=replace(disks, change=2), status=status))
    assert bool(memory_files(after.disks)) is is_kept
    assert bool(after.status.leftovers[0].memory) is is_cleaned_up
    assert after.disks.snapshots[0].files == vm.disks.snapshots[0].files


def test_snapshot_without_a_whole_file_keeps_its_disks(world: CoreWorld, vm_id: str) -> None:
    operation_id = world.apply(take(vm_id))
    written(world, vm_id, 0)
    error = world.ended(operation_id).error
    assert error is not None
    assert error.code == "memory_not_saved"
    assert [each.memory for each in world.vm(vm_id).disks.snapshots] == [None]


@pytest.mark.parametrize(
    ("top", "base", "outdated"),
    [(3, 2, []), (2, 1, ["later"]), (3, 1, ["later"]), (1, 0, ["then"]), (3, 0, ["then", "later"])],
)
def test_memory_is_not_loaded_over_files_that_were_merged_into(
    world: CoreWorld, vm_id: str, top: int, base: int, outdated: list[str]
) -> None:
    """Of four files, ``then`` has the first and ``later`` the first two; a commit removes some."""
    for name in ("then", "later", "plain"):
        world.apply(replace(take(vm_id), name=name, memory=name != "plain"))
        change = world.vm(vm_id).disks.change
        world.report(vm_id, ObservedPower.RUNNING, disk_change=change, memory_mib=100)
    files = world.vm(vm_id).disks.files[0].files
    if top == 3:
        world.report(vm_id, ObservedPower.RUNNING, disk_files=(files[: base + 1],))
    else:
        merged = (PoolFile(pool="default", name=files[top]),)
        world.report(vm_id, ObservedPower.RUNNING, merged_files=merged)
    stop(world, vm_id)
    for name in ("then", "later"):
        revert(world, vm_id, name)
        assert start_loads(world, vm_id)
        resume = world.vm(vm_id).status.resume
        assert resume is not None
        assert ("another tool" in resume.obstacle) is (name in outdated)
        stop(world, vm_id)


def test_node_that_is_off_gets_the_file_of_a_deleted_snapshot_to_delete(
    world: CoreWorld, vm_id: str
) -> None:
    class DeleteWithoutNodes(Struct, frozen=True):
        def decide(self, transaction: Transaction) -> None:
            delete_without_nodes(transaction, transaction.vm(vm_id), USER)

    world.apply(take(vm_id))
    written(world, vm_id)
    files = memory_files(world.vm(vm_id).disks)
    delete(world, vm_id)
    world.apply(DeleteWithoutNodes())
    assert [left.memory for left in world.vm(vm_id).status.leftovers] == [files]


def test_all_refusals_come_at_once(world: CoreWorld, vm_id: str) -> None:
    stop(world, vm_id)
    refusal = world.refused(take(vm_id, quiesced=True, memory_pool="other"))
    assert isinstance(refusal, SnapshotRefused)
    assert [error.code for error in refusal.errors] == ["not_running", "conflict", "unusable_pool"]


def test_quota_counts_the_memory(world: CoreWorld, vm_id: str) -> None:
    quota = Quota(disk_gib=10)
    world.apply(
        Put(Tenant(id="default", name="default", created_at=BORN, updated_at=BORN, quota=quota))
    )
    assert isinstance(world.refused(Conditional(command=take(vm_id))), QuotaExceeded)


def test_unfinished_upgrade_refuses(world: CoreWorld, vm_id: str) -> None:
    world.apply(Put(Cluster(id="cluster-1", cell="cell", created_at=BORN, schema_level=6)))
    assert isinstance(world.refused(take(vm_id)), UpgradeUnfinished)


@pytest.mark.parametrize(
    ("steps", "is_quiesced"),
    [
        pytest.param(["take", "running, made"], True, id="frozen"),
        pytest.param(["take", "running, made", "crashed"], True, id="crash afterwards"),
        pytest.param(["shut_off", "take", "shut_off, made"], True, id="stopped VM"),
        pytest.param(["take", "crashed, made"], False, id="crash"),
        pytest.param(["take", "crashed", "crashed, made"], False, id="crash, reported first"),
    ],
)
def test_snapshot_is_not_quiesced_if_its_guest_ends_first(
    world: CoreWorld, vm_id: str, steps: list[str], is_quiesced: bool
) -> None:
    for step in steps:
        if step == "take":
            world.apply(replace(take(vm_id, quiesced=True), memory=False))
            continue
        power, _, is_made = step.partition(", ")
        world.report(vm_id, ObservedPower[power.upper()], disk_change=int(bool(is_made)))
    vm = world.vm(vm_id)
    assert (vm.disks_before, vm.disks.snapshots[0].quiesced) == (None, is_quiesced)
