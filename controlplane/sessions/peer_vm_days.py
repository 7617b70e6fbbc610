"""Gathers the last 30 days of VMs' figures from all replicas, for recommendations."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from controlplane.sessions.leader_link import PeerCall
from controlplane.sessions.peer_messages import OBJECTS_MAX, ReadVmDays, VmDaysRead
from controlplane.telemetry.cpu_week import CpuWeek
from controlplane.telemetry.metrics_history import MetricsHistory
from shared.errors import NovacronError
from shared.messages.vm_day_rows import GatheredRows
from shared.records.coordination import Replica

# An answer comes from memory, and has at most 1.8 MB.
ANSWER_LIMIT_S = 3.0


def answer_vm_days(history: MetricsHistory, request: ReadVmDays) -> VmDaysRead:
    """Return this replica's rows. Raises Unavailable while it reads them after its start."""
    return VmDaysRead(rows=history.day_rows(request.vms[:OBJECTS_MAX]))


class ClusterVmDays:
    """Implements ``GatherRows`` on any replica."""

    def __init__(
        self,
        me: str,
        history: MetricsHistory,
        week: CpuWeek,
        replicas: Callable[[], Sequence[Replica]],
        call: PeerCall,
    ) -> None:
        self._me = me
        self._history = history
        self._week = week
        self._replicas = replicas
        self._call = call

    async def __call__(self, vm_ids: Sequence[str]) -> GatheredRows:
        addresses = {replica.name: replica.agent_address for replica in self._replicas()}
        answering = {self._me, *addresses}
        # A replica that is away is not registered, but the last week's totals name it.
        totals = await self._week.files.totals(self._week.present_quarter())
        expected = answering.union(*(total.replicas for total in totals))
        rows: dict[str, list[bytes]] = {}
        for start in range(0, len(vm_ids), OBJECTS_MAX):
            request = ReadVmDays(vms=tuple(vm_ids[start : start + OBJECTS_MAX]))
            names = sorted(answering)
            asked = (self._ask(name, addresses.get(name, ""), request) for name in names)
            for name, answer in zip(names, await asyncio.gather(*asked), strict=True):
                if answer is None:
                    answering.discard(name)
                    continue
                for vm_id, part in answer.rows.items():
                    rows.setdefault(vm_id, []).append(part)
        return GatheredRows(rows=rows, unanswered=tuple(sorted(expected - answering)))

    async def _ask(self, name: str, address: str, request: ReadVmDays) -> VmDaysRead | None:
        try:
            if name == self._me:
                return answer_vm_days(self._history, request)
            answer = await self._call(address, request, ANSWER_LIMIT_S)
        except (NovacronError, TimeoutError):
            return None
        return answer if isinstance(answer, VmDaysRead) else None
