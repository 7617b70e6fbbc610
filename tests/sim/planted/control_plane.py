"""Bugs planted in the leader, its applier and its loops."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.operations import put_vm
from controlplane.commands.preconditions import Conditional, RequestKey
from controlplane.commands.transaction import Author, PreparedTransaction, Transaction
from controlplane.commands.vm import migration_requests
from controlplane.commands.vm.attempts import PermitStart
from controlplane.commands.vm.reports import ObserveVm
from controlplane.reconcilers.node.node_heartbeats import MarkUnreachableNodes
from controlplane.services import batches, preconditions
from controlplane.services.context import Context
from controlplane.state.cluster_state import ClusterState
from controlplane.state.vm_index import VmIndex
from controlplane.store import applier
from controlplane.store.applier import Applier
from controlplane.store.etcd_members import Effect
from controlplane.store.etcd_pool import EtcdStore
from controlplane.store.etcd_rpc import Txn, TxnDone
from controlplane.store.informer import Informer
from controlplane.store.port import CommitGuard, Committed, NotCommitted, WatchBatch, Write
from shared.derived.vm_properties import attempt_generation
from shared.errors import OutcomeUnknown
from shared.model import AttemptState, NodeState, Vm
from shared.parts.audit import ChainEnd
from shared.parts.node_power import ended_boot
from shared.records.idempotency import IdempotencyRecord
from shared.runtime.ids import IdSource

# So many ids of a kind are given out before they begin anew.
IDS_IN_ALL = 12
# Revisions that a watch misses when it begins too late.
LEFT_OUT = 5


def failures_reported_as_success() -> AbstractContextManager[Any]:
    """A commit of unknown outcome is neither sent again nor read back."""
    commit = EtcdStore.commit

    async def hopeful(
        self: EtcdStore, guard: CommitGuard, writes: Sequence[Write]
    ) -> Committed | NotCommitted:
        try:
            return await commit(self, guard, writes)
        except OutcomeUnknown:
            return Committed(guard.marker_revision)

    return patch.object(EtcdStore, "commit", hopeful)


def commits_without_the_term() -> AbstractContextManager[Any]:
    """A commit does not check the owner of the leader key."""
    txn = EtcdStore._txn

    async def unfenced(self: EtcdStore, request: Txn, effect: Effect) -> TxnDone:
        fenced = len(request.compares) == 2
        return await txn(
            self, replace(request, compares=request.compares[1:]) if fenced else request, effect
        )

    return patch.object(EtcdStore, "_txn", unfenced)


def silence_is_proof() -> AbstractContextManager[Any]:
    """A node is recorded as off because it is silent."""
    reconcile = MarkUnreachableNodes.reconcile

    async def hasty(self: MarkUnreachableNodes) -> None:
        await reconcile(self)
        for node_id, stored in list(self._term.state.nodes.items()):
            if stored.record.state is NodeState.SILENT:
                await self._term.applier.submit(ConfirmOff(node_id=node_id, by=Author("leader")))

    return patch.object(MarkUnreachableNodes, "reconcile", hasty)


def old_proof_counts() -> AbstractContextManager[Any]:
    """A node that was off once is recorded as off again as soon as its next boot is silent."""
    reconcile, were_off = MarkUnreachableNodes.reconcile, dict[str, None]()

    async def credulous(self: MarkUnreachableNodes) -> None:
        await reconcile(self)
        for node_id, stored in list(self._term.state.nodes.items()):
            if ended_boot(stored.record.boot_id) is not None:
                were_off[node_id] = None
            elif node_id in were_off and stored.record.state is NodeState.SILENT:
                await self._term.applier.submit(ConfirmOff(node_id=node_id, by=Author("leader")))

    return patch.object(MarkUnreachableNodes, "reconcile", credulous)


class _MoveAway(Struct, frozen=True, kw_only=True):
    """Takes a VM from a node that is silent, as if that proved anything."""

    vm_id: str

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None or vm.status.attempt is None or vm.deleting:
            return
        over = replace(vm.status.attempt, state=AttemptState.ENDED)
        put_vm(transaction, replace(vm, status=replace(vm.status, node=None, attempt=over)))


def silence_is_death() -> AbstractContextManager[Any]:
    """VMs of a silent node are started elsewhere."""
    reconcile = MarkUnreachableNodes.reconcile

    async def impatient(self: MarkUnreachableNodes) -> None:
        await reconcile(self)
        for node_id, stored in list(self._term.state.nodes.items()):
            if stored.record.state.value == "silent":
                for vm_id in sorted(self._term.state.vm_ids_on(node_id)):
                    await self._term.applier.submit(_MoveAway(vm_id=vm_id))

    return patch.object(MarkUnreachableNodes, "reconcile", impatient)


def starts_without_room() -> AbstractContextManager[Any]:
    """A stopped VM is started without a check for room on its node."""
    decide = PermitStart.decide

    def careless(self: PermitStart, transaction: Transaction) -> int:
        return decide(replace(self, check=lambda *_: None), transaction)

    return patch.object(PermitStart, "decide", careless)


def refused_change_uses_a_number() -> AbstractContextManager[Any]:
    """Numbers are given out before the outcome is known: a group that fails leaves a gap."""
    sealed = Transaction.prepare
    # By the memory itself, not its address: a new process must begin without the old numbers.
    given_out: WeakKeyDictionary[ClusterState, int] = WeakKeyDictionary()

    def eager(self: Transaction, last_seq: int, audit: ChainEnd | None) -> PreparedTransaction:
        memory = self._state
        transaction = sealed(self, max(last_seq, given_out.get(memory, 0)), audit)
        if transaction.history:
            given_out[memory] = transaction.history[-1].seq
        return transaction

    return patch.object(Transaction, "prepare", eager)


@contextmanager
def leftovers_are_no_rivals() -> Iterator[None]:
    """A VM is restarted although its former node may still run it."""
    decide, index = PermitStart.decide, VmIndex._add_status

    def careless(self: PermitStart, transaction: Transaction) -> int:
        transaction.put(_without_leftovers(transaction.vm(self.vm_id)))
        return decide(self, transaction)

    def as_if_free(self: VmIndex, vm: Vm) -> None:
        index(self, vm)
        index(self, _without_leftovers(vm))

    with (
        patch.object(PermitStart, "decide", careless),
        patch.object(VmIndex, "_add_status", as_if_free),
    ):
        yield


def _without_leftovers(vm: Vm) -> Vm:
    return replace(vm, status=replace(vm.status, leftovers=()))


def reports_of_any_attempt_count() -> AbstractContextManager[Any]:
    """A node's report on an earlier attempt is taken for one on the present attempt."""
    decide = ObserveVm.decide

    def mixed_up(self: ObserveVm, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.report.vm_id)
        generation = 0 if vm is None else attempt_generation(vm)
        report = replace(self.report, generation=generation, permit_used=True)
        decide(replace(self, report=report) if generation else self, transaction)

    return patch.object(ObserveVm, "decide", mixed_up)


def commits_without_the_mark() -> AbstractContextManager[Any]:
    """A commit does not compare the commit marker: when repeated, it is applied twice."""
    txn = EtcdStore._txn

    async def unmarked(self: EtcdStore, request: Txn, effect: Effect) -> TxnDone:
        fenced = len(request.compares) == 2
        return await txn(
            self, replace(request, compares=request.compares[:1]) if fenced else request, effect
        )

    return patch.object(EtcdStore, "_txn", unmarked)


def acknowledged_before_it_is_stored() -> AbstractContextManager[Any]:
    """Clients get a result from memory before it is committed."""
    write = Applier._write

    async def hasty(
        self: Applier, sealed: PreparedTransaction, group: list[tuple[Any, Any]]
    ) -> None:
        self._apply(sealed, self._state.revision)
        applier._resolve(group)
        await write(self, sealed, group)

    return patch.object(Applier, "_write", hasty)


def ids_are_used_again() -> AbstractContextManager[Any]:
    """Ids of operations and of VMs come round."""
    new, given_out = IdSource.new, WeakKeyDictionary[IdSource, dict[str, int]]()

    def few(self: IdSource, kind: str) -> str:
        if kind not in ("op", "vm"):
            return new(self, kind)
        counts = given_out.setdefault(self, {})
        counts[kind] = counts.get(kind, 0) + 1
        return f"{kind}-{self._cell}{counts[kind] % IDS_IN_ALL:020d}"

    return patch.object(IdSource, "new", few)


def keys_are_not_kept() -> AbstractContextManager[Any]:
    """A request that is sent again under its key is done again."""
    decide = Conditional.decide

    def forgetful(self: Conditional[Any], transaction: Transaction) -> Any:
        decided = decide(self, transaction)
        if self.key is not None and not decided.replayed:
            transaction.delete(IdempotencyRecord, self.key.id)
        return decided

    return patch.object(Conditional, "decide", forgetful)


def repeated_batch_takes_two_snapshots() -> AbstractContextManager[Any]:
    """The keys of a batch's VMs differ between its repetitions."""
    key_of, calls = batches._key_of, count()

    def unstable(key: RequestKey, position: int) -> RequestKey:
        return key_of(replace(key, id=f"{key.id}/{next(calls)}"), position)

    return patch.object(batches, "_key_of", unstable)


def a_stop_is_not_audited() -> AbstractContextManager[Any]:
    """One kind of change leaves no audit record."""
    audit = Transaction.audit

    def partial(self: Transaction, action: str, *rest: Any, **more: Any) -> None:
        if action != "vm.stop":
            audit(self, action, *rest, **more)

    return patch.object(Transaction, "audit", partial)


@contextmanager
def lost_watches_are_forgotten() -> Iterator[None]:
    """After a watch was lost, the next leaves out some revisions, and no commits are counted."""
    follow = Informer._follow

    async def careless(self: Informer, next_revision: int) -> int:
        return await follow(self, next_revision + LEFT_OUT)

    def blind(self: Informer, batch: WatchBatch) -> bool:
        return False

    with (
        patch.object(Informer, "_follow", careless),
        patch.object(Informer, "_lacks_commits", blind),
    ):
        yield


def takeover_without_a_listing() -> AbstractContextManager[Any]:
    """A new leader takes its memory for the newest, as the watch has left it."""
    load = Informer.load

    async def trusting(self: Informer, revision_min: int) -> None:
        if not revision_min:
            await load(self, revision_min)

    return patch.object(Informer, "load", trusting)


def old_memory_says_what_is_there() -> AbstractContextManager[Any]:
    """A write is refused for what this replica's memory lacks, however old that is."""

    async def at_once(context: Context) -> None:
        return

    return patch.object(preconditions, "catch_up_with_leader", at_once)


def backups_are_no_claims() -> AbstractContextManager[Any]:
    """Migrations begin although a backup has the VM."""
    return patch.object(migration_requests, "backup_tie", lambda vm: "")
