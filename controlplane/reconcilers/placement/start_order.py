"""Lets VMs out of the start order's queue, and ends the delays that have passed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from datetime import datetime

from controlplane.commands.node.start_waits import SetStartOrder
from controlplane.commands.restored import is_recovering
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from controlplane.scheduler.start_order import Age, Entry, plan_order
from shared.derived.maintenance import SHUTDOWN_BAN, is_shut_down
from shared.derived.start_order import start_wait
from shared.model import Node
from shared.parts.live.start_order import StartStage


class OrderStarts:
    name = "start order"
    period_s = 1.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        # By a date in a record: what the leader's elapsed time was then.
        self._origins: dict[datetime, float] = {}

    async def reconcile(self) -> None:
        state, clock = self._term.state, self._term.clock
        if is_recovering(cluster := state.cluster()) or is_shut_down(cluster):
            if cluster is not None and cluster.shutdown is not None and not cluster.shutdown.guests:
                await self._note_shutdown()
            return  # No VM can start, so no delay may pass.
        known, self._origins = self._origins, {}
        now, now_s = clock.now(), clock.boottime_s()

        def age(since: datetime) -> float:
            # The date is read once, so a jump changes no wait. One in the future is from a leader
            # whose clock differs, and must not prolong the wait.
            origin = known.get(since, now_s - abs((now - since).total_seconds()))
            return now_s - self._origins.setdefault(since, origin)

        tenants: dict[str, dict[str, Entry]] = defaultdict(dict)
        for entry in map(self._entry, state.vm_ids_in_start_order()):
            tenants[entry.vm.tenant][entry.vm.id] = entry
        if not tenants:
            return
        for tenant, entries in tenants.items():
            if any(entry.is_waiter for entry in entries.values()):
                entries |= {vm_id: self._entry(vm_id) for vm_id in state.delaying_vm_ids(tenant)}
        # 10,000 waiting VMs take 0.1 s.
        commands = await self._term.offload(lambda: _plan(tenants.values(), now, age))
        self._origins[now] = now_s
        await submit_together(self._term.applier, commands)

    async def _note_shutdown(self) -> None:
        vms = (self._term.state.vms[id_].record for id_ in self._term.state.vm_ids_in_start_order())
        notes = [
            SetStartOrder(vm_id=vm.id, before=order, order=order, wait=SHUTDOWN_BAN)
            for vm in vms
            if (order := vm.status.start_order) and order.stage is StartStage.QUEUED
            if start_wait(vm) != SHUTDOWN_BAN
        ]
        await submit_together(self._term.applier, notes)

    def _entry(self, vm_id: str) -> Entry:
        vm = self._term.state.vms[vm_id].record
        node = self._term.state.find(Node, vm.status.node or "")
        return Entry(vm, node, node is not None and self._term.sessions.trusts(node.id))


def _plan(tenants: Iterable[dict[str, Entry]], now: datetime, age: Age) -> list[SetStartOrder]:
    return [
        SetStartOrder(
            vm_id=change.vm.id,
            before=change.vm.status.start_order,
            order=change.order,
            wait=change.wait,
        )
        for entries in tenants
        for change in plan_order(list(entries.values()), now, age)
    ]
