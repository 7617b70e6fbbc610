"""Defines a saga's steps: what each one receives and returns.

A step is an action and its undo. This leader or the next may call either of them again at any
moment, so both read the current state and return either that they wait, or an effect to write. They
write only through the engine, and one step passes its results to another only through the records.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta
from typing import Protocol, TypeVar

from msgspec import Struct, field
from msgspec.structs import replace

from controlplane.commands.cluster.settings import migration_limits
from controlplane.commands.sagas import Effect
from controlplane.commands.transaction import Command, Transaction
from controlplane.commands.vm.migration_queue import CurrentQueue, MigrationQueue
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.crypto.encryption import Encryptor
from controlplane.fencing.ports import Fencing
from controlplane.ports.registry import Ports
from controlplane.ports.vaults import VaultCalls, no_vaults
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.snapshot import Snapshot
from controlplane.state.cluster_state import ClusterState
from shared.derived.busy_moments import CpuUse, NoCpuUse
from shared.errors import NodeUnreachable, NovacronError
from shared.journals.migration import CopyFigures
from shared.messages.protocol import MigrationProgress, MigrationReport
from shared.messages.queries import Query
from shared.model import Node, NodeState, Operation, Problem, Vm
from shared.parts.ovn import OvnState
from shared.records.history_entries import FinishedOperation
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload

Result = TypeVar("Result")


class Nodes(Protocol):
    """The part of the leader's agent sessions that sagas use."""

    def trusts(self, node_id: str) -> bool:
        """Return whether the node's agent is connected and has accepted this term."""
        ...

    def migration_report(self, vm_id: str, node_id: str) -> MigrationReport | None:
        """Return the node's last report on a VM's migration in its present session."""
        ...

    async def ask(self, node_id: str, query: Query) -> bytes:
        """Return an agent's answer. Raises NodeUnreachable, Overloaded, or the agent's problem."""
        ...


class Capacity(Protocol):
    """The scheduler's snapshot of the cluster, and its check inside a transaction."""

    def current(self) -> Snapshot: ...

    def planner(self) -> Planner:
        """Return a planner of the cluster, for the caller alone."""
        ...

    def check(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can take a VM that is placed there."""
        ...

    def check_move(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can take a VM that moves to it."""
        ...

    def check_cold(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can start a stopped VM from another node."""
        ...

    def check_standby(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can start a VM from the copies that it has."""
        ...


class OvnConnections(Protocol):
    """The leader's view of OVN."""

    @property
    def condition(self) -> OvnState: ...

    def why_not_awaited(self, vm: Vm, destination: Node) -> str:
        """Return why a migrating guest would arrive without its networks; empty if it would not."""
        ...


class SagaSubmit(Protocol):
    async def __call__(self, command: Command[Result]) -> Result: ...


class Screenshot(Protocol):
    """Returns a running VM's screen as a PNG. Raises NodeUnreachable, PayloadTooLarge."""

    async def __call__(self, vm: Vm) -> bytes: ...


async def no_screenshot(vm: Vm) -> bytes:
    """Take no screenshot, for a replica that reaches no screens. Raises NodeUnreachable."""
    raise NodeUnreachable(f"this replica cannot reach the screen of {vm.name!r}")


class Serial(Protocol):
    """Types on a running VM's serial console, and returns the first output that matches.

    Returns None if the guest prints no such output within seconds. Raises NodeUnreachable.
    """

    async def __call__(
        self, vm: Vm, typed: bytes, answer: re.Pattern[bytes]
    ) -> re.Match[bytes] | None: ...


async def no_serial(vm: Vm, typed: bytes, answer: re.Pattern[bytes]) -> re.Match[bytes] | None:
    """Type nothing, for a replica that reaches no consoles. Raises NodeUnreachable."""
    raise NodeUnreachable(f"this replica cannot reach the console of {vm.name!r}")


def _ignore(progress: MigrationProgress) -> None:
    """Report progress to nobody."""


class SagaDependencies(Struct, frozen=True):
    """Dependencies of all sagas of one term; ``since`` is the start of the term.

    ``file_limits`` are those of the replica's configuration file. ``screenshot`` takes screenshots.
    ``progress`` gets how far long work is, for clients, and ``copy_figures`` returns the latest
    of an operation. ``addresses`` returns the replicas' addresses for agents, by name.
    """

    state: ClusterState
    nodes: Nodes
    capacity: Capacity
    submit: SagaSubmit
    clock: Clock
    file_limits: MigrationLimits
    offload: Offload
    since: datetime
    fencing: Fencing
    ovn: OvnConnections | None = None
    screenshot: Screenshot = no_screenshot
    serial: Serial = no_serial
    vaults: VaultCalls = no_vaults
    progress: Callable[[MigrationProgress], None] = _ignore
    copy_figures: Callable[[str], CopyFigures | None] = lambda operation_id: None
    addresses: Callable[[], dict[str, str]] = dict
    cpu_use: CpuUse = NoCpuUse()
    encryptor: Encryptor | None = None
    ports: Ports = field(default_factory=Ports)
    current_queue: CurrentQueue = field(default_factory=CurrentQueue)
    # Dates that a wrong clock has put in the future, with the time when this term first saw them.
    future_dates: dict[datetime, datetime] = field(default_factory=dict)
    # By operation: the loop's time at which its present wait began (``has_waited``).
    waits_s: dict[str, float] = field(default_factory=dict)

    @property
    def limits(self) -> MigrationLimits:
        return migration_limits(self.state.cluster(), self.file_limits)

    @property
    def queue(self) -> MigrationQueue:
        return self.current_queue.of(self.state, self.limits)


class StepContext(Struct, frozen=True):
    """Input of one call of a step; ``operation`` is the record as it was when the call began."""

    parts: SagaDependencies
    operation: Operation

    @property
    def state(self) -> ClusterState:
        return self.parts.state

    @property
    def nodes(self) -> Nodes:
        return self.parts.nodes

    def is_off(self, node_id: str | None) -> bool:
        """Return whether a node is proven off: nothing runs there, and no report comes."""
        stored = self.state.nodes.get(node_id or "")
        return stored is not None and stored.record.is_off

    def report_progress(
        self, bytes_done: int, bytes_total: int, figures: CopyFigures | None = None
    ) -> None:
        """Tell clients how far the operation's work is; this is stored nowhere."""
        percent = 100 * bytes_done / bytes_total if bytes_total else 0.0
        self.parts.progress(
            MigrationProgress(
                operation=self.operation.id,
                percent=percent,
                bytes_done=bytes_done,
                bytes_total=bytes_total,
                figures=figures,
            )
        )

    def with_figures(self, effect: Effect) -> Effect:
        """Return an effect that also records the latest figures of the operation's direct copy."""
        copied = self.parts.copy_figures(self.operation.id) or self.operation.copied
        return lambda transaction, operation: replace(effect(transaction, operation), copied=copied)

    def rehearse(self, effect: Effect) -> None:
        """Raise what an effect would raise, without writing anything."""
        effect(Transaction(self.state, _NoIds(), self.parts.clock.now()), self.operation)

    def error_of(self, operation_id: str) -> Problem | None:
        """Return why another operation has failed, as long as the history in etcd has it."""
        for entry in self.state.history.values():
            if isinstance(entry, FinishedOperation) and entry.operation.id == operation_id:
                return entry.operation.error
        return None

    def is_over_limit(self, limit: timedelta) -> bool:
        """Return whether the current step, or its undo, has run for longer than ``limit``.

        Time without a leader does not count. After a clock correction, the time starts again.
        """
        now, first_seen = self.parts.clock.now(), self.parts.future_dates
        dates = [self.parts.since, *(step.at for step in self.operation.steps if step.at)]
        for date in dates:
            if date > now:
                first_seen.setdefault(date, now)
        return now - max(first_seen.get(date, date) for date in dates) > limit

    def has_waited(self, limit: timedelta) -> bool:
        """Return whether more than ``limit`` has passed since the first call after ``end_wait``.

        This is the limit for a wait within a step that may have worked for hours.
        """
        now_s = asyncio.get_running_loop().time()
        since_s = self.parts.waits_s.setdefault(self.operation.id, now_s)
        return now_s - since_s > limit.total_seconds()

    def end_wait(self) -> None:
        self.parts.waits_s.pop(self.operation.id, None)

    def unconnected(self) -> str:
        """Return the names of ready nodes whose agents have not connected to this leader yet.

        After a change of leader these are all nodes, for a second or two; a node that does not
        reconnect is soon marked unreachable. Until then no operation fails for lack of a node.
        """
        names = [
            stored.record.name
            for node_id, stored in self.state.nodes.items()
            if stored.record.state is NodeState.READY and not self.nodes.trusts(node_id)
        ]
        return ", ".join(sorted(names))


class _NoIds:
    """Returns ids for records that are never stored."""

    def new(self, kind: str) -> str:
        return f"{kind}-rehearsed"


class Waits(Struct, frozen=True):
    """The step has nothing to do until something changes; ``why`` goes into the log.

    ``has_paused``: the step has waited by itself, and is called again at once.
    """

    why: str
    has_paused: bool = False


class Writes(Struct, frozen=True):
    """The step goes on: the engine writes this effect, then calls the step again."""

    effect: Effect


class Done(Struct, frozen=True):
    """The step (or its undo) is complete; the engine writes this effect with it."""

    effect: Effect


class AlreadyComplete(Struct, frozen=True):
    """An undo found its step complete and irreversible, so the saga goes forward again."""

    effect: Effect


Outcome = Waits | Writes | Done | AlreadyComplete
Act = Callable[[StepContext], Awaitable[Outcome]]


class StepFailed(NovacronError):
    """A step cannot succeed; the engine undoes the saga, which ends with this problem."""

    code = "step_failed"

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem.detail)
        self.problem = problem


class Step(Struct, frozen=True, kw_only=True):
    """``why`` explains a missing undo. ``no_return``: once done, the saga only goes forward."""

    name: str
    action: Act
    undo: Act | None = None
    why: str = ""
    no_return: bool = False


class Saga(Struct, frozen=True, kw_only=True):
    """A workflow: its steps in order; ``kind`` is the kind of its operation.

    Some operations of that kind may take the steps of a ``variant``.
    """

    kind: str
    steps: tuple[Step, ...]
    variant: tuple[Callable[[Operation], bool], Saga] | None = None

    def with_variant(self, applies: Callable[[Operation], bool], other: Saga) -> Saga:
        return Saga(kind=self.kind, steps=self.steps, variant=(applies, other))

    def of(self, operation: Operation) -> Saga:
        """Return the workflow that an operation takes."""
        return self.variant[1] if self.variant and self.variant[0](operation) else self

    def step(self, name: str) -> Step:
        return next(step for step in self.steps if step.name == name)

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(step.name for step in self.steps)

    @property
    def no_return(self) -> frozenset[str]:
        return frozenset(step.name for step in self.steps if step.no_return)
