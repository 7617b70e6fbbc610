"""Tests expiring VMs and jobs in a whole cluster: nothing is deleted early, whatever fails."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from controlplane.commands.expiry import ExpiryOrder, ExpiryPatch
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.backups.schemas import RestoreInto, RestoreOrder
from controlplane.features.backups.services.restores import restore_backup
from controlplane.services.schemas.requests import NewVm
from controlplane.services.vm.vms import change_vm, create_vm
from shared.derived.states import VmAction, vm_phase
from shared.model import BootSpec, ObservedPower, Vm, VmPhase, VmSpec
from shared.parts.spec_parts import HaSpec
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.process import adopt_by_context
from tests.sim.disaster import Disaster
from tests.sim.kept_backups import keep_backup
from tests.sim.observers.events import DeleteAsked
from tests.sim.virtual_loop import run_virtual
from tests.worlds.sim.clones import act, clone, succeeds
from tests.worlds.sim.node_loss import SHARED, lose, node_of

FOR_S, KEEP_S = 60, 150
DAY_S = 86400
# Some passes of the loop.
SOON_S = 20


class Story(Bench):
    async def create(
        self, name: str = "web-1", memory_mib: int = 512, priority: int = 100, **expiry: Any
    ) -> None:
        boot, ha = BootSpec(kernel="tiny-kernel"), HaSpec(priority=priority)
        spec = VmSpec(vcpus=1, memory_mib=memory_mib, boot=boot, disks=SHARED, ha=ha)
        new = NewVm(name=name, spec=spec, expiry=ExpiryOrder(keep_s=KEEP_S, **expiry))
        await create_vm(self.cluster.context(), ADMIN, new)

    async def running(self, **expiry: Any) -> None:
        await self.create(**expiry)
        await self.until_phase(VmPhase.RUNNING)
        await asyncio.sleep(2)  # A guest that boots ignores its power button.

    async def expired(self) -> None:
        await self.running(for_s=FOR_S)
        await self.until_phase(VmPhase.STOPPED)

    def vm(self, name: str = "web-1") -> Vm:
        (vm,) = (vm for vm in self.judge.replay.vms.values() if vm.name == name)
        return vm

    def exists(self) -> bool:
        return any(vm.name == "web-1" and not vm.deleting for vm in self.judge.replay.vms.values())

    def has_expired(self) -> bool:
        expiry = self.vm().expiry
        return expiry is not None and expiry.expired_at is not None

    async def until_phase(self, phase: VmPhase, name: str = "web-1") -> None:
        await self.until(lambda: vm_phase(self.vm(name)) is phase)

    async def stays(self, duration_s: float = KEEP_S + SOON_S) -> None:
        await asyncio.sleep(duration_s)
        assert self.exists()

    async def is_deleted(self, limit_s: float = KEEP_S + SOON_S) -> None:
        self.cluster.observe(DeleteAsked(self.vm().id))  # The judge refuses an earlier deletion.
        await self.until(lambda: not self.exists(), limit_s)
        await self.settled()

    async def restart_leader(self, down_s: float = 0) -> None:
        (replica,) = self.cluster.replicas.values()
        replica.crash()
        await asyncio.sleep(down_s)
        replica.start()
        await self.cluster.until_ready()

    def expiry_operations(self) -> list[str]:
        finished = self.judge.replay.finished.values()
        return [operation.kind for operation in finished if operation.by == "expiry"]


def play(story: Callable[[Story], Awaitable[None]], nodes: int = 1, **settings: Any) -> None:
    async def main() -> None:
        bench = Story(nodes, **settings)
        try:
            await bench.cluster.start()
            await bench.cluster.until_ready()
            await story(bench)
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)


def test_a_vm_is_shut_down_and_deleted_once_through_changes_of_leader() -> None:
    async def story(bench: Story) -> None:
        await bench.running(for_s=FOR_S)
        await asyncio.sleep(FOR_S - 10)
        assert vm_phase(bench.vm()) is VmPhase.RUNNING
        await bench.until(bench.has_expired, look_s=0.01)
        # No leader lasts for the whole retention.
        for _ in range(2):
            await bench.restart_leader()
            await bench.stays(70)
        await bench.restart_leader()
        await bench.is_deleted(KEEP_S / 2)
        assert bench.expiry_operations() == ["vm.shutdown", "vm.delete"]

    play(story)


def test_neither_an_outage_nor_a_jump_of_all_clocks_shortens_the_retention() -> None:
    async def story(bench: Story) -> None:
        await bench.running(for_s=FOR_S)
        await bench.restart_leader(down_s=FOR_S + KEEP_S + SOON_S)
        await bench.until_phase(VmPhase.STOPPED)
        await asyncio.sleep(SOON_S)
        bench.cluster.skip(30 * DAY_S)
        await bench.stays(KEEP_S - SOON_S - 1)
        await bench.is_deleted(SOON_S)

    play(story)


@pytest.mark.long
def test_a_vm_that_wrong_clocks_shut_down_runs_again_until_its_true_date() -> None:
    async def story(bench: Story) -> None:
        await bench.running(for_s=DAY_S)
        bench.cluster.skip(2 * DAY_S)
        await bench.until_phase(VmPhase.STOPPED)
        await asyncio.sleep(SOON_S)
        bench.cluster.right_clocks()
        await bench.stays()
        assert vm_phase(bench.vm()) is VmPhase.RUNNING
        bench.cluster.skip(DAY_S)
        await bench.stays(KEEP_S - 1)
        await bench.is_deleted(2 * SOON_S)

    play(story)


def test_a_leader_whose_clock_is_ahead_shuts_nothing_down() -> None:
    async def story(bench: Story) -> None:
        await bench.running(for_s=200)
        await asyncio.sleep(30)
        (leader,) = bench.cluster.replicas
        bench.cluster.host_clock(leader).date_off_s = 3600
        await asyncio.sleep(150)
        assert not bench.has_expired()
        bench.cluster.right_clocks()
        await bench.until(bench.has_expired, 2 * SOON_S)

    play(story, telemetry=True)


def test_the_retention_starts_over_after_a_restore_of_the_control_plane() -> None:
    async def story(bench: Story) -> None:
        disaster = Disaster(bench)
        await bench.expired()
        await bench.stays(KEEP_S - 10)
        await disaster.strike(await disaster.back_up())
        await disaster.until_recovered()
        await disaster.confirm()
        await bench.stays(KEEP_S - 1)
        await bench.is_deleted(SOON_S)

    play(story)


def test_a_start_cancels_the_expiry_only_after_its_date() -> None:
    async def story(bench: Story) -> None:
        await bench.running(for_s=FOR_S)
        await act(bench, VmAction.STOP)
        await act(bench, VmAction.START)
        await bench.until_phase(VmPhase.STOPPED)
        await act(bench, VmAction.START)
        await act(bench, VmAction.STOP)
        assert bench.vm().expiry is None

    play(story)


@pytest.mark.long
def test_a_new_date_postpones_the_deletion_of_an_expired_vm() -> None:
    async def story(bench: Story) -> None:
        await bench.expired()
        await bench.stays(KEEP_S - 10)
        patch = VmPatch(expiry=ExpiryPatch(for_s=FOR_S))
        await change_vm(bench.cluster.context(), ADMIN, "web-1", patch)
        await bench.stays(FOR_S + KEEP_S - 1)
        await bench.is_deleted()

    play(story)


def test_clones_and_restored_vms_have_no_expiry() -> None:
    async def story(bench: Story) -> None:
        await bench.expired()
        backup = await keep_backup(bench.cluster, bench.vm(), {"root": {1: 10}})
        context = bench.cluster.context()
        await succeeds(bench, await clone(bench))
        as_new = RestoreOrder(name="restored")
        await succeeds(bench, await restore_backup(context, ADMIN, backup, as_new))
        assert bench.has_expired()
        over = RestoreOrder(into=RestoreInto.SAME_VM, start=False)
        await succeeds(bench, await restore_backup(context, ADMIN, backup, over))
        assert [bench.vm(name).expiry for name in ("copy", "restored", "web-1")] == [None] * 3

    play(story)


def test_a_job_survives_every_end_but_its_own_power_off() -> None:
    async def story(bench: Story) -> None:
        await bench.running(once=True)
        vm_id = bench.vm().id
        node_of(bench).state.guest_crashes(vm_id)
        await asyncio.sleep(SOON_S)
        lost = node_of(bench)
        await lose(bench, lost)
        await asyncio.sleep(SOON_S)
        lost.boot()
        node_of(bench).state.guest_reboots(vm_id)
        await asyncio.sleep(2)
        await act(bench, VmAction.SHUTDOWN)
        await act(bench, VmAction.START)
        await asyncio.sleep(2)
        node_of(bench).state.domains[vm_id].shut_down(insist=False)  # by another tool
        await bench.until_phase(VmPhase.STOPPED)
        await act(bench, VmAction.START)
        await bench.until_phase(VmPhase.RUNNING)
        node_of(bench).state.guest_powers_off(vm_id)
        await bench.stays(KEEP_S - 1)
        await bench.is_deleted(SOON_S)

    play(story, nodes=2)


@pytest.mark.parametrize("away", ["agent", "leader"])
def test_a_job_finishes_unless_its_agent_missed_the_power_off(away: str) -> None:
    async def story(bench: Story) -> None:
        await bench.running(once=True)
        node, (replica,) = node_of(bench), bench.cluster.replicas.values()
        end, begin = {
            "agent": (node.crash_agent, node.start_agent),
            "leader": (replica.crash, replica.start),
        }[away]
        end()
        node.state.guest_powers_off(bench.vm().id)
        begin()
        await bench.until_phase(VmPhase.STOPPED)
        await asyncio.sleep(SOON_S)
        assert bench.vm().status.power_seen is ObservedPower.SHUT_OFF
        assert bench.has_expired() is (away == "leader")

    play(story)


def test_jobs_wait_for_days_and_start_by_priority_then_age() -> None:
    async def story(bench: Story) -> None:
        for name, priority in (("first", 100), ("older", 100), ("younger", 100), ("urgent", 500)):
            await bench.create(name, 6144, priority, once=True)
            await asyncio.sleep(1)
        bench.cluster.skip(2 * DAY_S)
        await asyncio.sleep(SOON_S)
        (node,) = bench.cluster.nodes.values()
        for name in ("first", "urgent", "older", "younger"):
            await bench.until_phase(VmPhase.RUNNING, name)
            node.state.guest_powers_off(bench.vm(name).id)

    play(story)
