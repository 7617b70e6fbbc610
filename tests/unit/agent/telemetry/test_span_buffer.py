"""Tests that an agent's spans are bounded, and stay until a replica has accepted them."""

from __future__ import annotations

import pytest

from agent.telemetry.span_buffer import REPEATS_MAX, SpanBuffer
from shared.errors import HypervisorError
from shared.messages.telemetry import Batch
from shared.runtime.span_data import AGENT_SPANS_MAX, Span
from shared.runtime.spans import below, span

TRACE, PARENT = "ab" * 16, "cd" * 8


def call(buffer: SpanBuffer, parent: str = PARENT) -> None:
    with below(buffer.parent(TRACE, parent)), span("libvirt start"):
        pass


def sent(buffer: SpanBuffer, number: int) -> tuple[Span, ...]:
    return buffer.attach(Batch(number=number, samples=())).spans


def test_nothing_is_recorded_unless_the_leader_names_a_span() -> None:
    buffer = SpanBuffer()
    call(buffer, "")

    assert sent(buffer, 1) == ()


def test_only_unacknowledged_spans_are_sent_again() -> None:
    buffer = SpanBuffer()
    call(buffer)
    sent(buffer, 1)
    call(buffer)
    second = sent(buffer, 2)
    buffer.acknowledge(1)
    buffer.rewind()

    assert sent(buffer, 3) == second != ()


def test_polls_are_limited_but_a_later_failure_is_recorded_with_its_code() -> None:
    buffer = SpanBuffer()
    with below(buffer.parent(TRACE, PARENT)):
        for _ in range(100):
            with span("libvirt transfer"):
                pass
        with pytest.raises(HypervisorError), span("libvirt transfer"):
            raise HypervisorError("a text with a secret")

    assert [span.error for span in sent(buffer, 1)] == [""] * REPEATS_MAX + [HypervisorError.code]


def test_a_full_buffer_drops_and_counts() -> None:
    buffer = SpanBuffer()
    for _ in range(AGENT_SPANS_MAX + 3):
        call(buffer)

    batch = buffer.attach(Batch(number=1, samples=()))
    buffer.acknowledge(1)
    call(buffer)

    assert (len(batch.spans), batch.spans_dropped) == (AGENT_SPANS_MAX, 3)
    assert len(sent(buffer, 2)) == 1
