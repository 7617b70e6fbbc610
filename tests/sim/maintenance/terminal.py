"""A terminal that follows the protocol of ``features/maintenance/commands/terminals.py``."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from controlplane.features.maintenance import services
from controlplane.features.maintenance.commands.terminals import CHECK_STAGES, Report
from controlplane.features.maintenance.schemas import LeaseRenewal, StepReport
from controlplane.services.context import Context, Principal
from controlplane.services.revisions import catch_up_with_leader
from shared.errors import NotFound, NovacronError, OutcomeUnknown, StateConflict, Unavailable
from shared.model import Node
from shared.parts.cluster.maintenance import CommandState, UpdateStage
from shared.records.maintenance import RENEW_S, SUSPEND_AFTER_S, RunOptions
from tests.sim.client import Client
from tests.sim.maintenance.updates import Updates
from tests.sim.observers.replay import Replay

CHECK_S = 2.0


class Terminal:
    """While it ``is_cut_off``, no call reaches a replica. ``has_lost``: it has learned that another
    terminal has the run. ``check`` answers for a node and a stage; ``checks`` lists those asked.
    """

    def __init__(self, name: str, client: Client, replay: Replay, updates: Updates) -> None:
        self.name, self._client, self._replay, self._updates = name, client, replay, updates
        self.is_cut_off = self.has_lost = False
        self.check: Callable[[str, UpdateStage], bool] = lambda name, stage: True
        self.checks: list[tuple[str, UpdateStage]] = []
        self._run_id, self._renewed_s = "", 0.0
        self._main: asyncio.Task[None] | None = None
        self._work: dict[str, asyncio.Task[None]] = {}
        self._commands: set[str] = set()

    @property
    def is_alive(self) -> bool:
        return self._main is not None and not self._main.done()

    def attach(self, run_id: str, options: RunOptions) -> None:
        """Begin to work for a run that has just been started or resumed with this name."""
        self._run_id, self._renewed_s = run_id, asyncio.get_running_loop().time()
        self._main = asyncio.create_task(self._serve(options))

    async def kill(self) -> None:
        """Die with all commands, and tell nobody."""
        if self._main is not None and not self._main.done():
            self._main.cancel()
            await asyncio.wait({self._main})
        elif self._main is not None and not self._main.cancelled():
            self._main.result()

    async def leave(self) -> None:
        await self.kill()
        with contextlib.suppress(NovacronError):
            await self._ask(services.renew_lease, LeaseRenewal(terminal=self.name, ends=True))

    def _is_suspended(self) -> bool:
        return asyncio.get_running_loop().time() - self._renewed_s > SUSPEND_AFTER_S

    async def _serve(self, options: RunOptions) -> None:
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(self._watch(tasks, options))
            await self._renew()
            self.has_lost = True
            for task in (watching, *self._work.values()):
                task.cancel()

    async def _renew(self) -> None:
        """Return once the run is lost."""
        while True:
            sent_s, commands = asyncio.get_running_loop().time(), set(self._commands)
            try:
                run = await self._ask(services.renew_lease, LeaseRenewal(terminal=self.name))
            except (NotFound, StateConflict):
                return
            except NovacronError:
                await asyncio.sleep(1)
                continue
            updating = {node.name for node in run.nodes if node.stage is UpdateStage.UPDATING}
            for name in sorted(commands & self._commands - updating):
                self._work[name].cancel()
            await asyncio.sleep(0)
            self._renewed_s = sent_s
            await asyncio.sleep(RENEW_S)

    async def _watch(self, tasks: asyncio.TaskGroup, options: RunOptions) -> None:
        while True:
            for node in self._replay.nodes.values():
                is_idle = node.name not in self._work or self._work[node.name].done()
                if is_idle and (work := self._due(node, options)) is not None:
                    self._work[node.name] = tasks.create_task(work(node))
            await asyncio.sleep(1)

    def _due(self, node: Node, options: RunOptions) -> Callable[[Node], Any] | None:
        mark = node.maintenance
        if mark is None or mark.run != self._run_id or self.is_cut_off:
            return None
        if mark.stage in CHECK_STAGES and options.has_check and not mark.is_checked:
            return self._check
        is_due = mark.stage is UpdateStage.UPDATING and mark.command is CommandState.NOT_STARTED
        return self._update if is_due and options.has_command else None

    async def _check(self, node: Node) -> None:
        assert node.maintenance is not None
        stage = node.maintenance.stage
        self.checks.append((node.name, stage))
        await asyncio.sleep(CHECK_S)
        passed = self.check(node.name, stage)
        report = Report.CHECK_PASSED if passed else Report.CHECK_FAILED
        await self._report(node, report, stage=stage, exit_status=int(not passed))

    async def _update(self, node: Node) -> None:
        if not await self._report(node, Report.COMMAND_STARTS):
            return
        self._commands.add(node.name)
        try:
            status = await self._updates.run(node.name, self._is_suspended)
        finally:
            self._commands.discard(node.name)
        await self._report(node, Report.COMMAND_ENDED, exit_status=status)

    async def _report(self, node: Node, report: Report, **more: Any) -> bool:
        """Repeat a report until it is answered, and return whether it was accepted."""
        step = StepReport(terminal=self.name, node=node.id, report=report, **more)
        while True:
            try:
                await self._ask(services.report_step, step)
            except (NotFound, StateConflict):
                return False
            except NovacronError:
                await asyncio.sleep(1)
            else:
                return True

    async def _ask(self, use_case: Callable[..., Awaitable[Any]], body: object) -> Any:
        if self.is_cut_off:
            raise Unavailable("the terminal is cut off")
        return await ask(self._client, use_case, self._run_id, body)


async def ask(client: Client, use_case: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
    """Call a service once at any replica, and give up after a request's time limit."""

    async def serve(context: Context, who: Principal) -> Any:
        await catch_up_with_leader(context)  # The SDK sends the last revision that it has seen.
        return await use_case(context, who, *arguments)

    try:
        async with asyncio.timeout(RENEW_S):
            return await client._once(serve)
    except TimeoutError:
        raise OutcomeUnknown("no answer in time") from None
