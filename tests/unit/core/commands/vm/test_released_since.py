"""Tests VMs that were released after the backup from which the cluster was restored."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.recovery import EndRecovery, RecordNodeReport, SettleVm
from controlplane.commands.vm.adoption import ManageVm
from controlplane.commands.vm.locate_vm import ReleasedDomain
from controlplane.commands.vm.releases import ReleaseVm
from shared.derived.states import vm_phase
from shared.messages.queries import OtherDomain
from shared.model import ObservedPower, Vm, VmPhase
from shared.parts.adoption import AdoptionStage
from shared.parts.next_size import NextSize
from tests.worlds.core.reconcilers_recovery import Site, play
from tests.worlds.core.restored_world import DOWN, RUNNING, RestoredWorld
from tests.worlds.core.world import LEADER, USER

ON, OFF = ObservedPower.RUNNING, ObservedPower.STOPPED


def settled(
    world: RestoredWorld, vm_id: str, *found: tuple[str, ObservedPower], runs_on: str = ""
) -> Vm:
    """Settle a VM whose domain was released, and that may have a managed one on another node."""
    ids = {"n1": world.node_id, "n2": world.two}
    released = tuple(
        ReleasedDomain(node_id=ids[node], node_name=node, boot_id="boot-1", power=power)
        for node, power in found
    )
    seen = (world.seen(runs_on, 1, RUNNING),) if runs_on else ()
    nodes = frozenset(ids.values())
    world.apply(SettleVm(vm_id=vm_id, seen=seen, reported_by=nodes, by=LEADER, released=released))
    return world.vm(vm_id)


def stage(vm: Vm) -> AdoptionStage | None:
    return None if vm.adoption is None else vm.adoption.stage


@pytest.mark.parametrize(("power", "phase"), [(ON, VmPhase.RUNNING), (OFF, VmPhase.STOPPED)])
def test_a_released_domain_is_only_watched(power: ObservedPower, phase: VmPhase) -> None:
    world = RestoredWorld()
    vm_id = world.running()
    world.restore()
    vm = settled(world, vm_id, ("n2", power))
    assert (stage(vm), vm_phase(vm), vm.status.node) == (AdoptionStage.WATCHED, phase, world.two)
    assert world.state.vm_ids_to_start() == world.state.vm_ids_to_place() == []
    assert "novacron vm release web-1" in vm.status.conditions[-1].message


def test_vm_released_since_the_backup_can_be_managed_and_released_again() -> None:
    world = RestoredWorld()
    vm_id = world.running()
    world.restore()
    settled(world, vm_id, ("n1", ON))
    world.apply(ManageVm(vm_id=vm_id, by=USER))
    world.report(vm_id, ON)
    assert stage(world.vm(vm_id)) is AdoptionStage.MANAGED
    world.apply(ReleaseVm(vm_id=vm_id, by=USER))
    world.report(vm_id, ObservedPower.ABSENT, removed=True)
    assert vm_id not in world.state.vms


def test_a_released_domain_keeps_its_size_at_its_next_start() -> None:
    world = RestoredWorld()
    vm_id = world.running()
    spec = world.vm(vm_id).spec
    larger = NextSize(vcpus=spec.vcpus, memory_mib=2 * spec.memory_mib)
    world.put(replace(world.vm(vm_id), next_size=larger))
    world.restore()
    settled(world, vm_id, ("n1", ON))
    world.apply(ManageVm(vm_id=vm_id, by=USER))
    world.report(vm_id, ON)
    for node_id in (world.node_id, world.two):
        world.apply(RecordNodeReport(node_id=node_id, unrecorded=(), by=LEADER))
    world.apply(EndRecovery(by=LEADER))
    world.report(vm_id, ObservedPower.CRASHED)
    world.permit(vm_id)
    assert (world.vm(vm_id).spec, world.vm(vm_id).next_size) == (spec, None)


def test_vm_released_since_the_backup_that_runs_twice_is_unproven() -> None:
    world = RestoredWorld()
    vm_id = world.running()
    world.restore()
    vm = settled(world, vm_id, ("n2", ON), runs_on="n1")
    assert vm.status.unproven is not None
    assert "released domain on n2" in vm.status.unproven.why


def test_a_node_that_comes_late_tells_too() -> None:
    world = RestoredWorld()
    vm_id = world.running()
    world.restore()
    world.settle(vm_id, world.seen("n1", 1, DOWN))
    assert world.vm(vm_id).status.unproven is None
    assert stage(settled(world, vm_id, ("n2", ON))) is AdoptionStage.WATCHED


def test_domains_are_matched_by_their_uuids() -> None:
    async def story() -> None:
        site = Site()
        site.drop("n1", site.vm_id)
        uuid = site.world.vm(site.vm_id).domain_uuid
        # It was adopted again since, under another id.
        site.nodes.others[site.world.two] = (OtherDomain(uuid=uuid, power=ON, vm_id="vm-new"),)
        await site.recovered()
        assert stage(site.world.vm(site.vm_id)) is AdoptionStage.WATCHED
        assert site.place() == (site.world.two, VmPhase.RUNNING)

    play(story())


def test_an_adopted_vm_is_no_stranger_to_itself() -> None:
    async def story() -> None:
        site = Site()
        uuid = site.world.vm(site.vm_id).domain_uuid
        other = OtherDomain(uuid=uuid, power=ON, vm_id=site.vm_id)
        site.nodes.others[site.world.node_id] = (other,)
        await site.recovered()
        assert stage(site.world.vm(site.vm_id)) is None
        assert site.place() == (site.world.node_id, VmPhase.RUNNING)

    play(story())
