"""A guest's own reboot brings its next size, and never leaves it off."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder, NewVm
from controlplane.services.vm.vms import act_on_vm, create_vm
from shared.derived.states import VmAction
from shared.errors import NovacronError
from shared.journals.backups import BackupClaim
from shared.journals.migration import Leftover
from shared.model import (
    BootSpec,
    DisksBefore,
    Node,
    OperationState,
    Power,
    VmSpec,
)
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.guest_requests import GuestRequest, RequestKind
from tests.sim.bench import ADMIN
from tests.sim.components.libvirtd import LateStart
from tests.sim.faults.healing import heal
from tests.worlds.sim.free_vms import cut_off
from tests.worlds.sim.own_reboot import NEW_MIB, OLD_MIB, SOON_S, Guest, play

# Agents give up a silent leader after 10 s.
NOTICED_S = 15.0


def test_a_reboot_brings_the_next_size() -> None:
    async def story(guest: Guest) -> None:
        guest.reboots()
        await guest.until_resized()

    play(story)


def test_a_guest_that_powers_off_stays_off() -> None:
    async def story(guest: Guest) -> None:
        guest.node.state.guest_powers_off(guest.id)
        await asyncio.sleep(NOTICED_S)
        guest.node.crash_agent()
        guest.node.start_agent()
        await asyncio.sleep(NOTICED_S)
        assert guest.vm.spec.power is Power.STOPPED
        assert not guest.domain.is_active()

    play(story)


@pytest.mark.parametrize("action", [VmAction.REBOOT, VmAction.RESET])
def test_a_request_right_after_the_change_ends_with_the_new_guest(action: VmAction) -> None:
    async def story(guest: Guest) -> None:
        await guest.change(NEW_MIB)
        assert await guest.act(action) is OperationState.SUCCEEDED
        await guest.until_resized(limit_s=0.01)

    play(story, armed=False)


def test_a_reboot_is_just_a_reboot_without_a_leader() -> None:
    async def story(guest: Guest) -> None:
        cut_off(guest.bench, guest.node)
        await guest.until_armed(False, NOTICED_S)
        guest.reboots_as_it_was()
        guest.bench.cluster.network.heal_all()
        await guest.until_armed(True, 4 * NOTICED_S)

    play(story)


@pytest.mark.parametrize("fault", ["network", "quorum", "full etcd"])
def test_a_guest_that_reboots_as_the_leader_fails_runs_on_with_its_size(fault: str) -> None:
    async def story(guest: Guest) -> None:
        cluster, generation = guest.bench.cluster, guest.domain.generation
        if fault == "network":
            cut_off(guest.bench, guest.node)
        elif fault == "quorum":
            for index in range(len(cluster.etcd.members)):
                cluster.etcd.crash(index)
        else:
            cluster.etcd.run_full()
        guest.reboots()
        assert not guest.domain.is_active()
        await asyncio.sleep(SOON_S)
        assert guest.domain.is_active()
        assert (guest.domain.generation, guest.domain.spec.memory_mib) == (generation, OLD_MIB)
        heal(cluster)
        if fault == "full etcd":  # the leader learns of free space by its next commit
            await guest.change(2 * NEW_MIB)
            await guest.change(NEW_MIB)
        await guest.until_armed(True, 8 * NOTICED_S)
        assert guest.vm.status.generation == generation
        guest.reboots()
        await guest.until_resized()

    play(story)


def test_a_guest_whose_end_was_reported_starts_only_with_a_permit() -> None:
    async def story(guest: Guest) -> None:
        guest.reboots()
        await guest.bench.until(lambda: "vm.restarting" in guest.events, look_s=0.001)
        cut_off(guest.bench, guest.node)
        await asyncio.sleep(4 * NOTICED_S)
        assert not guest.domain.is_active()
        guest.bench.cluster.network.heal_all()
        await guest.until_resized(8 * NOTICED_S)

    play(story)


def test_a_restart_that_libvirt_may_carry_out_late_proves_no_stop() -> None:
    async def story(guest: Guest) -> None:
        guest.node.libvirtd.late_starts.append(LateStart(after_s=1e6, is_answered=False))
        cut_off(guest.bench, guest.node)
        guest.reboots()
        await asyncio.sleep(SOON_S)
        guest.node.crash_agent()
        guest.node.start_agent()
        guest.bench.cluster.network.heal_all()
        await guest.bench.until(lambda: "vm.restarting" in guest.events, look_s=0.001)
        assert guest.vm.status.rests_on == ""
        await guest.until_resized()

    play(story)


@pytest.mark.long
@pytest.mark.parametrize("away", ["agent", "libvirtd"])
@pytest.mark.parametrize("end", ["guest_reboots", "guest_powers_off"])
def test_a_guest_whose_end_nobody_saw_is_started(away: str, end: str) -> None:
    async def story(guest: Guest) -> None:
        node = guest.node
        (node.crash_agent if away == "agent" else node.libvirtd.go_away)()
        getattr(node.state, end)(guest.id)
        await asyncio.sleep(SOON_S)
        (node.start_agent if away == "agent" else node.libvirtd.come_back)()
        await guest.until_resized(4 * NOTICED_S)

    play(story)


@pytest.mark.long
@pytest.mark.parametrize("victim", ["agent", "leader"])
@pytest.mark.parametrize("after_s", [0.0, 0.01, 0.05, 0.2, 0.4, 0.6])
def test_a_requested_reboot_survives_a_kill(victim: str, after_s: float) -> None:
    async def story(guest: Guest) -> None:
        cluster, node = guest.bench.cluster, guest.node
        await act_on_vm(cluster.context(), ADMIN, "web-1", VmAction.REBOOT)
        await asyncio.sleep(after_s)
        if victim == "agent":
            node.crash_agent()
            await asyncio.sleep(2)
            node.start_agent()
        else:
            for replica in cluster.replicas.values():
                replica.crash()
                replica.start()
        await asyncio.sleep(8 * NOTICED_S)
        assert guest.domain.is_active(), guest.events

    play(story)


@pytest.mark.long
def test_a_new_agent_without_a_leader_disarms() -> None:
    async def story(guest: Guest) -> None:
        guest.node.crash_agent()
        cut_off(guest.bench, guest.node)
        guest.node.start_agent()
        await guest.until_armed(False, 1.0)
        guest.bench.cluster.network.heal_all()

    play(story)


@pytest.mark.long
def test_an_agent_that_is_stopped_disarms_first() -> None:
    async def story(guest: Guest) -> None:
        node = guest.node
        assert node.agent is not None
        assert node.process is not None
        await node.process.spawn(node.agent.stop_session(), "stopping")
        await node.stop_agent()
        guest.reboots_as_it_was()
        node.start_agent()

    play(story)


@pytest.mark.long
def test_a_full_etcd_disarms() -> None:
    async def story(guest: Guest) -> None:
        guest.bench.cluster.etcd.run_full()
        with pytest.raises(NovacronError):
            await guest.change(2 * NEW_MIB)
        await guest.until_armed(False)
        guest.reboots_as_it_was()
        guest.bench.cluster.etcd.free_space()
        await guest.change(2 * NEW_MIB)
        await guest.until_armed(True)

    play(story)


@pytest.mark.long
@pytest.mark.parametrize("why", ["taken back", "paused", "no room", "node fault"])
def test_a_guest_that_would_not_get_a_size_is_disarmed(why: str) -> None:
    async def story(guest: Guest) -> None:
        if why == "taken back":
            await guest.change(None)
        elif why == "paused":
            await guest.act(VmAction.PAUSE)
        elif why == "no room":
            await guest.change(guest.node.state.facts.memory_mib * 3 // 4)
            await asyncio.sleep(SOON_S)
            assert guest.domain.armed
            await _fill(guest, guest.node.state.facts.memory_mib // 2)
        else:
            guest.node.libvirtd.refuses_guests = True
            await _fill(guest, OLD_MIB)
            await guest.bench.until(lambda: any(node.faults for node in nodes(guest)))
        await guest.until_armed(False)
        guest.node.libvirtd.recover()

    play(story)


def test_no_guest_is_armed_whose_end_breaks_work_off_or_whose_start_would_wait() -> None:
    async def story(guest: Guest) -> None:
        leading, vm = guest.bench.cluster.leading(), guest.vm
        assert leading is not None
        assert leading.leader.agent_sessions is not None
        ends_at_reboot = leading.leader.agent_sessions.ends_at_reboot
        merge = GuestRequest(number=1, kind=RequestKind.MERGE, generation=1)
        elsewhere = (Leftover(node="node-other", generation=1),)
        assert ends_at_reboot(vm)
        for other in (
            replace(vm, status=replace(vm.status, backup=BackupClaim(operation="op-1"))),
            replace(vm, status=replace(vm.status, leftovers=elsewhere)),
            replace(vm, disks_before=DisksBefore(disks=vm.spec.disks, state=vm.disks)),
            replace(vm, disks=replace(vm.disks, lazy=("root",))),
            replace(vm, request=merge, request_number=1),
            replace(vm, adoption=Adoption(stage=AdoptionStage.MANAGED)),
            replace(vm, deleting=True),
        ):
            assert not ends_at_reboot(other)

    play(story)


def nodes(guest: Guest) -> list[Node]:
    return list(guest.bench.judge.replay.nodes.values())


async def _fill(guest: Guest, memory_mib: int) -> None:
    """Ask for another VM on the guest's node."""
    context = guest.bench.cluster.context()
    for name in set(guest.bench.cluster.nodes) - {guest.node.name}:
        await set_cordon(context, ADMIN, name, CordonOrder(), cordoned=True)
    spec = VmSpec(vcpus=1, memory_mib=memory_mib, boot=BootSpec(kernel="tiny-kernel"))
    await create_vm(context, ADMIN, NewVm(name="other", spec=spec))
    await asyncio.sleep(1)


@pytest.mark.long
def test_a_guest_on_a_cordoned_node_starts_there() -> None:
    async def story(guest: Guest) -> None:
        node, context = guest.node, guest.bench.cluster.context()
        await set_cordon(context, ADMIN, node.name, CordonOrder(), cordoned=True)
        await asyncio.sleep(SOON_S)
        guest.reboots()
        await guest.until_resized()
        assert guest.node is node

    play(story)


@pytest.mark.long
def test_a_guest_runs_with_its_old_size_if_the_new_one_does_not_start() -> None:
    async def story(guest: Guest) -> None:
        guest.node.libvirtd.late_starts.append(LateStart(after_s=1e6, is_answered=True))
        assert await guest.act(VmAction.REBOOT) is OperationState.SUCCEEDED
        await asyncio.sleep(SOON_S)
        assert guest.vm.next_size is not None
        assert not guest.domain.armed
        guest.reboots_as_it_was()

    play(story)


@pytest.mark.long
def test_a_guest_migrates_disarmed_and_is_armed_on_its_new_node() -> None:
    async def story(guest: Guest) -> None:
        source, operation = guest.domain, await guest.bench.migrate()
        await guest.bench.until(lambda: source.migration is not None, look_s=0.005)
        assert not source.armed
        assert (await guest.bench.ended(operation)).state is OperationState.SUCCEEDED
        await guest.until_armed(True)
        assert guest.domain is not source
        guest.reboots()
        await guest.until_resized()

    play(story)
