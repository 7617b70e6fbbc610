"""Tests when a direct copy gets another attempt, and what is deleted before it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Any, NamedTuple
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from agent.files.fetcher import (
    BEGIN_LIMIT_S,
    PAUSE_S,
    RESTARTS_MAX,
    RESUME_LIMIT_S,
    FileFetch,
    FileFetcher,
)
from agent.hypervisor.direct_copies import CopyOutdated, OnCopied
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.journals.migration import CopyFigures
from shared.messages.file_orders import FetchFiles, same_copies
from shared.messages.protocol import FilesOffer
from shared.messages.queries import MigrationNetworkDown, MigrationPath, PathCheck, PathTest

pytestmark = pytest.mark.virtual_clock

OFFER = FilesOffer(relay="one", tokens={"op-1.0": "token"}, direct=True)
FILES = tuple(same_copies("default", ("root.qcow2",)))
ORDER = FetchFiles(work="op-1", vm="vm-1", peer="one", offer=OFFER, files=FILES)


class Attempt(NamedTuple):
    """It records a checkpoint at ``percent``, unless that is None, and ends with ``error``."""

    percent: int | None
    error: type[HypervisorError] | None = HypervisorUnavailable


REFUSED, WHOLE = Attempt(None), Attempt(100, None)
OUTDATED, BROKEN = Attempt(60, CopyOutdated), Attempt(60, HypervisorError)
# How many attempts without progress use up a limit.
BEGINS, RESUMES = int(BEGIN_LIMIT_S / PAUSE_S), int(RESUME_LIMIT_S / PAUSE_S)


class Script:
    """A ``DirectCopies`` whose attempts are given. ``log`` has them, and the deletions."""

    def __init__(self, attempts: Sequence[Attempt], *, has_checkpoint: bool = False) -> None:
        self.attempts = list(attempts)
        self.has_checkpoint = has_checkpoint
        self.log: list[str] = []

    def is_in_ceph(self, file: object) -> bool:
        return False

    def can_resume(self, work: str) -> bool:
        return self.has_checkpoint

    async def fetch(self, order: FetchFiles, on_progress: OnCopied) -> None:
        self.log.append("resume" if self.has_checkpoint else "begin")
        percent, error = self.attempts.pop(0)
        if percent is not None:
            self.has_checkpoint = True
            on_progress(percent, 100, CopyFigures())
        if error is not None:
            raise error("scripted")

    async def forget(self, work: str) -> None:
        if self.has_checkpoint:
            self.log.append("forget")
        self.has_checkpoint = False

    async def clear(self) -> None:
        self.log.append("clear")

    async def succeeds(self: Any) -> bool:
        fetcher = FileFetcher(Mock(), Mock(), AsyncMock(), self)
        try:
            await fetcher.run(FileFetch(ORDER, self.clear))
        except HypervisorUnavailable:
            raise  # callers would take it for a passing fault
        except HypervisorError:
            return False
        return True


def creeping(until_percent: int) -> list[Attempt]:
    """Return attempts that take several limits in all, and make progress within each."""
    steps = range(10, until_percent, 10)
    return [attempt for at in steps for attempt in (Attempt(at), *[REFUSED] * (RESUMES // 2))]


RETRIES = {
    "progress": (creeping(100), True),
    "no progress, within the limit": ([Attempt(60)] * RESUMES, True),
    "no progress": ([Attempt(60)] * (RESUMES + 1), False),
    "back and forth": ([Attempt(60), Attempt(50)] * (RESUMES // 2) + [Attempt(60)], False),
    "no checkpoint, within the limit": ([REFUSED] * BEGINS, True),
    "no checkpoint": ([REFUSED] * (BEGINS + 1), False),
    "restarts": ([OUTDATED] * RESTARTS_MAX, True),
    "too many restarts": ([OUTDATED] * (RESTARTS_MAX + 1), False),
    "progress after a restart": ([OUTDATED, REFUSED, *creeping(60)], True),
    "a restart, then no checkpoint": ([OUTDATED, *[REFUSED] * BEGINS], False),
    "an error that is not passing": ([BROKEN], False),
}


@pytest.mark.parametrize(("attempts", "succeeds"), RETRIES.values(), ids=RETRIES)
async def test_copy_is_retried_while_it_makes_progress(
    attempts: list[Attempt], succeeds: bool
) -> None:
    script = Script([*attempts, WHOLE])
    assert await script.succeeds() is succeeds
    assert script.attempts == ([] if succeeds else [WHOLE])
    assert not script.has_checkpoint


@pytest.mark.parametrize(
    ("has_checkpoint", "attempts", "log"),
    [
        (False, [WHOLE], "clear begin forget"),
        (True, [WHOLE], "resume forget"),
        (False, [REFUSED, WHOLE], "clear begin clear begin forget"),
        (False, [Attempt(60), REFUSED, WHOLE], "clear begin resume resume forget"),
        (True, [OUTDATED, WHOLE], "resume forget clear begin forget"),
        (True, [BROKEN], "resume forget"),
    ],
)
async def test_files_are_deleted_only_while_they_have_no_checkpoint(
    has_checkpoint: bool, attempts: list[Attempt], log: str
) -> None:
    script = Script(attempts, has_checkpoint=has_checkpoint)
    await script.succeeds()
    assert script.log == log.split()


async def test_agent_that_stops_leaves_the_checkpoint_to_the_next() -> None:
    script = Script([Attempt(60), WHOLE])
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(script.succeeds(), PAUSE_S / 2)
    assert script.has_checkpoint


@pytest.mark.parametrize(
    ("failing", "attempts", "mtu_tests", "succeeds"),
    [
        (PathTest.MTU, [Attempt(50), Attempt(60)], 0, True),
        (PathTest.MTU, [REFUSED], 1, False),
        (PathTest.CONNECTION, [Attempt(60), REFUSED], 1, True),
        (PathTest.MTU, [Attempt(60), *[REFUSED] * RESUMES], RESUMES, False),
    ],
)
async def test_copy_that_can_resume_waits_for_the_migration_network(
    failing: PathTest, attempts: list[Attempt], mtu_tests: int, succeeds: bool
) -> None:
    tests: list[PathTest] = []

    async def check_path(path: MigrationPath, test: PathTest) -> PathCheck:
        tests.append(test)
        return PathCheck(fault="down" if test in (failing, PathTest.MTU) else "")

    script: Any = Script([*attempts, WHOLE])
    path = MigrationPath(local="a", remote="b", relay="b", ordinary_relay="one")
    fetch = FileFetch(replace(ORDER, offer=replace(OFFER, path=path)), script.clear)
    with contextlib.nullcontext() if succeeds else pytest.raises(MigrationNetworkDown):
        await FileFetcher(Mock(), Mock(check_path=check_path), AsyncMock(), script).run(fetch)
    assert (tests.count(PathTest.MTU), script.log.count("clear")) == (mtu_tests, 1)
