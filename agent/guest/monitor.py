"""Runs periodic work through qemu-guest-agent: reads IP addresses, sets clocks, thaws filesystems.

The agent's reports carry the addresses. A clock is set after the guest stood still, paused or
during a migration. Filesystems are thawed if an agent that died has left them frozen, but not if
another tool froze them. Nothing depends on this work: a guest without qemu-guest-agent only lacks
it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.guest_agents import GuestAgents
from agent.workqueue import WorkQueue
from shared.errors import GuestSilent, NovacronError, Overloaded
from shared.messages.protocol import VmReport
from shared.messages.queries import Query
from shared.model import ObservedPower
from shared.parts.guests import GuestAnswer
from shared.runtime.codec import pack
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.runtime.tracing import bound

log = logging.getLogger(__name__)

# Guests that are asked at once, for this work and for users; the others wait.
WORKERS = 2
QUESTIONS_MAX = 16
# The leader waits 10 s for any answer (``agent_sessions.QUERY_TIMEOUT_S``).
ANSWER_LIMIT_S = 8.0 * TIMEOUT_FACTOR
# The qemu-guest-agent starts some seconds after its guest; later the addresses change rarely.
SOON_S = 5.0
SOON_TIMES = 12
PERIOD_S = 60.0


class _Guest(Struct):
    """State of a guest; ``times_asked`` counts how often it was asked in this generation."""

    generation: int
    power: ObservedPower
    was_paused: bool = False
    times_asked: int = 0
    addresses: tuple[str, ...] | None = None


class GuestMonitor:
    def __init__(
        self,
        agents: GuestAgents,
        domain_of: Callable[[str], str | None],
        report_again: Callable[[str], None],
    ) -> None:
        """``domain_of(vm_id)`` returns the VM's domain here; ``report_again(vm_id)`` is called when
        a guest's addresses have changed.
        """
        self._agents = agents
        self._domain_of = domain_of
        self._report_again = report_again
        self._guests: dict[str, _Guest] = {}
        self._queue = WorkQueue()
        self._asking = 0

    async def run(self) -> None:
        """Run the periodic work until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(WORKERS):
                    tasks.create_task(self._run_worker())
        finally:
            self._queue.close()

    def record_report(self, report: VmReport) -> VmReport:
        """Record a VM's state from its outgoing report, and return the report with the guest's
        addresses.
        """
        known = self._guests.get(report.vm_id)
        if report.removed or report.power not in (ObservedPower.RUNNING, ObservedPower.PAUSED):
            self._guests.pop(report.vm_id, None)
            return report
        if known is None or known.generation != report.generation:
            # The guest was just started, arrived from another node, or was known to an earlier
            # agent.
            known = _Guest(report.generation, report.power, was_paused=True)
            self._guests[report.vm_id] = known
            self._queue.add(report.vm_id)
        elif known.power is ObservedPower.PAUSED and report.power is ObservedPower.RUNNING:
            known.was_paused = True
            self._queue.add(report.vm_id)
        known.power = report.power
        return replace(report, addresses=known.addresses)

    async def answer(self, query: Query) -> bytes:
        """Return the qemu-guest-agent's facts, or why it does not answer. Raises Overloaded."""
        known = self._guests.get(query.vm_id)
        if known is None:
            return pack(GuestAnswer(silence="the guest is not running"))
        if self._asking >= QUESTIONS_MAX:
            raise Overloaded(
                f"{QUESTIONS_MAX} guest agent queries are already in progress on this node: retry "
                "later"
            )
        self._asking += 1
        try:
            async with asyncio.timeout(ANSWER_LIMIT_S):
                facts = await self._agents.facts(query.domain_name, known.generation)
        except GuestSilent as silent:
            return pack(GuestAnswer(silence=str(silent)))
        except TimeoutError:
            return pack(GuestAnswer(silence="the guest agent timed out"))
        finally:
            self._asking -= 1
        return pack(GuestAnswer(facts=facts))

    async def _run_worker(self) -> None:
        while True:
            vm_id = await self._queue.take()
            with bound(vm=vm_id):
                await self._process(vm_id)

    async def _process(self, vm_id: str) -> None:
        try:
            guest, name = self._guests.get(vm_id), self._domain_of(vm_id)
            if guest is not None and name and guest.power is ObservedPower.RUNNING:
                await self._ask(vm_id, name, guest)
        except GuestSilent:
            pass  # most guests have no agent, or not yet
        except NovacronError as error:
            log.info("%s: its qemu-guest-agent cannot be queried: %s", vm_id, error)
        finally:
            self._queue.done(vm_id)

    async def _ask(self, vm_id: str, name: str, guest: _Guest) -> None:
        guest.times_asked += 1
        self._queue.add_after(vm_id, SOON_S if guest.times_asked < SOON_TIMES else PERIOD_S)
        if guest.was_paused:
            await self._thaw_and_set_clock(name, guest)
            guest.was_paused = False
        addresses = await self._agents.addresses(name, guest.generation)
        if addresses != guest.addresses:
            guest.addresses = addresses
            self._report_again(vm_id)

    async def _thaw_and_set_clock(self, name: str, guest: _Guest) -> None:
        held = name in self._agents.active_freezes
        if not held and (thawed := await self._agents.thaw(name, guest.generation)):
            log.warning("%s: thawed %d filesystems that were left frozen", name, thawed)
        if await self._agents.set_clock(name, guest.generation):
            log.info("%s: set the guest's clock, which was wrong after a pause", name)
