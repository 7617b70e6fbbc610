"""Samples the CPU use of autoscaled groups, and sets their counts."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from datetime import datetime

from controlplane.commands.preconditions import Conditional
from controlplane.commands.restored import is_recovering
from controlplane.features.vm_groups.autoscaler import SAMPLE_PERIOD_S, Autoscaler
from controlplane.features.vm_groups.commands.groups import Autoscale
from controlplane.features.vm_groups.services.load import cpu_percents, ready_members
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.context import Context
from shared.derived.maintenance import is_shut_down
from shared.derived.uptime import started_at
from shared.derived.vm_properties import is_held_for_maintenance
from shared.errors import NotFound, StateConflict
from shared.model import Power, Vm
from shared.records.vm_groups import VmGroup

# Each asks the other replicas, and waits a second for one that hangs.
GROUPS_AT_ONCE = 50


class AutoscaleGroups:
    name = "autoscaling"
    period_s = SAMPLE_PERIOD_S

    def __init__(self, term: TermParts, context: Callable[[], Context]) -> None:
        self._term = term
        self._context = context
        self._autoscalers: dict[str, Autoscaler] = {}

    async def reconcile(self) -> None:
        state, known = self._term.state, self._autoscalers
        groups = [stored.record for stored in state.all_of(VmGroup) if stored.record.scaling]
        self._autoscalers = {group.id: known.get(group.id) or Autoscaler() for group in groups}
        if is_recovering(state.cluster()) or is_shut_down(state.cluster()):
            return
        for start in range(0, len(groups), GROUPS_AT_ONCE):
            decided = await asyncio.gather(*map(self._decide, groups[start:][:GROUPS_AT_ONCE]))
            for command in filter(None, decided):
                with contextlib.suppress(NotFound, StateConflict):  # it is being deleted
                    await self._term.applier.submit(Conditional(command=command))

    async def _decide(self, group: VmGroup) -> Autoscale | None:
        assert group.scaling is not None, "only these are sampled"
        context, autoscaler = self._context(), self._autoscalers[group.id]
        ready, now = ready_members(context, group), context.clock.now()
        warm = [vm for vm in ready if not _is_warming_up(vm, group, now)]
        percents = await cpu_percents(context, warm, now)
        now_s, warming = asyncio.get_running_loop().time(), len(ready) - len(warm)
        count = autoscaler.decide(now_s, percents, len(warm), group.count, group.scaling, warming)
        # A scale-in would delete failing members first, also when they must not be replaced. And
        # the load of a member that is down for maintenance may be missing.
        has_failures = any(
            (vm.member and vm.member.was_ready and vm.member.failure)
            or (is_held_for_maintenance(vm) and vm.spec.power is Power.RUNNING)
            for vm in context.state.members_of(group.id)
        )
        if count == group.count or (count < group.count and has_failures):
            return None
        return Autoscale(seen=group, count=count, cpu_percent=autoscaler.cpu_percent)


def _is_warming_up(vm: Vm, group: VmGroup, now: datetime) -> bool:
    """This reads the record's time: a new leader's own would hold up a scale-out for minutes."""
    uptime = now - (started_at(vm) or vm.created_at)
    return abs(uptime.total_seconds()) < group.times.warm_up_s
