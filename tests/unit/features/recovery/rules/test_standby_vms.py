"""Tests where standby VMs are placed, how they move, and what other features may do to them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec import Raw
from msgspec.json import encode
from msgspec.structs import replace

from controlplane.cli.core import all_cells
from controlplane.commands.expiry import ExpiryPatch
from controlplane.commands.guard.exemptions import check_holds
from controlplane.commands.guard.holds import Hold, HoldCause
from controlplane.commands.node.lost_nodes import ClearLostNode, RemoveLostNode
from controlplane.commands.node.nodes import RemoveNode
from controlplane.commands.standby_series import retire
from controlplane.commands.vm.backup_claims import backup_blocker
from controlplane.commands.vm.releases import ReleaseVm
from controlplane.commands.vm.vm_patch import ChangeVm, SpecPatch, VmPatch
from controlplane.commands.vm.vms import ActOnVm, DeleteVm
from controlplane.features.recovery.commands.members import LeavePlan
from controlplane.features.recovery.commands.moves import CancelMove, has_lost_node
from controlplane.features.recovery.services.fit import choose_node, unfit
from controlplane.features.recovery.services.status import _warnings
from controlplane.features.schedules.commands.steps import selects
from controlplane.features.standbys.sagas.jobs import pools_of
from controlplane.features.standbys.services.pending import pending_actions
from controlplane.scheduler.evacuation import would_restart
from sdk.objects.kinds import KINDS
from shared.derived.standby_rules import why_without_copies
from shared.derived.states import VmAction
from shared.derived.vm_properties import migration_blocker
from shared.errors import NovacronError, StateConflict
from shared.model import VmStatus
from shared.records.cloud_init import SealedSeed
from shared.records.standbys import StandbySeries
from tests.worlds.commands.disks import snapshot
from tests.worlds.commands.replication import PLAN
from tests.worlds.commands.transit import ROOT, Automatic, Writes, reclaim
from tests.worlds.core.world import BORN, LEADER, USER

HUGE = (replace(ROOT, size_gib=500),)


def series_of(world, vm_id) -> list[tuple[str, int]]:
    """Return the node and the number of copies of each series that is not being deleted."""
    found = world.state.standby_series_of(vm_id)
    return sorted((world.node(s.node).name, len(s.copies)) for s in found if not s.deleting)


@pytest.mark.parametrize("memory_mib", [64, 99_000])
async def test_standby_vm_is_placed_as_if_the_others_ran(world, memory_mib):
    other = world.replicated(memory_mib=10_000).vm
    new = replace(other, id="", status=VmStatus(), spec=replace(other.spec, memory_mib=memory_mib))

    assert world.node(await choose_node(world, new)).name == "n2"
    with pytest.raises(StateConflict, match="insufficient_disk on 2"):
        await choose_node(world, replace(new, spec=replace(new.spec, disks=HUGE)))


async def test_vms_that_fit_alone_are_unfit_together(world):
    world.replicated("db", memory_mib=10_000)
    assert await unfit(world, PLAN.id) == {}

    second = world.replicated("web", memory_mib=10_000).vm

    assert "n1 cannot start it" in (await unfit(world, PLAN.id)).pop(second.id)


def test_status_has_the_warnings_about_the_addresses_of_a_standby_vm(world):
    world.replicated()

    world.apply(world.follow(warnings=("it loses an address",)))

    assert "web: it loses an address" in _warnings(world.state, PLAN, [world.member("web")])


def test_standby_vm_grows_only_into_free_space(world):
    world.replicated(disks=(replace(ROOT, size_gib=60),))

    world.apply(world.follow(disks=(replace(ROOT, size_gib=70),)))

    assert "lacks 430 GiB" in str(world.refused(world.follow(disks=HUGE)))


def come_back(world) -> None:
    world.join("n1", boot_id="boot-2")


def remove(world) -> None:
    world.apply(RemoveLostNode(node_id=world.node_id, by=USER))
    world.apply(ClearLostNode(node_id=world.node_id, by=LEADER))
    assert has_lost_node(world.state, world.member().vm)


STEPS = {
    "move": lambda world: world.apply(world.follow(node_id=world.two)),
    "copy": lambda world: world.apply(world.next_copy()),
    "back": come_back,
    "check": lambda world: world.apply(CancelMove(member_id=world.member().id)),
    "leave": lambda world: world.apply(LeavePlan(member_id=world.member().id)),
    "fail over": lambda world: world.decide_failover(world.standby().newest),
    "remove": remove,
}


@pytest.mark.parametrize(
    ("copies", "steps", "node", "series"),
    [
        (2, "move, check", "n1", [("n1", 2), ("n2", 0)]),
        (2, "move, move", "n1", [("n1", 2), ("n2", 0)]),
        (2, "move, copy", "n2", [("n2", 1)]),
        (2, "move, back, check", "n1", [("n1", 2)]),
        (2, "move, leave", "n1", [("n1", 2), ("n2", 0)]),
        (2, "move, back, leave", "n1", [("n1", 2)]),
        (2, "move, fail over", "n1", [("n1", 2)]),
        (2, "remove, move", "n2", [("n2", 0)]),
        (0, "move", "n2", [("n2", 0)]),
    ],
)
def test_vm_stays_with_its_copies_until_another_node_has_one(world, copies, steps, node, series):
    vm_id = world.replicated(copies=copies).vm.id
    used = world.state.usage("default")
    world.switch_off(world.node_id)

    for step in steps.split(", "):
        STEPS[step](world)

    assert world.node(world.vm(vm_id).status.node).name == node
    assert series_of(world, vm_id) == series
    assert world.state.usage("default") == used


def test_copy_that_began_before_a_move_does_not_count(world):
    world.replicated()
    late = world.next_copy()
    world.switch_off(world.node_id)
    STEPS["move"](world)
    world.refused(late)

    world.refused(replace(world.next_copy(), series_id=late.series_id))


def changed(**patch):
    return lambda vm_id: ChangeVm(vm_id=vm_id, patch=VmPatch(**patch), by=USER)


REFUSED = {
    "start": lambda vm_id: ActOnVm(vm_id=vm_id, action=VmAction.START, by=USER),
    "resize": changed(spec=SpecPatch(vcpus=2)),
    "expire": changed(expiry=ExpiryPatch(for_s=3600)),
    "release": lambda vm_id: ReleaseVm(vm_id=vm_id, by=USER),
    "reclaim": reclaim,
    "delete automatically": lambda vm_id: Automatic(DeleteVm(vm_id=vm_id, by=LEADER)),
}


@pytest.mark.parametrize("action", REFUSED)
def test_change_is_refused_with_its_reason(world, action):
    assert "standby" in str(world.refused(REFUSED[action](world.replicated().vm.id)))


def test_other_features_skip_it(world):
    vm = world.replicated().vm
    schedule = SimpleNamespace(vm_group=None, labels={}, tenant=vm.tenant)

    assert not selects(schedule, vm)
    assert not would_restart(vm)
    assert backup_blocker(vm)
    assert "standby" in migration_blocker(vm)
    assert "standby VM" in why_without_copies(vm, world.node())
    assert not list(pending_actions(world, BORN))
    assert "drain it first" in str(world.refused(RemoveNode(node_id=world.node_id, by=USER)))
    with pytest.raises(NovacronError, match="standby"):
        snapshot(world, vm.id, "first")


def test_deletion_takes_the_copies_along_and_says_so(world):
    standby = world.replicated()

    operation_id = world.apply(DeleteVm(vm_id=standby.vm.id, by=USER))

    series = world.state.find(StandbySeries, standby.series.id)
    assert (series.deleting, pools_of(series)) == (True, ("default",))
    assert "copies are deleted" in str(world.state.operations[operation_id].record.notes)


def test_wrong_clock_stops_no_rotation_or_failover_but_any_other_deletion(world):
    def guarded(command) -> Writes:
        def decide(transaction) -> None:
            since = transaction.savepoint()
            Automatic(command).decide(transaction)
            check_holds([Hold(HoldCause.CLOCK, BORN)], command, transaction, since)

        return Writes(decide)

    first = world.replicated(copies=2).series.copies[0]
    world.apply(guarded(world.next_copy()))
    series = world.standby().series
    assert first not in series.copies

    deletion = Writes(lambda transaction: retire(transaction, [series]))
    assert "must not delete a standby copy" in str(world.refused(guarded(deletion)))
    world.apply(guarded(world.decide_failover(series.copies[0])))


@pytest.mark.parametrize(("cells", "meant"), [(["berlin", "rome"], "berlin"), (["rome"], "rome")])
def test_name_at_the_hub_means_the_original(monkeypatch, cells, meant):
    stages = {"berlin": None, "rome": {"stage": "standby"}}
    rows = (encode({"cell": cell, "peer_migration": stages[cell]}) for cell in cells)
    listing = all_cells.GlobalListing(tuple(map(Raw, rows)), ())
    monkeypatch.setattr(all_cells, "fetch", lambda *_: listing)

    assert all_cells._cell_of_vm(None, "web") == meant


def test_apply_and_terraform_do_not_take_it_over():
    assert "standby VM" in KINDS["vm"].obstacle({"peer_migration": {"stage": "standby"}})


def test_only_the_newest_cloud_init_data_stays(world):
    world.replicated()

    for seed_id in ("seed-1", "seed-2"):
        follow = world.follow()._command
        seed = SealedSeed(id=seed_id, tenant="default", created_at=BORN, key_id="", sealed=b"")
        world.apply(replace(follow, new=replace(follow.new, seed=seed)))

    assert [stored.record.id for stored in world.state.all_of(SealedSeed)] == ["seed-2"]
