"""Random clusters whose nodes are rolled: ``./dev sim --rolls``.

Beside the usual workloads, faults and lost nodes, an operator starts run after run. Each is
disturbed in a stage of one of its nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from controlplane.features.maintenance import services
from controlplane.features.maintenance.commands.runs import StartRun, is_in_doubt
from controlplane.features.maintenance.schemas import RunResumption
from controlplane.services.context import Context, Principal
from shared.errors import NovacronError
from shared.model import Node
from shared.parts.cluster.maintenance import UpdateStage
from shared.records.maintenance import MaintenanceRun, RunNode, RunOptions, RunState
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.components.process import adopt_by_context
from tests.sim.faults.healing import heal
from tests.sim.faults.processes import start_replica
from tests.sim.faults.scene import Scene
from tests.sim.invariants import Violation
from tests.sim.maintenance.terminal import Terminal, ask
from tests.sim.maintenance.updates import STAGES, Script, Updates
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.observers.replay import Replay
from tests.sim.settings import SimulationSettings
from tests.sim.simulation import Outcome, Run
from tests.sim.trace import Tell
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.losses import Losses, LossSettings
from tests.sim.workloads.teams import TeamSettings
from tests.sim.workloads.vms import Workload

SETTINGS = SimulationSettings(
    operations=40,
    faults=6,
    duration_s=500.0,
    losses=LossSettings(count=2),
    teams=TeamSettings(tenants=0),
    restarts=0,
    backups=False,
    markers=True,
)
HEALTHY_WITHIN_S, DEADLINE_S = 90, 20
POLL_S = 5.0
# From the last cancellation in a healed cluster until every node is returned.
END_LIMIT_S = 600.0
SCRIPTS = (*Script, Script.REBOOTS, Script.REBOOTS, Script.LATE)


class Rolls:
    """Has its own source of randomness."""

    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster, self._replay, self._outcomes = cluster, replay, outcomes
        rng = self._rng = random.Random(f"rolls of {seed}")
        self._scene = Scene(cluster, replay, rng)
        self._client = Client(cluster, replay, random.Random(rng.getrandbits(64)), "roll-")
        self._terminals: list[Terminal] = []
        self._run: MaintenanceRun | None = None
        self.updates = Updates(cluster, replay)
        self.updates.script = lambda _: rng.choice(SCRIPTS)

    def take(self, event: SimEvent) -> None:
        for _, _, run in event.records if isinstance(event, Committed) else ():
            if isinstance(run, MaintenanceRun) and (run.is_active or self._is_latest(run)):
                self._run = run
        for entry in event.history if isinstance(event, Committed) else ():
            kind = getattr(entry, "kind", "")
            if kind.startswith("maintenance_run.") or kind.endswith(("_maintenance", "updated")):
                self._outcomes[f"rolls: {kind}"] += 1
        self._scene.happened()

    def _is_latest(self, run: MaintenanceRun) -> bool:
        return self._run is not None and self._run.id == run.id

    async def run(self, duration_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(duration_s), asyncio.TaskGroup() as tasks:
                await asyncio.sleep(duration_s / 8)  # The first VMs come.
                tasks.create_task(self._disturb(tasks))
                while True:
                    await self._operate()
                    await self._scene.last(POLL_S, 4 * POLL_S)

    async def finish(self) -> str:
        """Cancel the last run in a healed cluster, and return what it has left behind."""
        end_s = asyncio.get_running_loop().time() + END_LIMIT_S
        while self._run is not None and self._run.is_active:
            if asyncio.get_running_loop().time() > end_s:
                return f"{self._run.name} never ends: {[n.maintenance for n in self._marked()]}"
            if self._run.state is not RunState.CANCELLED:
                await self._try(services.cancel_run, self._run.id)
            await self._give_up_failed()
            await asyncio.sleep(POLL_S)
        await self.stop()
        nodes = list(self._replay.nodes.values())
        if left := [n.name for n in nodes if n.maintenance or "maintenance run" in n.cordon_reason]:
            return f"{left[0]} keeps the mark or the cordon of a run"
        for node in nodes:
            await self._client.uncordon(node.name)
        return ""

    async def stop(self) -> None:
        for terminal in self._terminals:
            await terminal.kill()

    def _marked(self, *stages: UpdateStage) -> list[Node]:
        nodes = self._replay.nodes.values()
        return [n for n in nodes if n.maintenance and (not stages or n.maintenance.stage in stages)]

    async def _operate(self) -> None:
        run = self._run
        if run is not None and run.state is RunState.CANCELLED and run.is_active:
            await self._give_up_failed()
        elif run is None or run.state in (RunState.SUCCEEDED, RunState.CANCELLED):
            await self._start()
        elif run.state is RunState.STOPPED and self._rng.random() < 0.3:
            await self._try(services.cancel_run, run.id)
        elif run.state is RunState.STOPPED or (run.options.needs_terminal and not run.is_attached):
            await self._resume(run)
        elif not run.options.has_command:
            for node in self._marked(UpdateStage.UPDATING):
                await self._client.uncordon(node.name)

    async def _give_up_failed(self) -> None:
        for node in self._marked(UpdateStage.FAILED):
            if not self.updates.is_busy(node.name):
                await self._client.uncordon(node.name)

    async def _start(self) -> None:
        rng, nodes = self._rng, list(self._replay.nodes.values())
        options = RunOptions(
            has_command=rng.random() < 0.85,
            has_check=rng.random() < 0.4,
            at_once=rng.choice((1, 1, 2)),
            healthy_within_s=HEALTHY_WITHIN_S,
            stop_local=rng.random() < 0.7,
            deadline_s=DEADLINE_S,
        )
        rng.shuffle(nodes)
        entries = tuple(RunNode(node=node.id, name=node.name) for node in nodes[:3])
        await self.stop()
        terminal = self._new_terminal()
        name = terminal.name if options.needs_terminal else ""

        async def start(context: Context, who: Principal) -> str:
            command = StartRun(nodes=entries, options=options, terminal=name, by=who.author)
            return await context.execute(command)

        if (run_id := await self._try(start)) and name:
            terminal.attach(run_id, options)

    async def _resume(self, run: MaintenanceRun) -> None:
        """Check that no command acts any more, as the CLI asks; a sleeping terminal stays."""
        if any(self.updates.is_busy(node.name) for node in self._marked()):
            return
        if run.is_attached:
            await next(old for old in self._terminals if old.name == run.terminal).leave()
        doubted = [n.name for n in self._marked() if n.maintenance and is_in_doubt(n.maintenance)]
        terminal, answer = self._new_terminal(), self._rng.choice(("repeat", "repeat", "accept"))
        answers: dict[str, Any] = {answer: tuple(doubted)}
        order = RunResumption(terminal=terminal.name, **answers)
        if await self._try(services.resume_run, run.id, order) and run.options.needs_terminal:
            terminal.attach(run.id, run.options)

    def _new_terminal(self) -> Terminal:
        name = f"terminal-{len(self._terminals) + 1}"
        self._terminals.append(terminal := Terminal(name, self._client, self._replay, self.updates))
        terminal.check = lambda *_: self._rng.random() < 0.95
        return terminal

    async def _try(self, use_case: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
        with contextlib.suppress(NovacronError):
            return await ask(self._client, use_case, *arguments)
        return None

    async def _disturb(self, tasks: asyncio.TaskGroup) -> None:
        ways = (self._cancel, self._kill_terminal, self._cut_terminal, self._kill_leader)
        while True:
            stage, way = self._rng.choice(STAGES), self._rng.choice((*ways, self._lose_power))
            if await self._scene.until(lambda stage=stage: bool(self._marked(stage)), 60):
                await self._scene.last(0.0, self._rng.choice((0.0, 1.0, 10.0)))
                for node in self._marked()[:1]:
                    self._scene.note(f"fault {way.__name__} in {stage.value} of {node.name}")
                    self._outcomes[f"rolls: {way.__name__.strip('_')} in {stage.value}"] += 1
                    tasks.create_task(way(node))
                await self._scene.last(10.0, 60.0)

    async def _cancel(self, _: Node) -> None:
        assert self._run is not None, "a node is marked"
        await self._try(services.cancel_run, self._run.id)

    async def _kill_terminal(self, _: Node) -> None:
        await self._terminals[-1].kill()

    async def _cut_terminal(self, _: Node) -> None:
        terminal = self._terminals[-1]
        terminal.is_cut_off = True
        try:
            await self._scene.last(20.0, 150.0)
        finally:
            terminal.is_cut_off = False

    async def _kill_leader(self, _: Node) -> None:
        if self._replay.leader is not None:
            replica = self._cluster.replicas[self._replay.leader.replica]
            replica.crash()
            await self._scene.last(0.2, 15.0)
            start_replica(replica)

    async def _lose_power(self, record: Node) -> None:
        if (node := self._cluster.nodes[record.name]).powered:
            node.lose_power()
            await self._scene.last(5.0, 150.0)
            if not node.powered:
                node.boot()


class _WithRolls(Run):
    _rolls: Rolls | None = None

    def _watched(self, cluster: SimCluster, workload: Workload, story: Any) -> Any:
        self._rolls = Rolls(cluster, self._judge.replay, self._seed, workload.client.outcomes)
        return super()._watched(cluster, workload, story)

    async def _further_workloads(
        self, cluster: SimCluster, workload: Workload, *, upgrades: bool
    ) -> None:
        assert self._rolls is not None, "the story has begun"
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._rolls.run(self._settings.duration_s))
            await super()._further_workloads(cluster, workload, upgrades=upgrades)

    async def _come_to_rest(self, cluster: SimCluster, workload: Workload, losses: Losses) -> None:
        assert self._rolls is not None, "the story has begun"
        heal(cluster)
        if left := await self._rolls.finish():
            self._stop(Violation("roll_settles", left))
        await super()._come_to_rest(cluster, workload, losses)

    async def _unless_stopped(self, work: Any) -> None:
        await super()._unless_stopped(work)
        assert self._rolls is not None, "the story has begun"
        await self._rolls.stop()

    def _observe(self, event: SimEvent) -> None:
        if self._rolls is not None and self._violation is None:
            try:
                self._rolls.updates.judge(event)
            except Violation as violation:
                self._stop(violation)
        super()._observe(event)
        if self._rolls is not None:
            self._rolls.take(event)


def simulate_rolls(seed: int, *, tell: Tell | None = None) -> Outcome:
    """Run one seed to its end, or to its first violation."""
    run = _WithRolls(seed, SETTINGS, tell, None)
    run._upgrades = False  # No run starts before an upgrade is finalized.
    return run_virtual(run.main(), adopt_by_context)
