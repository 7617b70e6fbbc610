"""Tests when a migration gets more downtime, and when it is aborted."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from agent.hypervisor.port import Transfer
from agent.migration.convergence import (
    DOWNTIME_FIRST_MS,
    DOWNTIME_STEPS,
    PASSES_BEFORE_STEPS,
    STALL_LIMIT_S,
    STEP_COOLDOWN_S,
    AbortReason,
    Convergence,
    nears_rekey,
)
from shared.text.units import GIB

TOTAL = 1000
POLL_PERIOD_S = 0.5


def at(remaining: int, *, total: int = TOTAL, iteration: int = PASSES_BEFORE_STEPS) -> Transfer:
    return Transfer(
        bytes_done=total - remaining,
        bytes_total=total,
        bytes_remaining=remaining,
        iteration=iteration,
        bytes_per_s=1.0,
    )


NOTHING_KNOWN = at(0, total=0, iteration=0)


def convergence(max_downtime_ms: int = 500, timeout_s: float = 10_000.0) -> Convergence:
    return Convergence(max_downtime_ms=max_downtime_ms, timeout_s=timeout_s, began_s=0.0)


def ladder(it: Convergence, iteration: int = PASSES_BEFORE_STEPS) -> list[int]:
    """Return each downtime that is allowed over ten cool-downs, with always less to move."""
    seen = [it.downtime_ms]
    looks = int(10 * STEP_COOLDOWN_S / POLL_PERIOD_S)
    for look in range(1, looks + 1):
        assert it.take(at(TOTAL - look, iteration=iteration), look * POLL_PERIOD_S) is None
        if it.downtime_ms != seen[-1]:
            seen.append(it.downtime_ms)
    return seen


def test_the_downtime_rises_in_equal_steps_to_the_limit() -> None:
    assert ladder(convergence(500)) == [150, 220, 290, 360, 430, 500]
    assert len(ladder(convergence(1000))) == DOWNTIME_STEPS + 1


def test_downtime_rises_only_after_a_cooldown() -> None:
    it = convergence()
    assert it.take(at(900), STEP_COOLDOWN_S - 0.1) is None
    assert it.downtime_ms == DOWNTIME_FIRST_MS
    it.take(at(899), STEP_COOLDOWN_S)
    first = it.downtime_ms
    assert first > DOWNTIME_FIRST_MS
    it.take(at(898), 2 * STEP_COOLDOWN_S - 0.1)
    assert it.downtime_ms == first


def test_downtime_does_not_rise_during_the_first_passes() -> None:
    assert ladder(convergence(), iteration=PASSES_BEFORE_STEPS - 1) == [DOWNTIME_FIRST_MS]


@pytest.mark.parametrize("limit_ms", [1, 100, 149, 150])
def test_downtime_limit_below_the_first_step_is_used_at_once(limit_ms: int) -> None:
    assert ladder(convergence(limit_ms)) == [limit_ms]


@given(
    limit_ms=st.integers(1, 10_000),
    looks=st.lists(
        st.tuples(
            st.floats(0.0, 60.0), st.integers(0, 2**40), st.integers(0, 2**40), st.integers(0, 9)
        ),
        max_size=60,
    ),
)
def test_allowed_downtime_never_exceeds_its_limit_and_never_shrinks(
    limit_ms: int, looks: list[tuple[float, int, int, int]]
) -> None:
    it = convergence(limit_ms)
    before, now_s = it.downtime_ms, 0.0
    assert 0 < before <= limit_ms
    for passed_s, remaining, total, iteration in looks:
        now_s += passed_s
        it.take(at(remaining, total=total, iteration=iteration), now_s)
        assert before <= it.downtime_ms <= limit_ms
        before = it.downtime_ms


def test_migration_is_aborted_after_its_timeout() -> None:
    it = convergence(timeout_s=60.0)
    assert it.take(at(10), 59.9) is None
    assert it.take(at(9), 60.0) is AbortReason.TIMED_OUT


def test_migration_is_aborted_when_it_stalls() -> None:
    it = convergence()
    assert it.take(at(500), 10.0) is None
    assert it.take(at(500), 10.0 + STALL_LIMIT_S - 0.1) is None
    assert it.take(at(501), 10.0 + STALL_LIMIT_S) is AbortReason.STALLED


def stalls_at_s(it: Convergence, pass_s: int, *, flows: bool = True) -> int:
    """Return when a transfer that never converges is aborted; QEMU throttles every second pass."""
    for now_s in range(0, 10_000, 5):
        passes = now_s // pass_s
        transfer = replace(
            at(500, iteration=1 + passes),
            bytes_done=now_s * flows,
            throttle_percent=min(99, passes // 2 * 10),
        )
        if it.take(transfer, now_s) is AbortReason.STALLED:
            return now_s
    pytest.fail("it never stalled")


@pytest.mark.parametrize("pass_s", [10, 200])
def test_migration_stalls_only_after_the_throttle_has_reached_its_maximum(pass_s: int) -> None:
    it = Convergence(max_downtime_ms=300, timeout_s=10_000, began_s=0.0, throttles=True)
    assert stalls_at_s(it, pass_s) - 20 * pass_s == pytest.approx(STALL_LIMIT_S, abs=5)


def test_migration_stalls_only_after_a_longer_downtime_has_been_tried() -> None:
    assert stalls_at_s(convergence(300), 200) == STALL_LIMIT_S
    assert stalls_at_s(convergence(5000), 200) == 400 + 4 * STEP_COOLDOWN_S + STALL_LIMIT_S


def test_migration_that_sends_nothing_stalls_although_the_throttle_could_rise() -> None:
    it = Convergence(max_downtime_ms=5000, timeout_s=10_000, began_s=0.0, throttles=True)
    assert stalls_at_s(it, 200, flows=False) == STALL_LIMIT_S


def test_progress_of_a_migration_restarts_the_stall_timeout() -> None:
    it = convergence()
    for round_number in range(5):
        now_s = round_number * (STALL_LIMIT_S - 1.0)
        assert it.take(at(500 - round_number), now_s) is None
    assert it.take(at(700), now_s + STALL_LIMIT_S - 1.0) is None, "a new pass begins higher"


def test_migration_cannot_stall_before_libvirt_reports_progress() -> None:
    """libvirt tells of nothing to move until the destination is ready; that is not "all moved"."""
    it = convergence()
    for look in range(4):
        assert it.take(NOTHING_KNOWN, look * STALL_LIMIT_S) is None
    began_s = 3 * STALL_LIMIT_S
    assert it.take(at(900, iteration=1), began_s) is None
    assert it.take(at(800, iteration=1), began_s + STALL_LIMIT_S) is None


def test_memory_that_follows_disks_is_measured_by_itself() -> None:
    """The last of the disks leaves less to move than memory does for a long time."""
    it = convergence()
    assert it.take(at(TOTAL, iteration=0), 0.0) is None
    assert it.take(at(1, iteration=0), 1.0) is None
    assert it.take(at(TOTAL, total=2 * TOTAL, iteration=1), 1.5) is None
    assert it.take(at(TOTAL - 1, total=2 * TOTAL, iteration=1), STALL_LIMIT_S) is None
    assert it.take(at(TOTAL - 2, total=2 * TOTAL, iteration=1), 2 * STALL_LIMIT_S - 1) is None
    assert it.take(at(TOTAL, iteration=2), 3 * STALL_LIMIT_S) is AbortReason.STALLED


def test_migration_is_aborted_when_its_disk_copy_stalls() -> None:
    it = convergence()
    assert it.take(at(500, iteration=0), 0.0) is None
    assert it.take(at(500, iteration=0), STALL_LIMIT_S) is AbortReason.STALLED


@pytest.mark.parametrize(
    ("sent_gib", "gib_per_s", "downtime_ms", "is_near"),
    [
        (59.5, 0.1, 300, False),
        (60, 0.1, 300, True),  # the link may become faster
        (54, 2, 300, False),
        (55, 2, 300, True),
        (39, 1, 10_000, False),
        (40, 1, 10_000, True),  # what is sent while the guest is paused
        (0, 10, 10_000, False),  # parallel connections
    ],
)
def test_transfer_is_aborted_before_the_limit_of_tls_13(
    sent_gib: float, gib_per_s: float, downtime_ms: int, is_near: bool
) -> None:
    transfer = replace(at(9), serial_bytes=int(sent_gib * GIB), bytes_per_s=gib_per_s * GIB)
    assert nears_rekey(transfer, downtime_ms) == is_near
