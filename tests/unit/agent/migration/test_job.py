"""Tests when the monitor of a live migration aborts it, and closes its disk copies."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from agent.hypervisor.port import Transfer
from agent.migration.job import MigrationJob, monitor
from shared.errors import HypervisorUnavailable
from shared.messages.queries import MigrationNetworkDown, PathCheck, PathTest
from tests.worlds.core.world import desired

pytestmark = pytest.mark.virtual_clock

STALLED = Transfer(bytes_done=1, bytes_total=9, bytes_remaining=8, iteration=0, bytes_per_s=0)
PREPARING = Transfer(bytes_done=0, bytes_total=0, bytes_remaining=0, iteration=0, bytes_per_s=0)
BLOCKED = HypervisorUnavailable("no answer")


async def watch(
    job: MigrationJob, seen: object, seconds: float, failing: PathTest | None, **hypervisor: Mock
) -> Mock:
    """Return the hypervisor of a migration with local disks, whose transfer is always ``seen``."""

    async def check_path(path: object, test: PathTest) -> PathCheck:
        return PathCheck(fault="down" if test in (failing, PathTest.MTU) else "")

    driver = AsyncMock(transfer=AsyncMock(side_effect=[seen] * 1000), **hypervisor)
    order = Mock(copied=("root",), connections=1, max_downtime_ms=0, timeout_s=3600)
    order.configure_mock(auto_converge=False, rebalances=False, **{"target.fetched_bytes": 0})
    if failing is None:
        order.target = None
    relays = Mock(check_path=check_path)
    await monitor(job, driver, relays, desired(), order, lambda: asyncio.sleep(seconds), Mock())
    return driver


@pytest.mark.parametrize(
    ("seen", "failing", "seconds", "is_down", "aborts"),
    [
        (STALLED, PathTest.CONNECTION, 11, True, True),
        (STALLED, PathTest.MTU, 16, False, False),
        (STALLED, PathTest.MTU, 26, True, True),
        (PREPARING, PathTest.CONNECTION, 6, True, True),
        (PREPARING, PathTest.MTU, 120, False, False),
        (PREPARING, PathTest.MTU, 310, True, True),
        (None, PathTest.MTU, 310, False, False),
        (BLOCKED, PathTest.CONNECTION, 30, True, False),
        (BLOCKED, PathTest.MTU, 30, False, False),
    ],
)
async def test_stall_is_blamed_on_the_network_only_for_a_fault(
    seen: object, failing: PathTest, seconds: float, is_down: bool, aborts: bool
) -> None:
    job = MigrationJob()
    driver = await watch(job, seen, seconds, failing)
    assert (job.fault and job.fault.code) == (MigrationNetworkDown.code if is_down else None)
    assert job.cancel_requested == driver.close_migration_disks.called == aborts


@pytest.mark.parametrize(
    ("seen", "seconds", "abort_error", "closes"),
    [
        (STALLED, 9, None, False),
        (STALLED, 12, None, True),
        (None, 12, None, True),
        (STALLED, 30, BLOCKED, False),
        (BLOCKED, 30, None, False),
    ],
)
async def test_disk_copies_are_closed_only_after_an_accepted_abort(
    seen: object, seconds: float, abort_error: Exception | None, closes: bool
) -> None:
    job, abort = MigrationJob(), AsyncMock(side_effect=abort_error)
    job.cancel_requested = True
    driver = await watch(job, seen, seconds, None, abort_migration=abort)
    assert driver.close_migration_disks.called == closes
