"""The schedules' gate: how long a schedule with 5,000 VMs blocks the leader's event loop.

The real loop, applier and etcd shut the VMs down and start them, while a client reads the plan and
the findings. Guests are scripted. A stall is the CPU time of the loop's thread between two turns of
a ticker, so other programs on the machine do not count.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable
from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.features.schedules.checks import check_schedules
from controlplane.features.schedules.commands.schedules import CreateSchedule
from controlplane.features.schedules.reconcilers import RunSchedules
from controlplane.features.schedules.services.views import plan_of
from controlplane.store.applier import GROUP_WRITES_MAX
from shared.model import AttemptState, ObservedPower, Power, Record, Vm
from shared.records.cluster import Cluster
from shared.records.vm_schedules import VmSchedule
from tests.bench.bench_applier import Writer, writing
from tests.bench.result import BenchResult, at_most
from tests.contract.store.etcd_process import EtcdCluster
from tests.running_vms import running_vm
from tests.sim.cluster import ADMIN
from tests.worlds.api.world import SYSTEM, World
from tests.worlds.core.term_parts import term_parts
from tests.worlds.features.schedules import schedule

VMS = 5000
STALL_MAX_MS = 20.0
PUTS_PER_COMMIT = 20
# The work of this long counts as one stall, so the figure is an upper bound.
TICK_S = 0.001


class _Put:
    """Writes records, and ends the operations on them."""

    def __init__(self, *records: Record) -> None:
        self._records = records

    def decide(self, transaction: Transaction) -> None:
        for record in self._records:
            transaction.put(record)
            for operation in transaction.operations_on(record.id):
                transaction.finish(operation)


def schedule_stalls(count: int = VMS) -> list[BenchResult]:
    """Return the longest stall of an evening and a morning."""
    with EtcdCluster(1) as etcd:
        longest_s = asyncio.run(_measure(etcd, count))
    return [at_most("scaling.schedule_stall", longest_s * 1000, "ms", STALL_MAX_MS)]


async def _measure(etcd: EtcdCluster, count: int) -> float:
    async with writing(etcd) as writer:
        world = World()
        # The applier's transactions have the schedule's time.
        writer.clock = world.clock
        return await _play(writer, world, count)


async def _play(writer: Writer, world: World, count: int) -> float:
    state, clock, stalls_s = writer.state, world.clock, [0.0]
    context = replace(world.context, state=state)
    async with writer.applying(GROUP_WRITES_MAX) as applier:

        async def put(records: list[Vm]) -> None:
            for first in range(0, len(records), PUTS_PER_COMMIT):
                await applier.submit(_Put(*records[first : first + PUTS_PER_COMMIT]))

        async def run(after_h: int, follow: Callable[[Vm], Vm]) -> None:
            clock.at, followed = clock.at + timedelta(hours=after_h), 0
            while followed < count:
                await loop.reconcile()
                targets = [stored.record.target for stored in state.operations.values()]
                assert targets, "the schedule has stopped before its last VM"
                await put([follow(state.vms[vm_id].record) for vm_id in targets])
                followed += len(targets)
            (stored,) = state.all_of(VmSchedule)
            assert (await plan_of(context, stored.record)).vm_count == count
            await check_schedules(context, ADMIN.scope)

        await applier.submit(_Put(Cluster(id="cluster-1", cell="abc123", created_at=clock.at)))
        await put([running_vm(f"vm-{n:05}", n, "node-1", "boot", clock.at) for n in range(count)])
        office = schedule(labels={"tier": "gold"}, start="07:00", shutdown="19:00")
        await applier.submit(CreateSchedule(schedule=office, by=SYSTEM))
        loop = RunSchedules(term_parts(applier=applier, state=state, clock=clock))
        # As a replica does once it has listed the records.
        gc.collect()
        gc.freeze()
        ticker = asyncio.create_task(_tick(stalls_s))
        try:
            await run(7, lambda vm: _seen(vm, Power.STOPPED, ObservedPower.SHUT_OFF))
            await run(12, lambda vm: _seen(vm, Power.RUNNING, ObservedPower.RUNNING))
        finally:
            ticker.cancel()
            gc.unfreeze()
    return stalls_s[0]


def _seen(vm: Vm, power: Power, seen: ObservedPower) -> Vm:
    assert vm.status.attempt is not None, "it has run"
    state = AttemptState.ENDED if power is Power.STOPPED else AttemptState.RUNNING
    attempt = replace(vm.status.attempt, state=state)
    status = replace(vm.status, attempt=attempt, power_seen=seen, answered_request=1)
    return replace(vm, spec=replace(vm.spec, power=power), status=status)


async def _tick(longest_s: list[float]) -> None:
    while True:
        began_s = time.thread_time()
        await asyncio.sleep(TICK_S)
        longest_s[0] = max(longest_s[0], time.thread_time() - began_s)
