"""Buffers samples that no replica has accepted yet, in a bounded queue of numbered batches.

While no replica answers, the oldest batch is evicted for the newest, and its samples are counted as
dropped; the sampler never blocks. A batch leaves the queue only once it is acknowledged or dropped,
so a broken connection causes repetition, never a gap. The buffer is in memory only: unsent samples
are lost with the process, and numbers start at 1 with each ``incarnation`` of it.

One task fills (``add``, ``close_batch``), one empties (``next_batch``, ``acknowledge``,
``rewind``).
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Iterable

from msgspec.structs import replace

from shared.messages.samples import Sample
from shared.messages.telemetry import Batch

# A replica's restart or an election takes seconds, and an upgrade with problems takes minutes. Half
# of any older samples would be outside the control plane's ten-minute windows anyway.
RETENTION_S = 300.0

# A node with 500 VMs makes 30,000 samples in that time; at about 0.5 kB each this is 20 MB.
SAMPLES_MAX = 40_000

# At most 150 bytes each on the wire: 1.5 MB of the 4 MiB that a message may have.
BATCH_SAMPLES_MAX = 10_000


class SampleBuffer:
    """A queue of batches; ``dropped`` counts the samples dropped since the start."""

    def __init__(self, batch_period_s: float, retention_s: float = RETENTION_S) -> None:
        assert batch_period_s > 0, "the batch period is positive"
        self.dropped = 0
        self._batches_max = max(1, math.ceil(retention_s / batch_period_s))
        self._open: list[Sample] = []
        self._batches: deque[Batch] = deque()
        self._samples = 0
        self._last_number = 0
        self._sent = 0
        self._filled = asyncio.Event()

    def __len__(self) -> int:
        """Return the number of batches that are not acknowledged."""
        return len(self._batches)

    def add(self, samples: Iterable[Sample]) -> None:
        """Put samples into the open batch, which is closed early when it is full."""
        for sample in samples:
            self._open.append(sample)
            if len(self._open) >= BATCH_SAMPLES_MAX:
                self.close_batch()

    def close_batch(self) -> None:
        """Close the open batch and number it; do nothing if it is empty."""
        if not self._open:
            return
        self._last_number += 1
        self._batches.append(Batch(number=self._last_number, samples=tuple(self._open)))
        self._samples += len(self._open)
        self._open.clear()
        while len(self._batches) > self._batches_max or self._samples > SAMPLES_MAX:
            self.dropped += self._remove_oldest()
        self._filled.set()

    async def next_batch(self) -> Batch:
        """Wait for and return the oldest batch that was not returned since the last rewind."""
        while (batch := self._first_after(self._sent)) is None:
            self._filled.clear()
            await self._filled.wait()
        self._sent = batch.number
        return replace(batch, dropped=self.dropped)

    def acknowledge(self, number: int) -> None:
        """Remove every batch up to ``number`` that was sent."""
        while self._batches and self._batches[0].number <= min(number, self._sent):
            self._remove_oldest()

    def rewind(self) -> None:
        """Return the unacknowledged batches again: the connection that carried them has ended."""
        self._sent = 0
        self._filled.set()

    def _first_after(self, number: int) -> Batch | None:
        if not self._batches or self._batches[-1].number <= number:
            return None
        # Numbers in the queue have no gaps, so the first one gives the position.
        return self._batches[max(0, number + 1 - self._batches[0].number)]

    def _remove_oldest(self) -> int:
        samples = len(self._batches.popleft().samples)
        self._samples -= samples
        return samples
