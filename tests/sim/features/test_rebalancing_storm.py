"""Rebalancing among faults, lost nodes, an upgrade and a restore, seed by seed."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from shared.journals.rebalancing import MoveState, RebalanceJournal
from tests.sim.observers.events import SimEvent
from tests.sim.planted import REBALANCES
from tests.sim.simulation import simulate
from tests.sim.workloads.losses import LossSettings
from tests.sim.workloads.rebalances import Rebalances
from tests.worlds.sim.restore_storm import Storm, check, play, unsettled

STORM = replace(
    REBALANCES, operations=20, faults=15, losses=LossSettings(count=1), duration_s=300.0
)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(16))
def test_rebalancing_keeps_every_invariant_among_many_faults(seed: int) -> None:
    outcome = simulate(seed, STORM)
    assert not outcome.violated, outcome.complaint


def test_the_load_has_runs_that_move_vms() -> None:
    outcome = simulate(0, REBALANCES)
    assert not outcome.violated, outcome.complaint
    assert outcome.outcomes["planned move done"] >= 3


class RestoredRun(Storm):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, nodes=4, node_memory_mib=4096, kvm=True)
        self.users = Rebalances(self.cluster, self.judge.replay, seed)

    def _judge(self, event: SimEvent) -> None:
        super()._judge(event)
        self.users.happened()


async def restore_during_a_run(it: RestoredRun) -> None:
    """Back up while a run moves VMs, let it go on for a while, and restore that backup."""
    replay = it.judge.replay
    await it.cluster.start()
    await it.users.begin()
    users = asyncio.create_task(it.users.run(600))
    await it.until(lambda: bool(it.users.open_moves()), 600)
    await it.pause(1)
    backup = await it.backed_up()
    await it.pause(it.rng.choice((1, 10)))
    await it.disaster.lose_etcd()
    users.cancel()
    await asyncio.gather(users, return_exceptions=True)
    await it.pause(20)
    await it.disaster.restore(backup)
    before = it.guests()
    for replica in it.cluster.replicas.values():
        replica.crash()
    it.disaster.start_replicas()
    it.heal()
    await it.disaster.until_recovered(400)
    await asyncio.sleep(30)
    check(it, before)
    await it.users.run(30)
    await it.users.delete_waiting()
    await it.until(lambda: not unsettled(it), 900, look_s=5)
    ended = [each.saga for each in replay.finished.values()]
    states = {m.state for each in ended if isinstance(each, RebalanceJournal) for m in each.moves}
    assert not states & {MoveState.WAITING, MoveState.MOVING}


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.long if seed else ()) for seed in range(12)]
)
def test_no_guest_is_lost_or_doubled_by_a_restore_during_a_run(seed: int) -> None:
    play(lambda: RestoredRun(seed), restore_during_a_run)
