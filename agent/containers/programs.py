"""Follows the programs of container VMs, by the lines that their init writes to the console log.

A program can write such lines too, but so only misreports itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from dataclasses import dataclass

from msgspec.structs import replace

from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.workqueue import WorkQueue
from shared.errors import HypervisorError
from shared.messages.protocol import Desired, VmReport
from shared.model import ObservedPower
from shared.parts.containers import INIT_PREFIX, STARTING, ProgramStatus
from shared.text.units import KIB

POLL_S = 1.0
# A program that ends earlier has failed to start.
STARTED_AFTER_S = 3.0
# Without the init's line, as in a rotated log, a guest that runs this long counts as started.
BOOT_S_MAX = 90.0
LINES_MAX, LINE_CHARS_MAX = 10, 200
_READ_BYTES = 16 * KIB
_END = re.compile(r"exit status (?P<status>\d{1,3})|out of memory|cannot start: .+")
_CONTROL = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_ENDED = (ObservedPower.SHUT_OFF, ObservedPower.CRASHED)


@dataclass
class _Run:
    """``offset`` is where its part of the console log begins; 0 if unknown."""

    status: ProgramStatus
    offset: int = 0
    booted_s: float | None = None
    begun_s: float | None = None


class Programs:
    def __init__(self, hypervisor: Hypervisor, queue: WorkQueue) -> None:
        self._hypervisor = hypervisor
        self._queue = queue
        self._runs: dict[str, _Run] = {}

    async def before_start(self, desired: Desired) -> None:
        run = self._runs[desired.vm_id] = _Run(ProgramStatus(generation=desired.generation))
        with contextlib.suppress(HypervisorError):
            run.offset = await self._hypervisor.console_size(desired.domain_name)

    async def observe(self, desired: Desired, domain: DomainInfo | None) -> None:
        """Update a program's status. An unreadable log never holds up the report on its VM."""
        if domain is None or domain.generation != desired.generation:
            return
        run = self._runs.get(desired.vm_id)
        if run is None or run.status.generation != desired.generation:
            # It was started by another node, or before this agent.
            status = ProgramStatus(generation=desired.generation, started=True)
            run = self._runs[desired.vm_id] = _Run(status)
        with contextlib.suppress(HypervisorError):
            if domain.power in _ENDED and not run.status.end:
                run.status = with_end(run.status, await self._tail(domain.name, run))
            elif domain.power is ObservedPower.RUNNING and not run.status.started:
                self._queue.add_after(desired.vm_id, POLL_S)
                await self._await_start(domain.name, run)

    def add_to(self, report: VmReport) -> VmReport:
        run = self._runs.get(report.vm_id)
        return report if run is None else replace(report, program=run.status)

    def forget(self, vm_id: str) -> None:
        self._runs.pop(vm_id, None)

    async def _await_start(self, name: str, run: _Run) -> None:
        now_s = asyncio.get_running_loop().time()
        run.booted_s = run.booted_s or now_s
        if now_s - run.booted_s >= BOOT_S_MAX:
            run.status = replace(run.status, started=True)
        elif run.begun_s is None:
            offset = await self._offset(name, run)
            head = await self._hypervisor.console_log(name, offset, _READ_BYTES)
            if f"{INIT_PREFIX}{STARTING}".encode() in head or len(head) == _READ_BYTES:
                run.begun_s = now_s
        elif now_s - run.begun_s >= STARTED_AFTER_S:
            # The guest may be unmounting its disks, after the program's end.
            has_ended = with_end(run.status, await self._tail(name, run)).end
            run.status = replace(run.status, started=not has_ended)

    async def _offset(self, name: str, run: _Run) -> int:
        """Return where a run's log begins; the log may have been rotated."""
        return run.offset if run.offset <= await self._hypervisor.console_size(name) else 0

    async def _tail(self, name: str, run: _Run) -> bytes:
        last = await self._hypervisor.console_size(name) - _READ_BYTES
        offset = max(last, await self._offset(name, run))
        return await self._hypervisor.console_log(name, offset, _READ_BYTES)


def with_end(status: ProgramStatus, log: bytes) -> ProgramStatus:
    """Return a status with the end that the init's last line in a console log tells, if any."""
    before, found, rest = _CONTROL.sub("", log.decode(errors="replace")).rpartition(INIT_PREFIX)
    end = _END.fullmatch(rest.partition("\n")[0]) if found else None
    if end is None:
        return status
    output = before.rpartition(f"{INIT_PREFIX}{STARTING}")[2]
    lines = [line[:LINE_CHARS_MAX] for line in output.splitlines() if line.strip()]
    return replace(
        status,
        end=end[0][:LINE_CHARS_MAX],
        exit_status=int(end["status"]) if end["status"] else None,
        last_lines=tuple(lines[-LINES_MAX:]),
    )
