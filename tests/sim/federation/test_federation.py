"""Three whole cells: rights end in time and stay within their limits, and no VM is made twice."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest

from tests.sim.federation import planted
from tests.sim.federation.rights import CONTACT_S, Violation
from tests.sim.federation.storm import IN_MEMBERS, MEMBERS, Storm, play

Story = Callable[[Storm], Awaitable[None]]

SEEDS_ALWAYS, SEEDS_LONG = 2, 40
# A planted bug that this many seeds do not find is not found.
SEEDS_SEARCHED = 10


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=() if seed < SEEDS_ALWAYS else pytest.mark.long)
        for seed in range(SEEDS_LONG)
    ],
)
def test_invariants_hold_amid_faults(seed: int) -> None:
    storm = play(seed)
    assert storm.created, storm.refusals


@pytest.mark.parametrize("victim", ["berlin", "rome"])
@pytest.mark.parametrize("stride", [150, pytest.param(7, marks=pytest.mark.long)])
def test_leader_is_killed_all_through_joining_creating_and_leaving(
    victim: str, stride: int
) -> None:
    """Each round kills it ``stride`` awaits later, until it has outlived all three."""

    async def story(storm: Storm) -> None:
        cell = storm.hub if victim == storm.hub.name else storm.members[victim]
        doomed: list[Any] = []

        def doom() -> None:
            doomed.append(cell.doom_leader(steps))

        async def recover() -> None:
            cell.spare()
            await storm.until(lambda: cell.is_working() and len(cell.serving_states()) > 1)

        steps, deaths = 0, 1
        while deaths:
            doomed.clear()
            await storm.join("rome", doom)
            await recover()
            await asyncio.sleep(CONTACT_S)
            doom()
            await storm.create(IN_MEMBERS)
            await recover()
            doom()
            await storm.leave("rome")
            await recover()
            deaths = sum(not process.alive for process in doomed)
            assert deaths == 3 or steps
            steps += stride
        assert not storm.refusals
        await storm.settle()

    play(0, story)


async def _changes_of_rights(storm: Storm) -> None:
    for name in MEMBERS:
        await storm.join(name)
    storm.faults.rage()
    await storm.administer(120)


async def _creations(storm: Storm) -> None:
    for name in MEMBERS:
        await storm.join(name)
    storm.faults.rage()
    for _ in range(20):
        await storm.create()
    await storm.settle()


async def _restore(storm: Storm) -> None:
    for name in MEMBERS:
        await storm.join(name)
    await storm.administer(20)
    await storm.settle()
    backup = await storm.back_up()
    await storm.administer(30)
    await storm.settle()
    await storm.restore(*backup)
    await storm.settle(is_exact=False)


@pytest.mark.parametrize(
    ("bug", "story", "finding"),
    [
        (planted.default_is_the_same_everywhere, _changes_of_rights, "tenant not shared"),
        (planted.older_copy_wins, _changes_of_rights, "outlives its end"),
        (planted.lost_answer_frees_the_choice, _creations, "created twice"),
        (planted.any_refusal_frees_the_choice, _creations, "created twice"),
        (planted.restored_hub_is_believed, _restore, "by the restore"),
    ],
)
def test_planted_bug_is_found(
    bug: Callable[[], AbstractContextManager[Any]], story: Story, finding: str
) -> None:
    def search() -> None:
        for seed in range(SEEDS_SEARCHED):
            play(seed, story)

    with bug(), pytest.raises(Violation, match=finding):
        search()
