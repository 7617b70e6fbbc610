"""Shares the fixtures of ``tests/unit/core/reconcilers/test_reconcilers.py``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

from controlplane.commands.transaction import Command
from controlplane.reconcilers.cluster.deadlines import ExpireOperations
from controlplane.reconcilers.node.node_heartbeats import MarkUnreachableNodes
from controlplane.reconcilers.node.node_reboots import EndLostAttempts
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.placement.placement import PlaceVms
from controlplane.reconcilers.placement.starts import PermitStarts
from controlplane.reconcilers.placement.unpinned_vms import SeekOtherNodes
from controlplane.scheduler.request import SchedulerSettings
from controlplane.sessions.agent_sessions import AgentSessionSettings
from controlplane.telemetry.exporter import unscraped_metrics
from controlplane.telemetry.windows import Windows
from shared.derived.states import vm_phase
from shared.model import VmPhase
from shared.runtime.executor import inline
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import CoreWorld

R = TypeVar("R")
SETTINGS = SchedulerSettings()
SILENCE = AgentSessionSettings(silence_limit_s=10)


class Sessions:
    """The part of the hub that reconcilers use."""

    def __init__(self) -> None:
        self.silent: dict[str, float] = {}
        self._observers: list[Callable[[str], None]] = []

    def trusts(self, node_id: str) -> bool:
        return node_id in self.silent

    def greeted(self, node_id: str) -> bool:
        return node_id in self.silent

    def idle_for_s(self, node_id: str) -> float | None:
        return self.silent.get(node_id)

    def on_trust_change(self, observer: Callable[[str], None]) -> None:
        self._observers.append(observer)

    def connect(self, node_id: str) -> None:
        self.silent[node_id] = 0.0
        self._tell(node_id)

    def disconnect(self, node_id: str) -> None:
        del self.silent[node_id]
        self._tell(node_id)

    def _tell(self, node_id: str) -> None:
        for observer in self._observers:
            observer(node_id)


class Term:
    """A world with what a term has: an applier, sessions, a snapshot."""

    def __init__(self) -> None:
        self.world = CoreWorld()
        self.state = self.world.state
        self.sessions = Sessions()
        self.sessions.connect(self.world.node_id)
        self.applied: list[Command[Any]] = []
        self.before: Callable[[Command[Any]], None] = lambda command: None
        agent_sessions, applier = cast(Any, self.sessions), cast(Any, self)
        self.capacity = Capacity(self.state, agent_sessions, SETTINGS)
        metrics, clock = unscraped_metrics(Windows()), self.world.clock
        parts = term_parts(
            applier=applier,
            state=self.state,
            sessions=agent_sessions,
            ids=self.world.ids,
            clock=clock,
            offload=inline,
        )
        self.place = PlaceVms(parts, self.capacity, metrics)
        self.starts = PermitStarts(parts, self.capacity, SeekOtherNodes(parts, self.capacity))
        self.boots = EndLostAttempts(parts)
        self.deadlines = ExpireOperations(parts)
        self.silence = MarkUnreachableNodes(parts, SILENCE)

    async def submit(self, command: Command[R]) -> R:
        self.before(command)
        self.applied.append(command)
        return self.world.apply(command)

    def count(self, kind: type[Any]) -> int:
        return sum(isinstance(command, kind) for command in self.applied)

    def phase(self, vm_id: str) -> VmPhase:
        return vm_phase(self.world.vm(vm_id))
