"""Tests what a recovery takes from other VMs, and when it lets a VM start."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import copy_of
from controlplane.commands.cluster.recover_vms import RecoverVm
from controlplane.commands.transaction import Author
from controlplane.commands.vm.locate_vm import ReportedDomain
from shared.derived.states import VmAction
from shared.journals.imports import Hold, OldSelf
from shared.journals.migration import EndState
from shared.messages.queries import Sighting
from shared.model import DiskSpec, ObservedPower, Power, Vm
from shared.parts.attachments import DiskFiles, Port
from shared.parts.membership import Membership, ReadyCheck
from shared.parts.restores import NodeRecovery, Restored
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
        (False, "has attached it later", False),
    ],
)
def test_volume_is_taken_from_a_vm_of_the_backup_unless_that_may_use_it(runs, other, is_taken):
    world = Restore()
    world.attach_volume(world.vm_id)
    order = world.lose_record(runs=runs)
    if other == "has attached it later":
        world.now += timedelta(seconds=1)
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
