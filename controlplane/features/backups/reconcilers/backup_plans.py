"""Begins the backups and checks that plans ask for, as soon as they are due and there is a slot.

Nothing is queued: a job that cannot begin now is reconsidered in the next pass, until the plan's
window ends. So the VMs without a backup for longest come first, however long each one takes.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from msgspec import Struct

from controlplane.commands.node.drains import DRAIN
from controlplane.commands.restored import is_recovering
from controlplane.commands.transaction import Author
from controlplane.commands.vm.backup_claims import backup_blocker, reason_to_wait
from controlplane.features.backups.commands.backups import RequestBackup
from controlplane.features.backups.commands.verification import RequestVerify
from controlplane.features.backups.sagas.backup import BACKING_UP
from controlplane.features.backups.sagas.verify import VERIFYING
from controlplane.reconcilers.term_parts import TermParts
from controlplane.sessions.agent_sessions import AgentSessions
from controlplane.state.cluster_state import ClusterState
from shared.derived.backup_coverage import covers, is_bad, is_postdated, is_suspect, newest_good
from shared.derived.backup_schedule import begins_after, last_due, window
from shared.derived.maintenance import is_awaited, is_shut_down
from shared.errors import LeadershipLost, NovacronError
from shared.journals.backups import BackupJournal, VerifyJournal
from shared.model import Operation, Vm
from shared.parts.cluster.settings import BackupSlots
from shared.records.backups import Backup, BackupPlan, BackupSeries, BackupTarget, Vault, series_id
from shared.runtime.ids import created_at_of
from shared.runtime.retry import backoff_delay

log = logging.getLogger("controlplane.reconcilers.backup.backup_plans")

BY = Author("leader")
# VMs checked without yielding to the event loop: a few milliseconds.
VMS_AT_ONCE = 2000
SERIES_AT_ONCE = 200
# After a failure, which doubles with each further one.
RETRY_FIRST = timedelta(minutes=10)
RETRY_CAP = timedelta(hours=2)
# A check that could not be made is asked for again after this.
CHECK_AGAIN = timedelta(hours=6)
_NEVER = datetime.min.replace(tzinfo=UTC)


class _Due(Struct, frozen=True):
    """A backup that could begin; ``last`` is when the newest good one was made."""

    last: datetime
    vm: Vm
    target: BackupTarget
    plan: BackupPlan


class BackUpByPlans:
    name = "backup plans"
    period_s = 15.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        if is_recovering(cluster := self._term.state.cluster()) or is_shut_down(cluster):
            return
        now, due = self._term.clock.now(), list[_Due]()
        for stored in list(self._term.state.all_of(BackupPlan)):
            plan = stored.record
            at = last_due(plan.schedule, now)
            if not plan.paused and at is not None and now - at < window(plan.schedule):
                due += await self._due(plan, at, now)
        busy = _Busy(self._term.state)
        for each in sorted(due, key=lambda found: (found.last, found.vm.id)):
            if busy.takes(each.vm, each.target, self._term.sessions):
                await self._request(each)

    async def _due(self, plan: BackupPlan, at: datetime, now: datetime) -> list[_Due]:
        """Return the backups of a plan that have to begin by now, since its time ``at``."""
        vms = []
        for position, stored in enumerate(list(self._term.state.vms.values()), start=1):
            if covers(plan, stored.record) and not backup_blocker(stored.record):
                vms.append(stored.record)
            if position % VMS_AT_ONCE == 0:
                await asyncio.sleep(0)
        targets = [
            target
            for each in plan.targets
            if (target := self._term.state.find(BackupTarget, each)) is not None
            and not target.problem
        ]
        return [
            _Due(last, vm, target, plan)
            for vm in vms
            if at + begins_after(plan.schedule, vm.id, len(vms)) <= now
            for target in targets
            if (last := self._lacks(plan, vm, target, at, now)) is not None
        ]

    def _lacks(
        self, plan: BackupPlan, vm: Vm, target: BackupTarget, at: datetime, now: datetime
    ) -> datetime | None:
        """Return when the newest good backup was made, if the plan wants another one now."""
        series = self._term.state.find(BackupSeries, series_id(vm.id, target.id))
        if series is None:
            return _NEVER
        # By the clock of the control plane, which is in the ids: a vault's may be wrong.
        times = (created_at_of(backup.id) for backup in series.backups if backup.plan == plan.id)
        if any(time >= at and not is_postdated(time, now) for time in times):
            return None
        failure = series.failure
        if (
            failure
            and now < failure.at + _pause(failure.count)
            and not is_postdated(failure.at, now)
        ):
            return None
        newest = newest_good(series)
        return _NEVER if newest is None else newest.at

    async def _request(self, due: _Due) -> None:
        request = RequestBackup(
            vm_id=due.vm.id,
            target_id=due.target.id,
            plan=due.plan.id,
            steps=BACKING_UP.names,
            no_return=BACKING_UP.no_return,
            by=BY,
        )
        try:
            await self._term.applier.submit(request)
        except LeadershipLost:
            raise
        except NovacronError as error:
            log.warning("plan %s: %s", due.plan.name, error, extra={"vm": due.vm.id})


class VerifyByPlans:
    """Has the newest backup of each VM checked as often as its plan says, one for each vault.

    Bad ones are checked again at the same intervals once there is a newer backup, which may have
    repaired them; those that an earlier release took for bad as soon as possible, without any plan.
    A target that cannot be used is left alone.
    """

    name = "checks of backups"
    period_s = 60.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._asked: dict[str, datetime] = {}

    async def reconcile(self) -> None:
        now = self._term.clock.now()
        self._asked = {name: at for name, at in self._asked.items() if now - at < CHECK_AGAIN}
        plans = [stored.record for stored in self._term.state.all_of(BackupPlan)]
        plans = [plan for plan in plans if plan.verify_days and not plan.paused]
        if is_recovering(self._term.state.cluster()):
            return
        busy = {
            self._vault(saga.saga.target)
            for saga in _sagas(self._term.state)
            if isinstance(saga.saga, VerifyJournal)
        }
        for position, stored in enumerate(list(self._term.state.all_of(BackupSeries)), start=1):
            series = stored.record
            vault = self._vault(series.target)
            if vault not in busy and self._can_read(series.target):
                plan = self._plan(plans, series)
                backup = self._due(plan, series, now)
                if backup is not None:
                    busy.add(vault)
                    await self._request(series, backup, now, boots=plan is not None and plan.boot)
            if position % SERIES_AT_ONCE == 0:
                await asyncio.sleep(0)

    def _plan(self, plans: list[BackupPlan], series: BackupSeries) -> BackupPlan | None:
        """Return the plan that asks for the most frequent checks of a VM's backups."""
        vm = self._term.state.find(Vm, series.vm)
        ours = [
            plan
            for plan in plans
            if vm is not None and series.target in plan.targets and covers(plan, vm)
        ]
        return min(ours, key=lambda plan: (plan.verify_days, not plan.boot), default=None)

    def _can_read(self, target_id: str) -> bool:
        target = self._term.state.find(BackupTarget, target_id)
        vault = None if target is None else self._term.state.find(Vault, target.vault)
        return not (target is None or target.problem or vault is None or vault.problem)

    def _due(self, plan: BackupPlan | None, series: BackupSeries, now: datetime) -> Backup | None:
        """Return the backup of a VM that has to be checked next; None if none has to."""
        backups = [backup for backup in reversed(series.backups) if backup.id not in self._asked]
        suspect = next((backup for backup in backups if is_suspect(backup)), None)
        if suspect is not None or plan is None:
            return suspect
        period = timedelta(days=plan.verify_days)
        good = [backup for backup in series.backups if not is_bad(backup)]
        newest = good[-1] if good else None  # one that lacks disks is checked, too
        if newest in backups and newest.verification is None:
            checks = [each.verification.at for each in good if each.verification is not None]
            if not checks or now - max(checks) >= period:
                return newest
        return next(
            (backup for backup in backups if _may_be_repaired(backup, series, now - period)), None
        )

    async def _request(
        self, series: BackupSeries, backup: Backup, now: datetime, *, boots: bool
    ) -> None:
        self._asked[backup.id] = now
        request = RequestVerify(
            series_id=series.id,
            backup=backup.id,
            boots=boots,
            steps=VERIFYING.names,
            no_return=VERIFYING.no_return,
            by=BY,
        )
        await self._term.applier.submit(request)

    def _vault(self, target_id: str) -> str:
        target = self._term.state.find(BackupTarget, target_id)
        return "" if target is None else target.vault


class _Busy:
    """Counts the backups that nodes and vaults have, with those that a pass adds."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        cluster = state.cluster()
        self._slots = BackupSlots() if cluster is None else cluster.backups
        self._nodes: Counter[str] = Counter()
        self._vaults: Counter[str] = Counter()
        self._vms: set[str] = set()
        self._drained = {id_ for id_, stored in state.nodes.items() if is_awaited(stored.record)}
        for operation in _sagas(state):
            if operation.kind == DRAIN:
                self._drained.add(operation.target)
            elif isinstance(operation.saga, BackupJournal):
                vm = state.find(Vm, operation.target)
                target = state.find(BackupTarget, operation.saga.target)
                self._add("" if vm is None else vm.status.node or "", target, operation.target)

    def takes(self, vm: Vm, target: BackupTarget, sessions: AgentSessions) -> bool:
        """Return whether a VM's backup can begin now, and count it then."""
        node, vault = vm.status.node, self._state.find(Vault, target.vault)
        if node is None or vault is None or vault.problem or reason_to_wait(vm):
            return False
        # A drain waits for each backup, and must not wait for new ones.
        if vm.id in self._vms or node in self._drained or not sessions.trusts(node):
            return False
        if self._nodes[node] >= self._slots.from_node:
            return False
        if self._vaults[vault.id] >= self._slots.into_vault:
            return False
        self._add(node, target, vm.id)
        return True

    def _add(self, node: str, target: BackupTarget | None, vm_id: str) -> None:
        self._nodes[node] += 1
        self._vaults["" if target is None else target.vault] += 1
        self._vms.add(vm_id)


def _may_be_repaired(backup: Backup, series: BackupSeries, before: datetime) -> bool:
    """Return whether a bad backup was last checked before a time, and before the newest one."""
    checked = backup.verification
    if checked is None or not is_bad(backup) or checked.at > before:
        return False
    return created_at_of(series.backups[-1].id) > checked.at


def _sagas(state: ClusterState) -> Iterable[Operation]:
    return (state.operations[each].record for each in state.saga_ids())


def _pause(failures: int) -> timedelta:
    return backoff_delay(failures, RETRY_FIRST, RETRY_CAP)
