"""Commits commands to etcd. The leader's applier is the only writer of the cluster's records.

Commands queue here, and are decided one by one against the leader's in-memory state. The writes of
several commands form a *group*, which is one etcd transaction (group commit). The transaction
compares two keys:

- the leader key, so that a deposed leader cannot write;
- the *commit marker*, which every group overwrites with its own ID.

If etcd does not answer, the same group is sent again. The retry either commits the group, or finds
the group's ID in the marker, which proves that an earlier attempt committed it.

A command that no client has requested is *automatic*. During a hold, it is refused if it would stop
or delete something (``commands/guard/``).

Invariants: the in-memory state contains only committed changes. A caller gets its result or refusal
only after the group is committed, since either may depend on earlier commands in the group. A group
without writes is answered only while the lease is fresh; otherwise another replica might already
lead, and have newer data.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, TypeVar

from msgspec import Struct

from controlplane.commands.guard.exemptions import check_holds
from controlplane.commands.guard.holds import Hold, restore_hold, shutdown_hold
from controlplane.commands.transaction import Command, PreparedTransaction, Transaction
from controlplane.ports.tracing import Annotate
from controlplane.state.cluster_state import ClusterState
from controlplane.store import keys
from controlplane.store.port import (
    CommitGuard,
    Committed,
    Delete,
    KeyValue,
    NotCommitted,
    Put,
    Store,
    Write,
)
from shared.errors import (
    ChangeTooLarge,
    LeadershipLost,
    NovacronError,
    OutcomeUnknown,
    Overloaded,
    RecordUnreadable,
    StoreUnavailable,
)
from shared.model import Record, Term, Vm
from shared.records.coordination import Applied
from shared.records.history_entries import HistoryEntry
from shared.runtime.clock import Clock
from shared.runtime.codec import pack, unpack
from shared.runtime.ids import IdSource
from shared.runtime.tracing import log_fields

log = logging.getLogger(__name__)

Result = TypeVar("Result")

# etcd's default --max-txn-ops is 128. The commit marker and a ledger entry need one write each.
GROUP_WRITES_MAX = 126
# Half a second of backlog at 25 commands a group and 3 ms a commit. Further commands are refused.
WAITING_COMMANDS_MAX = 4096
# A leader that steps down waits this long for the commit in flight. A commit takes milliseconds,
# and the next leader is waiting.
FINISH_S = 0.5
# Resending a group is cheap and safe, so it is retried until the term ends.
RETRY_DELAY_S = 0.1


class TermOver(LeadershipLost):
    """The leader key or marker has changed. ``ambiguous``: the group may be committed anyway."""

    def __init__(self, message: str, *, ambiguous: bool) -> None:
        super().__init__(message)
        self.ambiguous = ambiguous


class _QueuedCommand(Struct, eq=False):
    """A queued command. Compared by identity, which keeps a search among thousands cheap."""

    command: Command[Any]
    result: asyncio.Future[Any]
    log_fields: Mapping[str, str]
    annotate: Annotate | None
    is_automatic: bool


class _Refused(Struct, frozen=True):
    """The outcome of a refused command, which changes nothing."""

    error: Exception


class Applier:
    """Commits the changes of one leader's term; each term has a new applier.

    ``until_writable`` is awaited before each commit, and blocks while the lease is stale.
    ``group_writes_max`` limits the writes in one transaction. ``annotator`` is called in the
    context of each command's caller: see ``Transaction.annotate``. ``clock_hold`` returns the hold
    on automation if a date cannot be trusted.
    """

    def __init__(
        self,
        store: Store,
        state: ClusterState,
        term: Term,
        marker: KeyValue | None,
        ids: IdSource,
        clock: Clock,
        until_writable: Callable[[], Awaitable[None]],
        group_writes_max: int = GROUP_WRITES_MAX,
        annotator: Callable[[], Annotate | None] = lambda: None,
        clock_hold: Callable[[datetime], Hold | None] = lambda now: None,
    ) -> None:
        self._clock_hold = clock_hold
        self._annotator = annotator
        self._store = store
        self._state = state
        self._term = term
        self._marker_revision = 0 if marker is None else marker.mod_revision
        self._applied = (
            Applied(group="", seq=0) if marker is None else unpack(marker.value, Applied)
        )
        self._ids = ids
        self._clock = clock
        self._waiting: deque[_QueuedCommand] = deque()
        self._wake = asyncio.Event()
        self._until_writable = until_writable
        self._group_writes_max = group_writes_max
        self._lost: LeadershipLost | None = None
        # Set after the commit of a command that asks for the end of the term.
        self.stepping_down = asyncio.Event()
        # Set by the leader once it knows the nodes' capacity; see ``Transaction.check_growth``.
        self.check_growth: Callable[[Transaction, Vm, Vm], None] | None = None
        # Whether etcd refused the last commit, for example because it is full.
        self.is_refused = False
        # The number of commands at the head of the queue to commit singly, since their group
        # failed.
        self._one_by_one = 0

    @property
    def term(self) -> Term:
        return self._term

    def holds(self, now: datetime) -> list[Hold]:
        """Return the holds on automation, for a commit with the date ``now``."""
        cluster = self._state.cluster()
        found = restore_hold(cluster), self._clock_hold(now), shutdown_hold(cluster)
        return [hold for hold in found if hold is not None]

    def trusts_clock(self, now: datetime) -> bool:
        """Return whether the date is credible, for loops that would start something by it."""
        return self._clock_hold(now) is None

    async def submit(
        self, command: Command[Result], limit_s: float | None = None, *, requested: bool = False
    ) -> Result:
        """Queue a command, and return its result once it is committed.

        ``requested``: a client has asked for it. Raises the command's own error, AutomationOnHold,
        Overloaded, LeadershipLost, StoreUnavailable (nothing was written) or OutcomeUnknown (the
        change may have been written). Exceeding ``limit_s`` raises one of the last two.
        """
        if self._lost is not None:
            raise self._lost
        if len(self._waiting) >= WAITING_COMMANDS_MAX:
            raise Overloaded(
                f"{WAITING_COMMANDS_MAX} changes are already waiting for etcd: try again later"
            )
        result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        waiting = _QueuedCommand(command, result, log_fields(), self._annotator(), not requested)
        self._waiting.append(waiting)
        self._wake.set()
        if limit_s is None:
            return await result
        try:
            async with asyncio.timeout(limit_s):
                return await result
        except TimeoutError:
            raise self._timed_out(waiting) from None

    def close(self, reason: LeadershipLost) -> None:
        """Refuse all queued and future commands; the term is over."""
        self._lost = reason
        for waiting in self._waiting:
            _refuse(waiting, reason)
        self._waiting.clear()

    async def run(self) -> None:
        """Commit groups until leadership is lost; raises LeadershipLost."""
        try:
            while True:
                await self._wake.wait()
                self._wake.clear()
                while self._waiting:
                    await self._commit_group()
        except LeadershipLost as lost:
            self.close(lost)
            raise

    def _timed_out(self, waiting: _QueuedCommand) -> NovacronError:
        """Remove the command if it is still queued, and return the error for its caller."""
        if waiting in self._waiting:
            self._waiting.remove(waiting)
            return StoreUnavailable(
                "etcd does not respond, and nothing was changed: try again later"
            )
        return OutcomeUnknown(
            "etcd does not respond, and the change may or may not have been written: read the "
            "object again"
        )

    async def _commit_group(self) -> None:
        """Decide as many queued commands as fit into one transaction, and commit them."""
        transaction = Transaction(self._state, self._ids, self._clock.now(), self._term)
        transaction.check_growth = self.check_growth
        writes_max, holds = self._group_writes_max, self.holds(transaction.now)
        group: list[tuple[_QueuedCommand, Any]] = []
        while self._waiting and not (group and self._one_by_one):
            savepoint = transaction.savepoint()
            waiting = self._waiting[0]
            transaction.annotate = waiting.annotate
            transaction.is_automatic, transaction.saga = waiting.is_automatic, None
            try:
                decided = waiting.command.decide(transaction)
                if holds and transaction.is_automatic:
                    check_holds(holds, waiting.command, transaction, savepoint)
                if transaction.size() > writes_max and not group:
                    raise ChangeTooLarge(
                        f"the change needs {transaction.size()} writes, but one transaction holds "
                        f"at most {writes_max}: split the request"
                    )
            except Exception as error:
                transaction.rollback(savepoint)
                decided = _Refused(_refusal(error, waiting))
            if transaction.size() > writes_max:
                transaction.rollback(savepoint)
                break
            self._waiting.popleft()
            group.append((waiting, decided))
        self._one_by_one = max(0, self._one_by_one - len(group))
        if group:
            prepared = transaction.prepare(self._applied.seq, self._applied.audit)
            await self._write(prepared, group)

    async def _write(
        self, prepared: PreparedTransaction, group: list[tuple[_QueuedCommand, Any]]
    ) -> None:
        if not prepared:
            await self._resolve_unwritten(group)
            return
        try:
            writes = _writes(prepared)
        except Exception as error:
            self._refuse_or_split(group, _refusal(error, group[0][0]))
            return
        committing = asyncio.create_task(self._commit(writes, prepared, group))
        try:
            await asyncio.wait({committing})
        finally:
            await _finish(committing)
            self._conclude(committing, prepared, group)

    def _conclude(
        self,
        committing: asyncio.Task[int],
        prepared: PreparedTransaction,
        group: list[tuple[_QueuedCommand, Any]],
    ) -> None:
        """Apply a committed group to the state, and resolve its callers. Raises TermOver."""
        try:
            revision = committing.result()
        except asyncio.CancelledError:
            _refuse_all(group, OutcomeUnknown("the replica stopped while writing the change"))
            raise
        except TermOver as over:
            unknown = OutcomeUnknown(
                f"{over}; the change may have been written before: read the object again"
            )
            _refuse_all(group, unknown if over.ambiguous else over)
            raise
        except ChangeTooLarge as error:
            self._refuse_or_split(group, error)
            return
        except NovacronError as error:
            self.is_refused = True
            _refuse_all(group, error)
            return
        self.is_refused = False
        self._apply(prepared, revision)
        _resolve(group)
        if prepared.gives_up_term:
            self.stepping_down.set()

    async def _resolve_unwritten(self, group: list[tuple[_QueuedCommand, Any]]) -> None:
        """Answer a group without writes, once the lease proves that this replica still leads."""
        try:
            await self._until_writable()
        except asyncio.CancelledError:
            _refuse_all(
                group,
                LeadershipLost(
                    "the leader changed, and nothing was written: send the request again"
                ),
            )
            raise
        _resolve(group)

    def _refuse_or_split(self, group: list[tuple[_QueuedCommand, Any]], error: Exception) -> None:
        """Refuse a lone unwritable command; requeue a group to retry its commands singly."""
        if len(group) == 1:
            _refuse_all(group, error)
            return
        self._waiting.extendleft(waiting for waiting, _ in reversed(group))
        self._one_by_one += len(group)

    async def _commit(
        self,
        changes: list[Write],
        prepared: PreparedTransaction,
        group: list[tuple[_QueuedCommand, Any]],
    ) -> int:
        """Return the revision at which the group was committed, by this attempt or an earlier one.

        Raises TermOver, StoreFull, StoreUnavailable, ChangeTooLarge (certainly not committed).
        """
        seq = prepared.history[-1].seq if prepared.history else self._applied.seq
        applied = Applied(group=self._ids.new("group"), seq=seq, audit=prepared.audit)
        writes = (*changes, Put(keys.COMMIT_MARKER, pack(applied)))
        fence = CommitGuard(self._term.revision, self._marker_revision)
        sent_before = False
        while True:
            await self._until_writable()
            try:
                outcome = await self._store.commit(fence, writes)
            except ChangeTooLarge:
                raise  # Earlier attempts had the same size, so none has committed.
            except NovacronError as error:
                # An earlier attempt may have committed, and this error does not tell: keep trying.
                if not sent_before and not isinstance(error, OutcomeUnknown):
                    raise
                sent_before = True
                log.warning(
                    "the outcome of a commit is unknown: sending it again (%s)",
                    error,
                    extra={"trace": _traces(group)},
                )
                await asyncio.sleep(RETRY_DELAY_S)
                continue
            if isinstance(outcome, Committed):
                self._marker_revision, self._applied = outcome.revision, applied
                return outcome.revision
            return self._read_back(outcome, applied, ambiguous=sent_before)

    def _read_back(self, outcome: NotCommitted, applied: Applied, *, ambiguous: bool) -> int:
        """Return the revision of the group's commit by an earlier attempt, or raise TermOver."""
        marker = outcome.mark
        if marker is not None and _group_of(marker) == applied.group:
            self._marker_revision, self._applied = marker.mod_revision, applied
            return marker.mod_revision
        raise TermOver(
            f"term {self._term} has ended: the leader key or the commit marker in etcd has changed",
            ambiguous=ambiguous,
        )

    def _apply(self, prepared: PreparedTransaction, revision: int) -> None:
        apply_writes(self._state, prepared.changes, prepared.history, prepared.trimmed, revision)


def apply_writes(
    state: ClusterState,
    changes: Sequence[tuple[type[Record], str, Record | None]],
    history: Sequence[HistoryEntry],
    trimmed: Sequence[int],
    revision: int,
) -> None:
    """Apply committed writes to a state."""
    for kind, record_id, record in changes:
        if record is None:
            state.remove(kind, record_id)
        else:
            state.put(record, revision)
    for entry in history:
        state.put_history(entry)
    for seq in trimmed:
        state.remove_history(seq)
    state.advanced(revision)


def _writes(prepared: PreparedTransaction) -> list[Write]:
    writes: list[Write] = []
    for kind, record_id, record in prepared.changes:
        key = keys.key_of(kind, record_id)
        writes.append(Delete(key) if record is None else Put(key, pack(record)))
    writes += [Put(keys.history_key(entry.seq), pack(entry)) for entry in prepared.history]
    writes += [Delete(keys.history_key(seq)) for seq in prepared.trimmed]
    return writes


def _group_of(marker: KeyValue) -> str:
    """Return the group ID in a commit marker; empty if the marker cannot be decoded."""
    try:
        return unpack(marker.value, Applied).group
    except RecordUnreadable:
        return ""


async def _finish(committing: asyncio.Task[int]) -> None:
    """Wait briefly for a commit to end, then cancel it."""
    if not committing.done():
        await asyncio.wait({committing}, timeout=FINISH_S)
        committing.cancel()
        await asyncio.wait({committing})


def _refusal(error: Exception, waiting: _QueuedCommand) -> Exception:
    """Return the error, and log it if it is a bug. One faulty command must not stop the others."""
    if not isinstance(error, NovacronError):
        extra = dict(waiting.log_fields)
        log.error("a command failed with an unexpected error", exc_info=error, extra=extra)
    return error


def _traces(group: list[tuple[_QueuedCommand, Any]]) -> tuple[str, ...]:
    """Return the distinct trace IDs of a group's commands."""
    traces = (waiting.log_fields.get("trace", "") for waiting, _ in group)
    return tuple(dict.fromkeys(trace for trace in traces if trace))


def _refuse(waiting: _QueuedCommand, error: Exception) -> None:
    if not waiting.result.done():
        waiting.result.set_exception(error)


def _refuse_all(group: list[tuple[_QueuedCommand, Any]], error: Exception) -> None:
    """Fail all commands of a group that was not written, or whose outcome is unknown.

    If the outcome is unknown, a command that was refused gets a retryable error instead. It has
    certainly changed nothing, but its refusal may depend on a change that was never written.
    """
    nothing_done = LeadershipLost(
        "the request was refused because of another change, which may not have been written: try "
        "again"
    )
    for waiting, decided in group:
        unknown = isinstance(error, OutcomeUnknown) and isinstance(decided, _Refused)
        _refuse(waiting, nothing_done if unknown else error)


def _resolve(group: list[tuple[_QueuedCommand, Any]]) -> None:
    for waiting, decided in group:
        if isinstance(decided, _Refused):
            _refuse(waiting, decided.error)
        elif not waiting.result.done():
            waiting.result.set_result(decided)
