"""Carries out the orders for this node's helpers. They end with the agent."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
import logging
from typing import Any, cast

from agent.browse.helper import Helper
from agent.guest.console_streams import DialConsole
from agent.hypervisor.file_helpers import FileHelpers
from agent.hypervisor.restores import Export
from agent.relay.port import VaultExports
from shared.derived.problems import problem, problem_of
from shared.errors import HypervisorError, NotFound, NovacronError
from shared.messages.browse_orders import AskHelper, BrowseOrder, EndHelper, HelperState, RunHelper
from shared.messages.queries import Query
from shared.messages.vault import Stage
from shared.model import Problem
from shared.runtime.codec import pack, unpack

log = logging.getLogger(__name__)

# The leader asks each second until it has learned of a helper's end.
ENDED_RETAINED_MAX = 64


class _Job:
    def __init__(self, helper: Helper, slot: int) -> None:
        self.helper, self.slot = helper, slot
        self.problem: Problem | None = None
        # From then on it is not cancelled, which would leave its guest or its relays behind.
        self.is_ending = False
        self.task: asyncio.Task[None]

    def state(self) -> HelperState:
        if self.task.done():
            return HelperState(
                stage=Stage.FAILED if self.problem else Stage.DONE, problem=self.problem
            )
        return HelperState(stage=Stage.WORKING if self.helper.is_ready else Stage.WAITING)

    async def end(self) -> None:
        if not self.is_ending:
            self.is_ending = True
            self.task.cancel()
        await asyncio.wait([self.task])


class BrowseOrders:
    def __init__(self, helpers: FileHelpers, exports: VaultExports, dial: DialConsole) -> None:
        self._helpers = helpers
        self._exports = exports
        self._dial = dial
        self._jobs: dict[str, _Job] = {}

    async def answer(self, query: Query) -> bytes:
        """Answer a query of the kind ``BROWSE``. Raises NovacronError."""
        order: BrowseOrder = unpack(query.payload, cast(Any, BrowseOrder))
        if isinstance(order, AskHelper):
            return pack(self._ask(order))
        return pack(await (self._run(order) if isinstance(order, RunHelper) else self._end(order)))

    async def close(self) -> None:
        await asyncio.gather(*(job.end() for job in self._jobs.values()))

    async def _run(self, order: RunHelper) -> HelperState:
        job = self._jobs.get(order.work)
        if job is None:
            if not order.tokens:
                lost = HypervisorError("the helper has ended with its node's agent")
                return HelperState(stage=Stage.FAILED, problem=problem_of(lost))
            ended = [work for work, other in self._jobs.items() if other.task.done()]
            for work in ended[:-ENDED_RETAINED_MAX]:
                del self._jobs[work]
            taken = {other.slot for other in self._jobs.values() if not other.task.done()}
            slot = next(number for number in itertools.count() if number not in taken)
            job = self._jobs[order.work] = _Job(Helper(self._dial), slot)
            job.task = asyncio.create_task(self._work(job, order))
        elif job.helper.is_idle and self._fault(order):
            await job.end()  # Its next read would fail.
        return job.state()

    def _ask(self, order: AskHelper) -> HelperState:
        job = self._jobs.get(order.work)
        if job is None or not job.helper.is_ready or job.is_ending:
            raise NotFound("the helper has ended")
        job.helper.ask(order)
        return job.state()

    async def _end(self, order: EndHelper) -> HelperState:
        job = self._jobs.get(order.work)
        if job is None:
            await self._close_relays(order.work, order.disks)  # They outlive an agent.
            return HelperState(stage=Stage.DONE)
        if job.helper.is_idle or not order.if_idle:
            await job.end()
        return job.state()

    async def _work(self, job: _Job, order: RunHelper) -> None:
        try:
            disks = [
                Export(await self._exports.open(name, order.vault, order.tokens[disk]), disk)
                for name, disk in zip(
                    _relays(order.work, len(order.disks)), order.disks, strict=True
                )
            ]
            async with self._helpers.running(job.slot, disks) as ports:
                try:
                    await job.helper.serve(ports)
                finally:
                    job.is_ending = True
        except NovacronError as error:
            # A relay's fault may have the vault's address, which a tenant's members must not see.
            log.warning("the helper of %s has failed: %s %s", order.work, error, self._fault(order))
            job.problem = problem_of(error)
        except Exception:
            log.exception("the helper of %s has failed unexpectedly", order.work)
            job.problem = problem("internal", "the helper has failed: see its agent's log")
        finally:
            job.is_ending = True
            await self._close_relays(order.work, len(order.disks))

    def _fault(self, order: RunHelper) -> str:
        faults = map(self._exports.fault, _relays(order.work, len(order.disks)))
        return next(filter(None, faults), "")

    async def _close_relays(self, work: str, disks: int) -> None:
        for name in _relays(work, disks):
            with contextlib.suppress(NovacronError):  # An unused relay ends by itself.
                await self._exports.close(name)


def _relays(work: str, disks: int) -> list[str]:
    """Return names that are short enough for the paths of unix sockets."""
    return [f"{hashlib.sha256(work.encode()).hexdigest()[:13]}-{n}" for n in range(disks)]
