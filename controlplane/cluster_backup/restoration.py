"""Converts a backup's keys into records for a restored cluster, in which no VM counts as running.

Pure. All numbers start again above any value that was in use: the epoch, and derived from it the
next generation of every VM, the next request of every guest, and the next ``seq`` of history. So
numbers given out after the backup, which it does not contain, are never used twice. The restore's
audit record begins a new chain, and names the last link of the one in the backup.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from controlplane.cluster_backup.format import Header
from controlplane.commands.audit_chain import AUDIT_LEVEL, end_at, first_after_restore
from controlplane.commands.cluster.restored_vm import restored_deleted, restored_vm
from controlplane.commands.node.maintenance import restored_mark, restored_run
from controlplane.commands.rebalance_journal import all_closed
from controlplane.commands.sagas import is_past_return
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.store import keys
from controlplane.store.port import Put
from shared.derived.problems import problem
from shared.derived.states import OPERATION_TRANSITIONS, OperationEvent, advance
from shared.errors import RecordUnreadable
from shared.journals.backups import RestoreJournal
from shared.journals.rebalancing import REBALANCE
from shared.model import Node, NodeState, Operation, Problem, Record, Vm
from shared.parts.audit import FieldChange
from shared.parts.node_power import ended_boot
from shared.parts.restores import ENTRIES_PER_S, NUMBERS_PER_S, NodeRecovery, Restored
from shared.records.admission import Admission, JoinToken
from shared.records.backups import BackupSeries
from shared.records.clouds import Cloud
from shared.records.cluster import Cluster
from shared.records.coordination import Applied
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.history_entries import AuditRecord, Event, FinishedOperation, HistoryEntry
from shared.records.identity import LoginLink, Session
from shared.records.imports import Import, is_import_id
from shared.records.maintenance import MaintenanceRun
from shared.records.peering.recovery import RecoveryMember
from shared.records.volumes import Volume
from shared.runtime.codec import pack, unpack

# A release that only knows lower levels would ignore the recovery, and start VMs too early.
RESTORED_LEVEL_MIN = 2
# Each takes 30 bytes of the cluster's record; restores are rare.
EARLIER_GAPS_MAX = 32

BY = "novacron cluster restore"
ACTION = "cluster.restore"
# The field in the audit record of a restore that has undone the revocations after a ``seq``.
UNDONE_AFTER = "revocations_undone_after"


class Ids(Protocol):
    def new(self, kind: str) -> str: ...


class Restoration(Struct, frozen=True, kw_only=True):
    """The data to write: ``puts``, and last the cluster's own record, with the commit marker.

    ``left_out`` are keys of records that do not decode, and could not be marked as unproven.
    """

    cluster: Cluster
    mark: Applied
    puts: tuple[Put, ...]
    vms: int
    nodes: tuple[str, ...]
    ended: int
    left_out: tuple[str, ...]


def new_epoch(before: Iterable[int], now: datetime) -> int:
    """Return an epoch above all known ones, and above that of any earlier restore."""
    return max(int(now.timestamp()), *(epoch + 1 for epoch in before))


def make_restoration(
    header: Header,
    items: Sequence[tuple[str, bytes]],
    epoch: int,
    now: datetime,
    ids: Ids,
    also_awaited: Sequence[str] = (),
    *,
    undo_revocations: bool = False,
) -> Restoration:
    """Return the data to write for a backup's keys, in a new epoch.

    ``also_awaited`` are names of nodes that joined after the backup. Raises RecordUnreadable for a
    backup without a cluster.
    """
    builder = _RestorationBuilder(header, epoch, now, ids)
    for key, value in items:
        builder.take(key, value)
    return builder.finished(also_awaited, undo_revocations)


class _RestorationBuilder:
    def __init__(self, header: Header, epoch: int, now: datetime, ids: Ids) -> None:
        self._header = header
        self._epoch = epoch
        self._floor = epoch * NUMBERS_PER_S
        self._now = now
        self._ids = ids
        self._puts: list[Put] = []
        self._left_out: list[str] = []
        self._cluster: Cluster | None = None
        self._before = Applied(group="", seq=0)
        self._ended: list[Operation] = []
        # Restores whose guests run, and still read from a vault.
        self._following: set[str] = set()
        self._nodes: list[str] = []
        self._vms = 0
        self._last_key = 0

    def take(self, key: str, value: bytes) -> None:
        try:
            self._take(key, value)
        except RecordUnreadable:
            self._left_out.append(key)

    def _take(self, key: str, value: bytes) -> None:
        if key == keys.LEADER or key.startswith(keys.REPLICAS):
            return
        if key == keys.COMMIT_MARKER:
            self._before = unpack(value, Applied)
        elif keys.holds_record(key):
            self._record(key, unpack(value, keys.record_kind(key)), value)
        else:
            self._puts.append(Put(key, value))

    def _record(self, key: str, record: Record, value: bytes) -> None:
        if isinstance(record, Cluster):
            self._cluster = record
        elif isinstance(record, Vm):
            self._vms += 1
            # etcd's keys of operations come before those of VMs.
            vm = restored_vm(record, self._floor, self._now, self._following)
            self._puts.append(Put(key, pack(vm)))
        elif isinstance(record, Deleted):
            self._puts.append(Put(key, pack(restored_deleted(record, self._floor, self._now))))
        elif isinstance(record, Volume):
            change = max(record.change, self._floor)
            self._puts.append(Put(key, pack(replace(record, change=change))))
        elif isinstance(record, Node):
            self._nodes.append(record.name)
            self._puts.append(Put(key, pack(self._node(record))))
        elif isinstance(record, Operation):
            self._take_operation(key, record)
        elif isinstance(record, Admission) and record.revoked_at is None:
            # Nodes have renewed their certificates since, so only the enrolment still counts. The
            # next renewal records the serial numbers again.
            if record.enrolment:
                kept = replace(
                    record, approved=True, key_sha256="", serials=(), expires_at=None, token=""
                )
                self._puts.append(Put(key, pack(kept)))
        elif isinstance(record, TenantKey):
            self._last_key = max(self._last_key, record.last_number)
            self._puts.append(Put(key, value))
        elif isinstance(record, Cloud):
            # The original cluster may still be running, as in a drill, and has the same instances.
            self._puts.append(Put(key, pack(replace(record, read_only=True))))
        elif isinstance(record, RecoveryMember):
            self._puts.append(Put(key, pack(record.lasting)))
        elif isinstance(record, MaintenanceRun):
            self._puts.append(Put(key, pack(restored_run(record))))
        elif isinstance(record, Import):
            # Its old guest may have run since.
            self._puts.append(Put(key, pack(replace(record, rest="", confirmed_at=None))))
        elif isinstance(record, BackupSeries) and not is_import_id(record.vm):
            # The disks may have gone back to earlier data since, and the next backup reads them
            # whole.
            self._puts.append(Put(key, pack(replace(record, base=""))))
        elif isinstance(record, JoinToken | LoginLink | Session):
            # A token may have been used since, and would admit a second node; so may a link. A
            # session may have ended since, and its refresh tokens may have been replaced.
            return
        else:
            self._puts.append(Put(key, value))

    def _take_operation(self, key: str, operation: Operation) -> None:
        """End an operation, unless a guest that runs from its backup would lose its vault."""
        journal = operation.saga
        follows = isinstance(journal, RestoreJournal) and journal.follows
        if follows and operation.parent is None and is_past_return(operation):
            self._following.add(operation.id)
            assert isinstance(journal, RestoreJournal), "it follows"
            journal = replace(journal, copied=self._floor)
            self._puts.append(Put(key, pack(replace(operation, saga=journal))))
        else:
            self._ended.append(self._operation(operation))

    def _node(self, node: Node) -> Node:
        """Keep a node's settings but clear its off state: it may have booted since the backup."""
        ended = ended_boot(node.boot_id)
        return replace(
            node,
            boot_id=node.boot_id if ended is None else ended,
            off=None,
            updated_at=self._now,
            state=NodeState.SILENT,
            state_since=self._now,
            recovery=NodeRecovery(),
            maintenance=restored_mark(node),
            helpers=0,  # Their operations end here.
        )

    def _operation(self, operation: Operation) -> Operation:
        if operation.kind == REBALANCE:
            operation = all_closed(
                operation, "the cluster was restored: check where the VM is running"
            )
        state = advance(OPERATION_TRANSITIONS, operation.state, OperationEvent.FAILED)
        return replace(operation, state=state, error=self._restored(), updated_at=self._now)

    def _restored(self) -> Problem:
        return problem(
            "restored",
            "the operation was in progress when the restored cluster backup "
            f"({self._header.made_at:%Y-%m-%d %H:%M:%S}) was taken: check its target, and repeat "
            "the request if needed",
        )

    def finished(self, also_awaited: Sequence[str], undo_revocations: bool) -> Restoration:
        if self._cluster is None:
            raise RecordUnreadable("the backup does not contain a cluster")
        new = [name for name in dict.fromkeys(also_awaited) if name not in self._nodes]
        for name in new:
            node = self._unknown_node(name)
            self._puts.append(Put(keys.record_key(node), pack(node)))
        before, as_of = self._cluster.restored, (self._header.epoch, self._header.revision)
        cluster = replace(
            self._cluster,
            epoch=self._epoch,
            # Not this release's level: some agents may not have been upgraded yet.
            schema_level=max(self._cluster.schema_level, RESTORED_LEVEL_MIN),
            restored=Restored(
                backup_at=self._header.made_at,
                at=self._now,
                awaits_review=True,
                earlier=() if before is None else before.gaps[-EARLIER_GAPS_MAX:],
                as_of=as_of if self._cluster.schema_level >= REVIEW_LEVEL else None,
            ),
            backed_up_keys=self._last_key,
            clock_doubt=None,
            shutdown=None,
        )
        audit, *others = self._history(cluster)
        assert isinstance(audit, AuditRecord), "the restore itself comes first"
        if undo_revocations:
            undone = FieldChange(object=cluster.id, field=UNDONE_AFTER, after=self._before.seq)
            audit = replace(audit, changes=(undone,))
        chained = cluster.schema_level >= AUDIT_LEVEL
        if chained:
            audit = first_after_restore(audit, self._before.audit)
        history = [audit, *others]
        self._puts += [Put(keys.history_key(entry.seq), pack(entry)) for entry in history]
        marker = Applied(
            group=self._ids.new("group"),
            seq=history[-1].seq,
            audit=end_at(audit) if chained else None,
        )
        return Restoration(
            cluster=cluster,
            mark=marker,
            puts=tuple(self._puts),
            vms=self._vms,
            nodes=(*self._nodes, *new),
            ended=len(self._ended),
            left_out=tuple(self._left_out),
        )

    def _history(self, cluster: Cluster) -> list[HistoryEntry]:
        """Return the restore's entries of history, after a gap above all numbers in use."""
        seq = max(self._before.seq, self._epoch * ENTRIES_PER_S)
        audit = AuditRecord(
            seq=seq + 1,
            id=self._ids.new("audit"),
            action=ACTION,
            object=cluster.id,
            at=self._now,
            by=BY,
        )
        event = Event(
            seq=seq + 2,
            id=self._ids.new("event"),
            kind="cluster.restored",
            object=cluster.id,
            at=self._now,
            by=BY,
            data={
                "backup_at": self._header.made_at.isoformat(),
                "backup_revision": f"{self._header.epoch}.{self._header.revision}",
                "epoch": self._epoch,
                "vms": self._vms,
                "operations_ended": len(self._ended),
            },
        )
        ended = [
            FinishedOperation(seq=seq + position, operation=operation)
            for position, operation in enumerate(self._ended, start=3)
        ]
        return [audit, event, *ended]

    def _unknown_node(self, name: str) -> Node:
        """Return a node of which only the name is known: it joined after the backup."""
        return Node(
            id=self._ids.new("node"),
            name=name,
            created_at=self._now,
            updated_at=self._now,
            state_since=self._now,
        )
