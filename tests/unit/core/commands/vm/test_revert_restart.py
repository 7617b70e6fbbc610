"""Tests what refuses a revert with a restart, and what its claim refuses."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.preconditions import Conditional
from controlplane.commands.sagas import FinishStep
from controlplane.commands.snapshot.restarts import RevertAndRestart, journal_of, record_revert
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.attempts import PermitStart
from controlplane.commands.vm.snapshots import DeleteSnapshot
from controlplane.commands.vm.vms import ActOnVm
from controlplane.sagas.revert import REVERTING
from controlplane.sessions.desired import desired_of
from shared.derived.states import VmAction, vm_phase
from shared.derived.vm_properties import keeps_reservation
from shared.errors import RevertRefused, StateConflict, UpgradeUnfinished
from shared.journals.backups import BackupClaim
from shared.messages.protocol import Intent
from shared.model import NodeState, ObservedPower, Power, Record, Term, VmPhase
from shared.parts.expiry import Expiry
from shared.parts.membership import Membership, ReadyCheck
from shared.parts.quota_limits import Quota
from shared.parts.restores import Restored
from shared.records.cluster import Cluster
from shared.records.identity import Tenant
from tests.worlds.commands.disks import ROOT, id_of, made, snapshot, world
from tests.worlds.core.world import BORN, LEADER, USER, CoreWorld, no_check

__all__ = ["world"]

CLUSTER = Cluster(id="cluster-1", cell="cell", created_at=BORN)


@pytest.fixture
def vm_id(world: CoreWorld) -> str:
    vm_id = world.running(disks=(ROOT,))
    snapshot(world, vm_id, "then")
    made(world, vm_id)
    return vm_id


def request(world: CoreWorld, vm_id: str) -> RevertAndRestart:
    return RevertAndRestart(
        vm_id=vm_id,
        snapshot_id=id_of(world, vm_id, "then"),
        steps=REVERTING.names,
        no_return=REVERTING.no_return,
        by=USER,
    )


def finish_stop(operation_id: str) -> FinishStep:
    return FinishStep(operation_id=operation_id, step="stop", effect=record_revert)


class Put(Struct, frozen=True):
    record: Record

    def decide(self, transaction: Transaction) -> None:
        transaction.put(self.record)


def change(world: CoreWorld, vm_id: str, **fields: Any) -> None:
    world.apply(Put(replace(world.vm(vm_id), **fields)))


def with_status(**fields: Any) -> Callable[[CoreWorld, str], None]:
    return lambda world, vm_id: change(
        world, vm_id, status=replace(world.vm(vm_id).status, **fields)
    )


def add_disk(world: CoreWorld, vm_id: str) -> None:
    change(
        world, vm_id, spec=replace(world.vm(vm_id).spec, disks=(ROOT, replace(ROOT, name="new")))
    )


def lose_contact(world: CoreWorld, _: str) -> None:
    world.apply(SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER))


def join_group(world: CoreWorld, vm_id: str) -> None:
    member = Membership(
        group="vm-group-1", group_name="web", version=1, check=ReadyCheck(), since=BORN
    )
    change(world, vm_id, member=member)


def restore_cluster(world: CoreWorld, _: str) -> None:
    world.apply(Put(replace(CLUSTER, restored=Restored(backup_at=BORN, at=BORN))))


OBSTACLES: list[tuple[Callable[[CoreWorld, str], object], str]] = [
    (with_status(backup=BackupClaim(operation="op-1")), "disks_in_use"),
    (lambda world, vm_id: snapshot(world, vm_id, "unconfirmed"), "disks_in_use"),
    (lambda world, vm_id: world.apply(request(world, vm_id)), "disks_in_use"),
    (add_disk, "different_disks"),
    (lose_contact, "node_unreachable"),
    (join_group, "group_member"),
    (lambda world, vm_id: change(world, vm_id, expiry=Expiry(once=True)), "job"),
    (restore_cluster, "start_held"),
]


def codes(world: CoreWorld, vm_id: str) -> list[str]:
    refusal = world.refused(request(world, vm_id))
    assert isinstance(refusal, RevertRefused)
    return [error.code for error in refusal.errors]


@pytest.mark.parametrize(("obstacle", "code"), OBSTACLES)
def test_obstacle_refuses_before_the_power_is_cut(
    world: CoreWorld, vm_id: str, obstacle: Callable[[CoreWorld, str], object], code: str
) -> None:
    obstacle(world, vm_id)
    assert codes(world, vm_id) == [code]


def test_all_reasons_come_at_once(world: CoreWorld, vm_id: str) -> None:
    for obstacle, _ in OBSTACLES[2:]:
        obstacle(world, vm_id)
    assert codes(world, vm_id) == [code for _, code in OBSTACLES[2:]]


def test_unfinished_upgrade_refuses(world: CoreWorld, vm_id: str) -> None:
    world.apply(Put(replace(CLUSTER, schema_level=6)))
    assert isinstance(world.refused(request(world, vm_id)), UpgradeUnfinished)


def test_tenant_over_its_quota_may_revert(world: CoreWorld, vm_id: str) -> None:
    now, quota = world.clock.now(), Quota(vms=0, vcpus=0, disk_gib=0, snapshots=0)
    world.apply(
        Put(Tenant(id="default", name="default", created_at=now, updated_at=now, quota=quota))
    )
    world.apply(Conditional(command=request(world, vm_id)))
    assert vm_phase(world.vm(vm_id)) is VmPhase.STOPPING


@pytest.mark.parametrize(
    "end", [ObservedPower.STOPPED, ObservedPower.SHUT_OFF, ObservedPower.CRASHED]
)
def test_vm_keeps_its_capacity_and_gets_no_permit_however_its_guest_ends(
    world: CoreWorld, vm_id: str, end: ObservedPower
) -> None:
    operation_id = world.apply(request(world, vm_id))
    desired = desired_of(world.state.vms[vm_id], world.node(), Term(1, 1), str)
    assert desired is not None
    assert desired.intent is Intent.STOP
    world.report(vm_id, end)
    for _ in ("before the revert is recorded", "before its node has made it"):
        vm = world.vm(vm_id)
        assert (vm.spec.power, vm.status.crashes, keeps_reservation(vm)) == (Power.RUNNING, 0, True)
        assert vm_id not in world.state.vm_ids_to_start()
        assert "not reverted" in str(
            world.refused(PermitStart(vm_id=vm_id, by=LEADER, check=no_check))
        )
        if not vm.disks.rewound:
            world.apply(finish_stop(operation_id))
    assert world.vm(vm_id).disks.rewound == 2
    assert "vm.crashed" not in world.events()


@pytest.mark.parametrize(
    "seen", [ObservedPower.RUNNING, ObservedPower.PAUSED, ObservedPower.UNKNOWN]
)
def test_revert_is_not_recorded_without_proof_of_the_end(
    world: CoreWorld, vm_id: str, seen: ObservedPower
) -> None:
    operation_id = world.apply(request(world, vm_id))
    world.report(vm_id, seen, permit_used=True)
    assert isinstance(world.refused(finish_stop(operation_id)), StateConflict)


def test_late_refusal_is_recorded_and_leaves_the_disks(world: CoreWorld, vm_id: str) -> None:
    operation_id = world.apply(request(world, vm_id))
    world.report(vm_id, ObservedPower.STOPPED)
    add_disk(world, vm_id)
    before = world.vm(vm_id)
    world.apply(finish_stop(operation_id))
    assert "different disks" in journal_of(world.state.operations[operation_id].record).refusal
    assert world.vm(vm_id) == before


@pytest.mark.parametrize("action", sorted(set(VmAction) - {VmAction.STOP, VmAction.DELETE}))
def test_claim_refuses_other_power_requests(world: CoreWorld, vm_id: str, action: VmAction) -> None:
    operation_id = world.apply(request(world, vm_id))
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED)
    refusal = world.refused(ActOnVm(vm_id=vm_id, action=action, by=USER))
    assert f"while {operation_id} reverts its disks" in str(refusal)


def test_claim_keeps_the_snapshot(world: CoreWorld, vm_id: str) -> None:
    world.apply(request(world, vm_id))
    delete = DeleteSnapshot(vm_id=vm_id, snapshot_id=id_of(world, vm_id, "then"), by=USER)
    assert "reverts its disks" in str(world.refused(delete))
