"""Samples the node and its VMs every period, and groups the samples into batches.

A source that fails or hangs does not stop the loop: it is skipped in this round and counted. The
caller passes both sources in, so this module depends on neither libvirt nor /proc.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from agent.telemetry.sample_buffer import SampleBuffer
from shared.errors import HypervisorError
from shared.messages.samples import Sample

log = logging.getLogger(__name__)

# Bulk statistics take milliseconds. A source that takes longer than this many periods hangs.
SOURCE_PERIODS_MAX = 1

VmSource = Callable[[], Awaitable[tuple[Sample, ...]]]
NodeSource = Callable[[], Awaitable[Sample | None]]


class Sampler:
    """Takes samples while ``run`` runs.

    ``node_source`` returns a sample, or None until the node has an id; it raises OSError when the
    kernel does not answer. ``vm_source`` is ``Hypervisor.samples``.
    """

    def __init__(
        self,
        node_source: NodeSource,
        vm_source: VmSource,
        buffer: SampleBuffer,
        *,
        sample_period_s: float,
        batch_period_s: float,
    ) -> None:
        assert 0 < sample_period_s <= batch_period_s, "a batch holds at least one round of samples"
        self.taken = 0
        self.failures = 0
        self.missed_rounds = 0
        self._node_source = node_source
        self._vm_source = vm_source
        self._buffer = buffer
        self._period_s = sample_period_s
        self._rounds_per_batch = max(1, round(batch_period_s / sample_period_s))
        self._latest: tuple[Sample, ...] = ()
        self._failing = False

    def latest(self) -> tuple[Sample, ...]:
        """Return the samples of the last round, the node's first."""
        return self._latest

    async def run(self) -> None:
        """Sample until cancelled; rounds that are due during a slow one are skipped."""
        loop = asyncio.get_running_loop()
        due_at = loop.time()
        rounds = 0
        while True:
            await self._round()
            rounds += 1
            if rounds % self._rounds_per_batch == 0:
                self._buffer.close_batch()
            due_at += self._period_s
            late_s = loop.time() - due_at
            if late_s > 0:
                missed = int(late_s // self._period_s) + 1
                self.missed_rounds += missed
                due_at += missed * self._period_s
            await asyncio.sleep(due_at - loop.time())

    async def _round(self) -> None:
        """Sample the node first, since its figures also show the effects of a hanging libvirt."""
        faults: list[Exception] = []
        samples: list[Sample] = []
        try:
            node = await self._node_source()
            if node is not None:
                samples.append(node)
        except OSError as error:
            faults.append(error)
        try:
            async with asyncio.timeout(self._period_s * SOURCE_PERIODS_MAX):
                samples.extend(await self._vm_source())
        except (HypervisorError, TimeoutError) as error:
            faults.append(error)
        self._buffer.add(samples)
        self._latest = tuple(samples)
        self.taken += len(samples)
        self.failures += len(faults)
        self._log(faults)

    def _log(self, faults: list[Exception]) -> None:
        """Log when sampling begins to fail and when it works again, not every five seconds."""
        if faults and not self._failing:
            log.warning("samples are missing: %s", "; ".join(map(repr, faults)))
        elif self._failing and not faults:
            log.info("samples are complete again")
        self._failing = bool(faults)
