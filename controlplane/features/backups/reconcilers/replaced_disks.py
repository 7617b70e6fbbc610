"""Deletes the disks that a restore has replaced, once a deleted VM's would be purged."""

from __future__ import annotations

import logging
from collections.abc import Set
from datetime import datetime, timedelta

from controlplane.commands.transaction import Author
from controlplane.features.backups.commands.restore_over import ForgetReplacedDisks
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import AutomationOnHold, NovacronError, StateConflict
from shared.model import AttemptState, Node, ObservedPower, Vm
from shared.parts.pools import DEFAULT_LIMITS
from shared.records.pools import Pool

log = logging.getLogger("controlplane.reconcilers.backup.replaced_disks")

# A guest that has not run this long on the restored disks may not boot from them.
RUN_MIN = timedelta(minutes=10)


class ForgetReplaced:
    name = "replaced disks"
    # A scan of 50,000 VMs takes some milliseconds.
    period_s = 30.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        now, cluster = self._term.clock.now(), self._term.state.cluster()
        if cluster is None:
            return
        retention = timedelta(seconds=cluster.deleted_vms.keep_s)
        due = [
            ForgetReplacedDisks(vm_id=vm.id, snapshot_id=snapshot, by=Author("leader"))
            for vm in (stored.record for stored in self._term.state.vms.values())
            if vm.disks.snapshots and any(each.replaced for each in vm.disks.snapshots)
            if (snapshot := unneeded(vm, now, retention, self._low_pools(vm)))
        ]
        for command in due:
            try:
                await self._term.applier.submit(command)
            except AutomationOnHold:
                continue
            except StateConflict as conflict:
                log.info(
                    "%s: deletion of its replaced disks is postponed: %s", command.vm_id, conflict
                )
            except NovacronError as error:
                if error.retryable:
                    raise
                log.warning(
                    "%s: deletion of its replaced disks is postponed: %s", command.vm_id, error
                )

    def _low_pools(self, vm: Vm) -> set[str]:
        """Return the pools of a VM's node that are low on space even without deleted VMs."""
        state, low = self._term.state, set[str]()
        node = state.find(Node, vm.status.node or "")
        if node is None or node.inventory is None or node.unreachable_since is not None:
            return low
        for facts in node.inventory.pools:
            # A pool with a fault reports no free space.
            if facts.unavailable or facts.name in node.inventory.pool_faults:
                continue
            pool = state.named(Pool, facts.name)
            limits = DEFAULT_LIMITS if pool is None else pool.limits
            if facts.free_gib + facts.reclaimable_gib < limits.purge_below_gib(facts.capacity_gib):
                low.add(facts.name)
        return low


def unneeded(vm: Vm, now: datetime, retention: timedelta, low_pools: Set[str] = frozenset()) -> str:
    """Return the snapshot of replaced disks that a VM no longer needs; empty if there is none.

    The retention is only for the first and the last one of a disk, so that repeated restores do not
    fill its pool, and not for those in ``low_pools``.
    """
    attempt = vm.status.attempt
    if attempt is None or attempt.state is not AttemptState.RUNNING:
        return ""
    if vm.status.power_seen is not ObservedPower.RUNNING or now - attempt.permitted_at < RUN_MIN:
        return ""
    replaced = [snapshot for snapshot in vm.disks.snapshots if snapshot.replaced]
    disks = [{files.disk for files in snapshot.files} for snapshot in replaced]
    in_low_pools = {disk.name for disk in vm.spec.disks if disk.pool in low_pools}
    for index, (snapshot, own) in enumerate(zip(replaced, disks, strict=True)):
        earlier, later = set[str]().union(*disks[:index]), set[str]().union(*disks[index + 1 :])
        goes_early = own & in_low_pools or (own and own <= earlier & later)
        is_due = goes_early or snapshot.created_at <= now - retention
        if is_due and snapshot.created_at <= attempt.permitted_at:
            return snapshot.id
    return ""
