"""Tests what a recovery takes from other VMs, and when it lets a VM start."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import copy_of
from controlplane.commands.cluster.recover_vms import RecoverVm
from controlplane.commands.cluster.recovery import RecordNodeReport, SettleVm
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.reservations import check_start_unreserved
from controlplane.commands.transaction import Author
from controlplane.commands.vm.locate_vm import ReportedDomain
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.journals.imports import Hold, OldSelf
from shared.journals.migration import EndState
from shared.messages.queries import Sighting
from shared.model import DiskSpec, NodeState, ObservedPower, Power, Vm
from shared.parts.attachments import DiskFiles, Port
from shared.parts.membership import Membership, ReadyCheck
from shared.parts.restores import NodeRecovery, Restored, UnrecordedVm
from shared.records.cluster import Cluster
from shared.records.vm_groups import GroupVersion, VmGroup
from shared.records.volumes import Volume
from tests.worlds.core.world import CoreWorld

EPOCH = 7
DATA = DiskSpec(name="data", size_gib=1, volume="volume-1")


class Restore(CoreWorld):
    """A restored cluster whose node has reported, and a VM that ``lose_record`` makes newer."""

    def __init__(self) -> None:
        super().__init__()
        self.vm_id, self.other_id = self.running("db"), self.running("other")
        self.now = self.clock.now()
        restored = Restored(backup_at=self.now, at=self.now, recovering=False, awaits_review=True)
        self.put(Cluster(id="c", cell="cell", created_at=self.now, epoch=EPOCH, restored=restored))
        self.put(replace(self.node(), recovery=NodeRecovery(told=EPOCH)))

    def put(self, record) -> None:
        self.state.put(record, self.state.revision)

    def lose_record(self, *, runs: bool = True, **changes) -> RecoverVm:
        copy = copy_of(self.state, replace(self.vm(self.vm_id), **changes))
        self.state.remove(Vm, self.vm_id)
        end, power = (EndState.RUNNING, "running") if runs else (EndState.DOWN, "stopped")
        sighting = Sighting(vm_id=self.vm_id, generation=1, end=end, power=ObservedPower(power))
        node = self.node()
        return RecoverVm(
            copy=copy,
            tenant="default",
            holder=node.id,
            seen=(
                ReportedDomain(
                    node_id=node.id, node_name=node.name, boot_id=node.boot_id, sighting=sighting
                ),
            ),
            reported_by=(node.id,),
            replicas=(),
            by=Author("admin"),
        )

    def attach_volume(self, vm_id: str) -> None:
        vm, dates = self.vm(vm_id), {"created_at": self.now, "updated_at": self.now}
        files = (*vm.disks.files, DiskFiles(disk="data", files=("volume-1.qcow2",)))
        spec = replace(vm.spec, disks=(*vm.spec.disks, DATA))
        self.put(replace(vm, spec=spec, disks=replace(vm.disks, files=files)))
        self.put(Volume(id="volume-1", name="data", size_gib=1, vm=vm_id, disk="data", **dates))


@pytest.mark.parametrize(
    ("runs", "doubt", "power"),
    [
        (False, "", Power.RUNNING),
        (False, "unreported node", Power.STOPPED),
        (False, "unknown owner", Power.STOPPED),
        (True, "unreported node", Power.RUNNING),
        (True, "unknown owner", Power.RUNNING),
    ],
)
def test_vm_is_never_stopped_and_starts_only_if_no_node_can_have_newer_data(runs, doubt, power):
    world = Restore()
    order = world.lose_record(runs=runs)
    if doubt == "unreported node":
        world.join("off")
    elif doubt == "unknown owner":
        order = replace(order, copy=replace(order.copy, node="joined-later"))

    world.apply(order)

    assert world.vm(world.vm_id).spec.power is power


@pytest.mark.parametrize(
    ("runs", "other", "is_taken"),
    [
        (True, "runs", True),
        (False, "is stopped", True),
        (False, "runs", False),
    ],
)
def test_volume_is_taken_from_a_vm_of_the_backup_unless_that_may_use_it(runs, other, is_taken):
    world = Restore()
    world.attach_volume(world.vm_id)
    order = world.lose_record(runs=runs)
    if other != "runs":
        world.act(world.other_id, VmAction.STOP)
        world.report(world.other_id, ObservedPower.STOPPED)
    world.attach_volume(world.other_id)

    if is_taken:
        world.apply(order)
    else:
        assert "attached to VM 'other'" in str(world.refused(order))

    assert (world.state.find(Volume, "volume-1").vm == world.vm_id) == is_taken
    assert (DATA not in world.vm(world.other_id).spec.disks) == is_taken


def report_unrecorded(world, node_id, **fields):
    vm = UnrecordedVm(id=world.vm_id, has_copy=True, **fields)
    world.apply(RecordNodeReport(node_id=node_id, unrecorded=(vm,), by=Author("leader")))


def switch_off(world, node_id):
    world.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=Author("leader")))
    world.apply(ConfirmOff(node_id=node_id, by=Author("admin")))


@pytest.mark.parametrize("is_attached", [True, False])
def test_outdated_copy_neither_takes_nor_blocks_a_volume_that_was_used_since(is_attached):
    world = Restore()
    world.attach_volume(world.vm_id)
    order = world.lose_record(runs=False)
    report_unrecorded(world, world.node_id, volumes=("volume-1",))
    world.attach_volume(world.other_id)
    with pytest.raises(StateConflict, match="has yet to recover"):
        check_start_unreserved(world.state, world.vm(world.other_id))
    later = world.now + timedelta(seconds=1)
    volume = replace(world.state.find(Volume, "volume-1"), updated_at=later, size_gib=5)
    world.put(volume := volume if is_attached else replace(volume, vm=None, disk=""))
    check_start_unreserved(world.state, world.vm(world.other_id))

    world.apply(order)

    assert world.state.find(Volume, "volume-1") == volume
    assert DATA not in world.vm(world.vm_id).spec.disks


@pytest.mark.parametrize("runs", [True, False])
def test_stopped_vm_is_not_recovered_while_another_node_with_a_copy_is_off(runs):
    world = Restore()
    order, other = world.lose_record(runs=runs), world.join("n2")
    report_unrecorded(world, other, is_running=True)
    switch_off(world, other)
    assert [vm.is_running for vm in world.node(other).recovery.vms] == [False]

    if runs:
        world.apply(order)
    else:
        assert "n2 has it too" in str(world.refused(order))


@pytest.mark.parametrize(
    ("generation", "is_changed", "moves"), [(2, False, True), (1, False, False), (2, True, False)]
)
def test_unused_vm_follows_a_late_node_on_which_it_ran_later(generation, is_changed, moves):
    world = Restore()
    order, late = world.lose_record(runs=False), world.join("late")
    world.apply(order)
    vm = world.vm(world.vm_id)
    world.put(replace(vm, disks=replace(vm.disks, change=vm.disks.change + is_changed)))
    (seen,) = order.seen
    seen = replace(seen, node_id=late, sighting=replace(seen.sighting, generation=generation))

    world.apply(SettleVm(vm_id=vm.id, seen=(seen,), reported_by=frozenset({late}), by=order.by))

    assert world.vm(vm.id).status.node == (late if moves else world.node_id)


def test_vm_that_has_left_waits_for_the_node_that_its_copy_names():
    world = Restore()
    order, new_node = world.lose_record(runs=False), world.join("off")

    world.apply(replace(order, copy=replace(order.copy, node="off")))

    status = world.vm(world.vm_id).status
    assert (status.node, "off may have it" in status.unproven.why) == (new_node, True)


def test_mac_of_another_vm_is_an_obstacle():
    world, ports = Restore(), (Port(network="lan", mac="52:54:00:00:00:01"),)
    world.put(replace(world.vm(world.other_id), ports=ports))

    assert "is used by VM 'other'" in str(world.refused(world.lose_record(ports=ports)))


@pytest.mark.parametrize(
    ("hold", "after"), [(Hold.NONE, None), (Hold.BACK, Hold.BACK), (Hold.ARRIVING, Hold.RESTORED)]
)
def test_vm_of_a_lost_import_keeps_its_hold(hold, after):
    world = Restore()

    world.apply(
        world.lose_record(runs=False, old_self=OldSelf(id="import-1", name="db", hold=hold))
    )

    old_self = world.vm(world.vm_id).old_self
    assert (old_self and old_self.hold) is after


def test_confirmed_group_needs_another_confirmation_for_a_recovered_member():
    world = Restore()
    dates = {"created_at": world.now, "updated_at": world.now}
    version = GroupVersion(
        number=1, created_at=world.now, template="t", spec=world.vm(world.vm_id).spec
    )
    group = VmGroup(id="new", name="web", tenant="default", count=0, versions=(version,), **dates)
    member = Membership(
        group="lost", group_name="web", version=1, check=ReadyCheck(), since=world.now
    )
    order = world.lose_record(member=member)
    assert "its VM group 'web' is missing" in str(world.refused(order))
    world.put(replace(group, epoch=EPOCH))

    world.apply(order)

    assert world.vm(world.vm_id).member.group == "new"
    assert world.state.find(VmGroup, "new").epoch != EPOCH
    assert "recovered already" in str(world.refused(order))


@pytest.mark.parametrize(
    ("templates", "own", "is_protected"),
    [
        pytest.param("ab", "b", False, id="current"),
        pytest.param("a", "b", True, id="updated since the backup"),
        pytest.param("ab", "a", True, id="rolled back since the backup"),
        pytest.param("a", None, True, id="unknown"),
    ],
)
def test_member_that_its_group_would_replace_is_protected(templates, own, is_protected):
    world = Restore()
    spec, dates = world.vm(world.vm_id).spec, {"created_at": world.now, "updated_at": world.now}
    known = {
        template: GroupVersion(number=number, created_at=world.now, template=template, spec=spec)
        for number, template in enumerate("ab", start=1)
    }
    member = Membership(group="g", group_name="web", version=9, check=ReadyCheck(), since=world.now)
    order = world.lose_record(member=member)
    versions = tuple(known[template] for template in templates)
    world.put(VmGroup(id="g", name="web", tenant="default", count=1, versions=versions, **dates))

    world.apply(replace(order, copy=replace(order.copy, version=known.get(own))))

    assert world.vm(world.vm_id).protected == is_protected
