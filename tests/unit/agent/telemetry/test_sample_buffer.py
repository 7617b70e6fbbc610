"""Tests the buffer of unsent samples: order, numbers, acknowledgement, absent replicas."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.telemetry import sample_buffer as module
from agent.telemetry.sample_buffer import SampleBuffer
from shared.messages.samples import Sample


def samples(count: int, at: float = 0.0) -> list[Sample]:
    return [Sample(object=f"vm-{i}", at=at) for i in range(count)]


def filled(batches: int, retention_batches: int = 30) -> SampleBuffer:
    buffer = SampleBuffer(batch_period_s=1.0, retention_s=float(retention_batches))
    for i in range(1, batches + 1):
        buffer.add(samples(2, at=float(i)))
        buffer.close_batch()
    return buffer


async def numbers(buffer: SampleBuffer, count: int) -> list[int]:
    return [(await buffer.next_batch()).number for _ in range(count)]


def read_next(buffer: SampleBuffer) -> int | None:
    """Return the number that ``next_batch`` answers at once, None if it would wait."""
    waiting = buffer.next_batch()
    try:
        waiting.send(None)
    except StopIteration as answer:
        return int(answer.value.number)
    waiting.close()
    return None


async def test_batches_come_in_order_and_once() -> None:
    buffer = filled(3)
    assert await numbers(buffer, 3) == [1, 2, 3]
    assert read_next(buffer) is None
    assert len(buffer) == 3, "handed out is not taken"


async def test_an_empty_batch_is_not_sent() -> None:
    buffer = filled(0)
    buffer.close_batch()
    assert len(buffer) == 0
    assert read_next(buffer) is None


async def test_the_reader_waits_for_the_next_batch() -> None:
    buffer = filled(0)
    reader = asyncio.create_task(buffer.next_batch())
    buffer.add(samples(1))
    await asyncio.sleep(0)
    assert not reader.done(), "the batch is still open"
    buffer.close_batch()
    assert (await reader).samples == tuple(samples(1))


async def test_acknowledgement_is_cumulative_and_never_runs_ahead() -> None:
    buffer = filled(5)
    await numbers(buffer, 3)
    buffer.acknowledge(2)
    assert len(buffer) == 3
    buffer.acknowledge(1)
    assert len(buffer) == 3
    buffer.acknowledge(99)
    assert len(buffer) == 2, "batches 4 and 5 were never handed out"
    assert await numbers(buffer, 2) == [4, 5]


async def test_after_a_rewind_what_was_not_acknowledged_comes_again() -> None:
    buffer = filled(4)
    await numbers(buffer, 3)
    buffer.acknowledge(1)
    buffer.rewind()
    assert await numbers(buffer, 3) == [2, 3, 4]
    buffer.rewind()
    buffer.acknowledge(4)
    assert len(buffer) == 3, "an answer of the connection before"


async def test_the_oldest_makes_room_and_is_counted() -> None:
    buffer = filled(7, retention_batches=3)
    assert (len(buffer), buffer.dropped) == (3, 8)
    batch = await buffer.next_batch()
    assert (batch.number, batch.dropped) == (5, 8)


async def test_dropping_what_was_handed_out_does_not_repeat_or_skip() -> None:
    buffer = filled(3, retention_batches=3)
    await numbers(buffer, 2)
    for _ in range(2):
        buffer.add(samples(1))
        buffer.close_batch()
    assert await numbers(buffer, 3) == [3, 4, 5]
    buffer.rewind()
    assert await numbers(buffer, 3) == [3, 4, 5]


async def test_samples_are_bounded_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "SAMPLES_MAX", 5)
    buffer = filled(4)
    assert (len(buffer), buffer.dropped) == (2, 4)


async def test_a_full_batch_is_sealed_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BATCH_SAMPLES_MAX", 3)
    buffer = filled(0)
    buffer.add(samples(7))
    buffer.close_batch()
    sizes = [len((await buffer.next_batch()).samples) for _ in range(3)]
    assert sizes == [3, 3, 1]


@given(st.lists(st.sampled_from(["fill", "fill", "read", "acknowledge", "rewind"]), max_size=60))
def test_every_sample_is_acknowledged_waiting_or_counted_as_dropped(steps: list[str]) -> None:
    """Whatever comes in whatever order: each sample is acknowledged, waiting or counted."""

    async def story() -> None:
        buffer = filled(0, retention_batches=4)
        read: list[int] = []
        made = taken = 0
        for step in steps:
            waiting = len(buffer)
            if step == "fill":
                made += 1
                buffer.add(samples(1))
                buffer.close_batch()
            elif step == "rewind":
                buffer.rewind()
                read = []
            elif step == "acknowledge":
                buffer.acknowledge(read[-1] if read else made)
                taken += waiting - len(buffer)
            elif (number := read_next(buffer)) is not None:
                read.append(number)
            assert made == taken + len(buffer) + buffer.dropped
            assert len(buffer) <= 4
            assert read == sorted(set(read)), "in order, none twice without a rewind"

    asyncio.run(story())
