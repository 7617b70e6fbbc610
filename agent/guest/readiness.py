"""Repeats the readiness checks of VM groups' members, and adds the results to the VMs' reports.

A member that keeps failing is deleted, so a check that could not be made has no result.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from agent.guest.service_checks import ServiceCheck
from agent.hypervisor.guest_agents import GuestAgents
from shared.errors import GuestSilent, NovacronError
from shared.messages.protocol import Desired, VmReport
from shared.model import ObservedPower
from shared.parts.membership import CheckKind, Probe, ProbeResult

log = logging.getLogger(__name__)

PERIOD_S = 10.0
# While a guest is not ready, so that it gets traffic soon after it is.
RETRY_S = 2.0
# In a row: one lost packet must not take a member out of its load balancer.
FAILURES_MIN = 3
# A hung guest holds a connection to libvirt for 8 s; snapshots need the other two.
PINGS_AT_ONCE = 2


class _Watch(Struct, eq=False):
    """The checks of one guest. ``is_reachable``: this node is known to have a way to it."""

    vm_id: str
    domain_name: str
    generation: int
    probe: Probe
    is_reachable: bool
    result: ProbeResult | None = None
    task: asyncio.Task[None] | None = None


class ReadinessProbes:
    def __init__(
        self,
        agents: GuestAgents,
        check_service: ServiceCheck | None,
        desired: Callable[[], dict[str, Desired]],
        report_again: Callable[[str], None],
    ) -> None:
        self._agents = agents
        self._check_service = check_service
        self._desired = desired
        self._report_again = report_again
        self._watches: dict[str, _Watch] = {}
        self._pings = asyncio.Semaphore(PINGS_AT_ONCE)

    def record_report(self, report: VmReport) -> VmReport:
        """Start or end a guest's checks by its outgoing report; return that with their result."""
        desired, watch = self._desired().get(report.vm_id), self._watches.get(report.vm_id)
        probe = desired.probe if desired and report.power is ObservedPower.RUNNING else None
        if watch is not None and (watch.generation, watch.probe) == (report.generation, probe):
            return replace(report, probe=watch.result)
        self._end(report.vm_id)
        if desired is not None and probe is not None:
            ports = (port for port in desired.ports if port.nat is not None)
            is_local = any((port.address or "").startswith(f"{probe.address}/") for port in ports)
            watch = _Watch(report.vm_id, desired.domain_name, report.generation, probe, is_local)
            watch.task = asyncio.create_task(self._repeat(watch))
            self._watches[report.vm_id] = watch
        return report

    def close(self) -> None:
        for vm_id in list(self._watches):
            self._end(vm_id)

    def _end(self, vm_id: str) -> None:
        watch = self._watches.pop(vm_id, None)
        if watch is not None and watch.task is not None:
            watch.task.cancel()

    async def _repeat(self, watch: _Watch) -> None:
        failures = 0
        while watch.vm_id in self._desired():
            result = await self._check(watch)
            has_passed = result is not None and not result.failure
            failures = 0 if has_passed else failures + 1
            if result != watch.result and (has_passed or failures >= FAILURES_MIN):
                watch.result = result
                self._report_again(watch.vm_id)
            await asyncio.sleep(PERIOD_S if has_passed else RETRY_S)
        del self._watches[watch.vm_id]

    async def _check(self, watch: _Watch) -> ProbeResult | None:
        check = watch.probe.check
        if check.kind is CheckKind.AGENT:
            return await self._ping(watch)
        if self._check_service is None or check.kind not in (CheckKind.TCP, CheckKind.HTTP):
            return None
        result = await self._check_service(watch.domain_name, watch.probe)
        if result is None:
            return None
        # After a migration, silence may only mean that this node has no address on the bridge.
        watch.is_reachable |= result.is_conclusive
        return replace(result, is_conclusive=watch.is_reachable)

    async def _ping(self, watch: _Watch) -> ProbeResult | None:
        try:
            async with self._pings:
                await self._agents.ping(watch.domain_name, watch.generation)
        except GuestSilent:
            return ProbeResult(check=watch.probe.check, failure="the guest agent does not answer")
        except NovacronError as error:
            log.debug("%s: its guest agent cannot be checked: %s", watch.vm_id, error)
            return None
        return ProbeResult(check=watch.probe.check)
