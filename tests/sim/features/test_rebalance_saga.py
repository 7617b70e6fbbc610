"""Rebalancings in the simulated cluster: what a run does when VMs, nodes and leaders change."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import timedelta

import pytest

from controlplane.features.rebalance.commands import requests
from controlplane.features.rebalance.schemas import MoveView, NewRebalance, RebalanceView
from controlplane.features.rebalance.services import get_rebalance, plan_rebalance, rebalance
from controlplane.services.history.operations import cancel_operation
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.journals.rebalancing import MoveState
from shared.model import OperationState
from tests.sim.bench import Bench, run
from tests.sim.cluster import ADMIN
from tests.worlds.sim.drain import refuse, replace_call
from tests.worlds.sim.node_loss import lose
from tests.worlds.sim.rebalance_saga import cordon, create, fill, spread

WAITING, MOVING, DONE = MoveState.WAITING, MoveState.MOVING, MoveState.DONE
DROPPED, FAILED = MoveState.DROPPED, MoveState.FAILED
END_LIMIT_S = 300.0


class Run:
    """A rebalancing that is under way, as a user sees it."""

    def __init__(self, bench: Bench, asked: OperationView) -> None:
        self._bench, self.asked = bench, asked

    async def seen(self) -> RebalanceView:
        return await get_rebalance(self._bench.cluster.context(), ADMIN, self.asked.id)

    async def until(self, holds: Callable[[RebalanceView], object]) -> RebalanceView:
        async with asyncio.timeout(300):
            while not holds(seen := await self.seen()):  # noqa: ASYNC110 - it is in a record
                await asyncio.sleep(0.02)
        return seen

    async def first_transfer(self) -> tuple[MoveView, ...]:
        await self._bench.until(lambda: bool(self._bench.on_the_move()), look_s=0.02)
        return (await self.seen()).moves

    async def ended(self) -> RebalanceView:
        await self._bench.ended(self.asked, END_LIMIT_S)
        return await self.seen()


def states(seen: RebalanceView) -> list[MoveState]:
    return [move.state for move in seen.moves]


async def begin(bench: Bench, new: NewRebalance = NewRebalance()) -> Run:  # noqa: B008 - frozen
    return Run(bench, await rebalance(bench.cluster.context(), ADMIN, new))


def test_run_moves_several_vms_at_once_and_leaves_an_empty_plan() -> None:
    async def story(bench: Bench) -> None:
        await fill(bench, 6, at_once=5)
        running = await begin(bench)
        seen = await running.until(lambda seen: states(seen).count(MOVING) == 2)
        assert states(seen) == [MOVING, MOVING, WAITING], "two may leave a node at once"
        ended = await running.ended()
        assert (ended.state, states(ended)) == (OperationState.SUCCEEDED, [DONE] * 3)
        assert spread(bench) == [3, 3]
        assert not (await plan_rebalance(bench.cluster.context(), ADMIN, NewRebalance())).moves
        await bench.settled()

    run(story)


def test_owner_stops_a_vm_that_waits_and_cancels_the_one_that_moves() -> None:
    async def story(bench: Bench) -> None:
        await fill(bench, 6)
        running, context = await begin(bench), bench.cluster.context()
        first, second, _ = (await running.until(lambda seen: MOVING in states(seen))).moves
        stop = await act_on_vm(context, ADMIN, second.name, VmAction.STOP)
        await cancel_operation(context, ADMIN, first.operation)
        assert (await bench.ended(stop)).state is OperationState.SUCCEEDED
        ended = await running.ended()
        assert (ended.state, states(ended)) == (OperationState.SUCCEEDED, [DROPPED, DROPPED, DONE])
        assert "cancelled by" in ended.moves[0].outcome
        assert ended.notes == ("1 of 3 moves completed: 2 dropped, 0 failed",)

    run(story)


def test_cancel_lets_the_move_under_way_finish() -> None:
    async def story(bench: Bench) -> None:
        await fill(bench, 6)
        running = await begin(bench)
        await running.first_transfer()
        await cancel_operation(bench.cluster.context(), ADMIN, running.asked.id)
        ended = await running.ended()
        assert (ended.state, states(ended)) == (OperationState.CANCELLED, [DONE, DROPPED, DROPPED])
        assert spread(bench) == [1, 5]

    run(story)


@pytest.mark.long
def test_deadline_ends_a_run_after_its_move(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "REBALANCE_DEADLINE", timedelta(seconds=1))

    async def story(bench: Bench) -> None:
        await fill(bench, 6)
        ended = await (await begin(bench)).ended()
        assert ended.error is not None
        assert (ended.error.code, states(ended)) == ("deadline_exceeded", [DONE, DROPPED, DROPPED])

    run(story)


def test_new_leader_goes_on_with_the_same_plan() -> None:
    async def story(bench: Bench) -> None:
        await fill(bench, 6)
        running = await begin(bench)
        planned = await running.first_transfer()
        (replica,) = bench.cluster.replicas.values()
        replica.crash()
        replica.start()
        await bench.cluster.until_ready()
        ended = await running.ended()
        assert states(ended) == [DONE] * 3
        assert [move.vm for move in ended.moves] == [move.vm for move in planned]
        assert ended.moves[0].operation == planned[0].operation
        await bench.settled()

    run(story)


def test_three_failures_in_a_row_end_the_run() -> None:
    async def story(bench: Bench) -> None:
        home, _ = await fill(bench, 8)
        replace_call(bench.cluster.nodes[home], "migrate", refuse)
        ended = await (await begin(bench)).ended()
        assert ended.error is not None
        assert (ended.error.code, len(ended.error.errors)) == ("rebalance_failed", 3)
        assert states(ended) == [FAILED, FAILED, FAILED, DROPPED]
        assert spread(bench) == [8]

    run(story)


@pytest.mark.long
def test_migration_that_hangs_on_a_silent_node_holds_up_nothing() -> None:
    async def story(bench: Bench) -> None:
        await fill(bench, 4, 4)
        running = await begin(bench)
        hangs = (await running.first_transfer())[0].source_name
        bench.cluster.nodes[hangs].lose_power()  # without its agent, libvirt would finish it
        ended = await running.ended()
        assert ended.state is OperationState.SUCCEEDED
        outcomes = {(move.source_name == hangs, move.state) for move in ended.moves}
        assert outcomes == {(True, DROPPED), (False, DONE)}
        assert "is left to finish" in ended.moves[0].outcome
        bench.cluster.nodes[hangs].boot()
        await bench.settled()

    run(story, nodes=3)


async def begin_after_loss(bench: Bench) -> Run:
    _, other = await fill(bench, 2)
    await lose(bench, bench.cluster.nodes[other])
    bench.cluster.nodes[other].boot()
    await bench.cluster.until_ready()
    return await begin(bench)


def test_no_move_begins_after_a_loss_although_the_node_is_back() -> None:
    async def story(bench: Bench) -> None:
        running = await begin_after_loss(bench)
        await asyncio.sleep(10)
        seen = await running.seen()
        assert (seen.moves, "a node was lost" in seen.notes[0]) == ((), True)

    run(story)


@pytest.mark.long
def test_run_goes_on_15_minutes_after_a_loss() -> None:
    async def story(bench: Bench) -> None:
        running = await begin_after_loss(bench)
        await asyncio.sleep(14 * 60)
        assert not (await running.seen()).moves
        ended = await running.ended()
        assert (states(ended), ended.notes) == ([DONE], ())

    run(story)


@pytest.mark.long
def test_moves_to_a_node_that_is_cordoned_meanwhile_are_dropped() -> None:
    async def story(bench: Bench) -> None:
        _, other = await fill(bench, 6)
        running = await begin(bench)
        await running.first_transfer()
        await cordon(bench, [other])
        ended = await running.ended()
        assert states(ended) == [DONE, DROPPED, DROPPED]
        assert ended.moves[1].outcome == f"node {other} is cordoned"

    run(story)


async def begin_for_large_vm(bench: Bench) -> tuple[Run, OperationView]:
    await fill(bench, 3, 3, memory_mib=1024)
    large = await create(bench, "large", 5632)
    await asyncio.sleep(5)
    return await begin(bench, NewRebalance(for_vm="large")), large


def test_run_for_a_vm_ends_when_it_has_its_place() -> None:
    async def story(bench: Bench) -> None:
        running, large = await begin_for_large_vm(bench)
        ended = await running.ended()
        assert (ended.state, set(states(ended))) == (OperationState.SUCCEEDED, {DONE})
        assert bench.places()["large"] == ended.room_on_name
        assert (await bench.ended(large)).state is OperationState.SUCCEEDED

    run(story)


@pytest.mark.long
def test_run_for_a_vm_ends_when_the_vm_is_stopped() -> None:
    async def story(bench: Bench) -> None:
        running, _ = await begin_for_large_vm(bench)
        await running.first_transfer()
        await act_on_vm(bench.cluster.context(), ADMIN, "large", VmAction.STOP)
        ended = await running.ended()
        assert ended.error is not None
        assert (ended.error.code, states(ended)) == ("superseded", [DONE, DROPPED])

    run(story)


def test_run_for_a_vm_gives_the_room_up_when_a_move_is_not_made() -> None:
    async def story(bench: Bench) -> None:
        running, _ = await begin_for_large_vm(bench)
        first, _ = (await running.until(lambda seen: MOVING in states(seen))).moves
        await cancel_operation(bench.cluster.context(), ADMIN, first.operation)
        ended = await running.ended()
        assert ended.error is not None
        assert (ended.error.code, states(ended)) == ("room_not_made", [DROPPED, DROPPED])

    run(story)
