"""Three nodes with guests, and an operator who rolls them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

from controlplane.commands.transaction import Author
from controlplane.features.maintenance import services
from controlplane.features.maintenance.commands.runs import StartRun
from controlplane.features.maintenance.schemas import RunResumption
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder
from shared.model import Node, Power, Vm
from shared.parts.cluster.maintenance import CommandState, NodeMaintenance, UpdateStage
from shared.records.history_entries import Event
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunNode, RunOptions, RunState
from tests.sim.bench import ADMIN, Bench
from tests.sim.client import Client
from tests.sim.components.node import SHARED_POOL
from tests.sim.components.process import adopt_by_context
from tests.sim.disaster import Disaster
from tests.sim.faults.scene import Scene
from tests.sim.invariants import Violation
from tests.sim.maintenance.terminal import Terminal
from tests.sim.maintenance.updates import Updates
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.settings import ELECTION, SESSIONS, STORE
from tests.sim.virtual_loop import run_virtual

ONE, TWO, THREE = NODES = ("node-1", "node-2", "node-3")
LIMIT_S = 120


class RollBench(Bench):
    """``begin`` puts the VMs "shared" and "local" on the first node."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(3, election=ELECTION, sessions=SESSIONS, store=STORE, **settings)
        replay = self.judge.replay
        self.updates, self.disaster = Updates(self.cluster, replay), Disaster(self)
        self.client = Client(self.cluster, replay, random.Random(1))
        self.violations: list[Violation] = []
        self.events: list[Event] = []
        self.runs: dict[str, MaintenanceRun] = {}
        self.terminals: list[Terminal] = []
        self._scene = Scene(self.cluster, replay, random.Random(1))
        self._run_id = ""

    def observe(self, event: SimEvent) -> None:
        for judge in (self.updates.judge, self.judge.take):
            try:
                judge(event)
            except Violation as violation:
                self.violations.append(violation)
        if isinstance(event, Committed):
            self.events += [entry for entry in event.history if isinstance(entry, Event)]
            self.runs |= {r.id: r for _, _, r in event.records if isinstance(r, MaintenanceRun)}
        self._scene.happened()

    async def begin(self) -> None:
        await self.cluster.start()
        await self.cluster.until_ready()
        await self.create_on(ONE, "shared", (SHARED_POOL,), Power.RUNNING)
        await self.create_on(ONE, "local", ("default",), Power.RUNNING)
        await asyncio.sleep(2)  # A guest that boots ignores its power button.

    @property
    def run(self) -> MaintenanceRun:
        return self.runs[self._run_id]

    @property
    def terminal(self) -> Terminal:
        return self.terminals[-1]

    def node(self, name: str = ONE) -> Node:
        return next(node for node in self.judge.replay.nodes.values() if node.name == name)

    def mark(self, name: str = ONE) -> NodeMaintenance:
        mark = self.node(name).maintenance
        assert mark is not None, f"{name} has no mark"
        return mark

    def vm(self, name: str) -> Vm:
        return next(vm for vm in self.judge.replay.vms.values() if vm.name == name)

    def runner(self, name: str) -> str | None:
        """Return the machine that really runs a VM's guest."""
        vm_id = self.vm(name).id
        return next((node for node, vm in self.judge.replay.running if vm == vm_id), None)

    def outcomes(self) -> list[NodeOutcome]:
        return [entry.outcome for entry in self.run.nodes]

    def count(self, kind: str) -> int:
        return sum(event.kind == kind for event in self.events)

    async def roll(self, *names: str, **changes: Any) -> None:
        """Start a run without its plan's refusals, by default with a command and --stop-local."""
        options = RunOptions(
            **{"has_command": True, "stop_local": True, "healthy_within_s": LIMIT_S} | changes
        )
        terminal = self._new_terminal()
        start = StartRun(
            nodes=tuple(RunNode(node=self.node(name).id, name=name) for name in names or NODES),
            options=options,
            terminal=terminal.name if options.needs_terminal else "",
            by=Author("admin"),
        )
        self._run_id = await self.cluster.context().execute(start)
        self._attach(terminal)

    async def resume(self, **answers: Any) -> None:
        terminal = self._new_terminal()
        order = RunResumption(terminal=terminal.name, **answers)
        await services.resume_run(self.cluster.context(), ADMIN, self._run_id, order)
        self._attach(terminal)

    def _new_terminal(self) -> Terminal:
        name = f"terminal-{len(self.terminals) + 1}"
        return Terminal(name, self.client, self.judge.replay, self.updates)

    def _attach(self, terminal: Terminal) -> None:
        self.terminals.append(terminal)
        if self.run.options.needs_terminal:
            terminal.attach(self._run_id, self.run.options)

    async def cancel(self) -> None:
        await services.cancel_run(self.cluster.context(), ADMIN, self._run_id)

    async def cordon(self, name: str, *, cordoned: bool = True, **order: Any) -> None:
        context = self.cluster.context()
        await set_cordon(context, ADMIN, name, CordonOrder(**order), cordoned=cordoned)

    async def sees(self, holds: Callable[[], object], limit_s: float = 900) -> None:
        """Return at the event that makes a condition true."""
        is_seen = await self._scene.until(lambda: bool(holds()), limit_s)
        marks = {node.name: node.maintenance for node in self.judge.replay.nodes.values()}
        assert is_seen, f"{self.runs.get(self._run_id)}, {marks}"

    async def reaches(self, stage: UpdateStage, name: str = ONE) -> None:
        def is_there() -> bool:
            mark = self.node(name).maintenance
            if mark is None or mark.stage is not stage:
                return False
            is_due = stage is UpdateStage.UPDATING and self.run.options.has_command
            return not is_due or mark.command is CommandState.STARTED

        await self.sees(is_there)

    async def ends(self, state: RunState = RunState.SUCCEEDED) -> None:
        """Wait until all nodes are returned, and all guests that should run do."""
        await self.sees(lambda: not self.run.is_active)
        assert self.run.state is state, self.run
        await self.settled()
        assert not any(node.maintenance for node in self.judge.replay.nodes.values())

    def closed_nodes(self) -> list[str]:
        nodes = self.judge.replay.nodes.values()
        return sorted(node.name for node in nodes if node.cordoned or node.hands_off)

    def restart_leader(self) -> None:
        assert self.judge.replay.leader is not None
        replica = self.cluster.replicas[self.judge.replay.leader.replica]
        replica.crash()
        replica.start()


Story = Callable[[RollBench], Awaitable[None]]


def play(story: Story, prepare: Callable[[RollBench], None] | None = None, **settings: Any) -> None:
    """Raises the first Violation, also if the story has failed after it."""

    async def main() -> None:
        bench = RollBench(**settings)
        if prepare is not None:
            prepare(bench)
        try:
            await bench.begin()
            await story(bench)
        finally:
            for terminal in bench.terminals:
                await terminal.kill()
            await bench.cluster.stop()
            if bench.violations:
                raise bench.violations[0]

    run_virtual(main(), adopt_by_context)
