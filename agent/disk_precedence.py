"""Gives all other work on a VM's disks precedence over its background work: a capture for its
standby, or a merge of its files while it is stopped.

libvirt runs one job on a guest at a time, and a helper that has a stopped VM's files open locks and
changes them. So other work calls ``interrupt`` first. A capture begins only while the reconciler
does not work on the VM, and no part of the agent that ``add_competitor`` has named does.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator

from agent.workqueue import WorkQueue
from shared.messages.protocol import Desired, Intent
from shared.messages.standby_orders import CaptureDisks
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# QEMU ends a capture within milliseconds. One that hangs must not keep its VM from being stopped.
INTERRUPT_LIMIT_S = 10.0 * TIMEOUT_FACTOR
# The reconciler looks at a VM in milliseconds.
RECONCILED_LIMIT_S = 0.4
_RECONCILED_PERIOD_S = 0.05


class _Use:
    """Background work of QEMU, a capture if there is an ``order``; ``end(why)`` ends it."""

    def __init__(self, end: Callable[[str], None], order: CaptureDisks | None = None) -> None:
        self.end = end
        self.order = order
        self._over = asyncio.Event()
        self._until_s: float | None = None

    def note_over(self) -> None:
        self._over.set()

    async def wait(self) -> None:
        """Return once it is over, or INTERRUPT_LIMIT_S after the first call."""
        if self._until_s is None:
            self._until_s = asyncio.get_running_loop().time() + INTERRUPT_LIMIT_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(self._until_s):
                await self._over.wait()


class Precedence:
    """``on_vm_gone(vm_id)`` is called for a VM that is no longer this node's."""

    def __init__(self, queue: WorkQueue) -> None:
        self._queue = queue
        self._uses: dict[str, _Use] = {}
        self._leftovers: _Use | None = None
        self._competitors: dict[str, Callable[[str], bool]] = {}
        self.on_vm_gone: Callable[[str], None] = lambda vm_id: None

    async def interrupt(self, vm_id: str, why: str) -> None:
        """Return once a VM's background work has ended; captured files travel on.

        Never fails. The caller has the VM's lock, or is a rival that has the VM by now.
        """
        if self._leftovers is not None:
            await self._leftovers.wait()
        use = self._uses.get(vm_id)
        if use is not None:
            log.info("%s: the background work on its disks is ended: %s", vm_id, why)
            use.end(why)
            await use.wait()

    async def interrupt_conflicting(self, desired: Desired) -> None:
        """Interrupt background work that does not go with a VM's desired state."""
        use = self._uses.get(desired.vm_id)
        if why := obstacle(desired, None if use is None else use.order):
            await self.interrupt(desired.vm_id, why)

    def is_used(self, vm_id: str) -> bool:
        """Return whether a VM has background work."""
        return vm_id in self._uses

    def add_competitor(self, what: str, has_vm: Callable[[str], bool]) -> None:
        """Begin no capture of a VM while ``has_vm(vm_id)``; ``what`` says what happens then."""
        self._competitors[what] = has_vm

    def busy_reason(self, vm_id: str) -> str:
        """Return what else works on a VM's disks at this moment; empty if nothing does."""
        if self._queue.is_processing(vm_id) or vm_id in self._uses:
            return "its node's agent works on it"
        return self.other_activity(vm_id)

    def other_activity(self, vm_id: str) -> str:
        """Return what a part that ``add_competitor`` has named does with a VM; empty if nothing."""
        return next((what for what, has_vm in self._competitors.items() if has_vm(vm_id)), "")

    async def until_reconciled(self, vm_id: str) -> None:
        """Wait a moment for the reconciler, if it works on a VM."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RECONCILED_LIMIT_S):
                while self._queue.is_processing(vm_id):  # noqa: ASYNC110 - rare, and short
                    await asyncio.sleep(_RECONCILED_PERIOD_S)

    @contextlib.contextmanager
    def using(
        self, vm_id: str, end: Callable[[str], None], order: CaptureDisks | None = None
    ) -> Iterator[None]:
        """Let QEMU do background work, right after ``busy_reason`` has found nothing.

        ``end(why)`` makes the block end soon.
        """
        use = self._uses[vm_id] = _Use(end, order)
        try:
            yield
        finally:
            del self._uses[vm_id]
            use.note_over()

    @contextlib.contextmanager
    def ending_leftovers(self) -> Iterator[None]:
        """Make ``interrupt`` wait for the block, which ends the captures of an earlier agent."""
        use = self._leftovers = _Use(lambda why: None)
        try:
            yield
        finally:
            self._leftovers = None
            use.note_over()


def obstacle(desired: Desired | None, order: CaptureDisks | None = None) -> str:
    """Return why a VM's desired state allows no capture, or not this one; empty if it does."""
    if desired is None or desired.intent not in (Intent.RUN, Intent.PAUSE, Intent.STOP):
        return "the VM is not on this node, or leaves it"
    if desired.migration is not None:
        return "the VM migrates"
    if desired.disks_change or desired.disks.lazy or desired.disks.move is not None:
        return "its disks are being changed"
    if order is None:
        return ""
    if desired.disks.change != order.disks.change:
        return "its disks have changed"
    is_to_run = desired.intent is not Intent.STOP
    if not order.generation:
        return "the VM starts" if is_to_run and desired.permitted else ""
    if not is_to_run or desired.generation != order.generation:
        return "the VM stops, or has started again"
    return ""
