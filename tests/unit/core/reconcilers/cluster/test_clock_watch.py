"""Tests when the leader doubts its clock."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from controlplane.commands.node.nodes import SetNodeState
from controlplane.reconcilers.cluster.clock_watch import (
    SETTLE_S,
    WITNESS_WAIT_S,
    ClockJudge,
    WatchClocks,
)
from shared.model import NodeState
from shared.parts.restores import ClockDoubt
from shared.records.cluster import Cluster
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import BORN, LEADER, CoreWorld

TRUE = BORN.timestamp()


class Machine:
    """A leader's clock, whose date is wrong by ``off_s``, and its judge."""

    def __init__(self, off_s=0, known=None):
        self.elapsed_s, self.off_s = 0, off_s
        self.judge = ClockJudge(self, known)

    def now(self):
        return BORN + timedelta(seconds=self.elapsed_s + self.off_s)

    def boottime_s(self):
        return self.elapsed_s

    def poll(self, *nodes_off_s, after_s=1, expected=None):
        self.elapsed_s += after_s
        origins = [TRUE + off_s for off_s in nodes_off_s]
        return self.judge.observe(origins, len(origins) if expected is None else expected)

    @property
    def holds(self):
        return self.judge.hold(self.now()) is not None


@pytest.mark.parametrize(
    ("leader", "nodes", "holds"),
    [
        (0, (0, 0, 0), False),
        (120, (0, 0, 0), False),
        (121, (0, 0, 0), True),
        (-121, (0, 0, 0), True),
        (0, (900,), True),
        (0, (900, 0), False),
        (0, (900, -900, 0), True),
        (0, (900, 0, 0), False),
        (900, (900, 900), False),
    ],
)
def test_leader_doubts_its_clock_if_more_nodes_contradict_than_agree(leader, nodes, holds):
    machine = Machine(leader)
    assert (machine.poll(*nodes) is not None, machine.holds) == (holds, holds)


@pytest.mark.parametrize("nodes", [(), (0, 0)])
@pytest.mark.parametrize("jump_s", [36_000, -36_000])
def test_jump_holds_before_the_next_poll_and_until_it_is_corrected(nodes, jump_s):
    machine = Machine()
    machine.poll(*nodes)
    machine.off_s = jump_s
    assert machine.holds
    assert machine.poll(*nodes).ahead_s == jump_s
    machine.off_s = 0
    assert not machine.holds
    assert machine.poll(*nodes) is None


@pytest.mark.parametrize(("nodes", "holds"), [((), False), ((0,), True)])
def test_only_a_lone_machine_believes_a_time_that_it_has_kept_for_an_hour(nodes, holds):
    machine = Machine()
    machine.poll(*nodes)
    machine.off_s = 900
    machine.poll(*nodes)
    machine.poll(*nodes, after_s=SETTLE_S - 1)
    assert machine.holds
    machine.poll(*nodes)
    assert machine.holds is holds


def test_second_jump_of_a_lone_machine_restarts_the_hour():
    machine = Machine()
    for machine.off_s in (0, 900, 1800):
        machine.poll(after_s=SETTLE_S - 1)
    assert machine.poll(after_s=SETTLE_S - 1).detail.endswith("jumped forward by 1800 s")


def test_slow_drift_of_a_lone_machine_is_no_jump():
    machine = Machine()
    for machine.off_s in range(0, 1000, 100):
        assert machine.poll() is None


def test_nodes_that_disconnect_still_contradict_the_leader():
    machine = Machine(900)
    machine.poll(0, 0, after_s=2 * SETTLE_S)
    assert machine.poll(after_s=SETTLE_S - 1).ahead_s == 900


def test_new_leader_waits_for_half_of_the_nodes_or_for_a_minute():
    answered, unanswered = Machine(), Machine()
    assert answered.holds
    answered.poll(0, expected=4)
    assert answered.holds
    answered.poll(0, 0, expected=4)
    assert not answered.holds
    unanswered.poll(expected=4, after_s=WITNESS_WAIT_S - 1)
    assert unanswered.holds
    unanswered.poll(expected=4)
    assert not unanswered.holds


def test_restarted_replica_of_a_lone_machine_continues_its_doubt():
    machine = Machine(900, ClockDoubt(since=BORN, ahead_s=900))
    assert machine.poll().ahead_s == 900
    machine.off_s = 0
    assert machine.poll() is None


def test_replica_trusts_a_clock_that_was_put_back_while_it_was_down():
    known = ClockDoubt(since=BORN + timedelta(seconds=900), ahead_s=900)
    assert Machine(0, known).poll() is None


def test_lone_machine_trusts_a_return_to_its_earlier_time_after_the_hour():
    machine = Machine()
    machine.off_s = 900
    machine.poll()
    assert machine.poll(after_s=SETTLE_S) is None
    machine.off_s = 0
    assert machine.poll() is None


@pytest.mark.parametrize(
    ("heartbeats", "telemetry", "state", "holds"),
    [
        ((0, None, None), (900, 900), NodeState.READY, True),
        ((900, None, None), (0, 0), NodeState.READY, False),
        ((None, None, None), (), NodeState.SILENT, True),
    ],
)
async def test_older_agents_and_nodes_that_are_yet_to_connect_count(
    heartbeats, telemetry, state, holds
):
    world, machine = CoreWorld(), Machine()
    world.state.put(Cluster(id="c", cell="abc123", created_at=BORN, schema_level=6), 1)
    node_ids = [world.node_id, world.join("n2"), world.join("n3")]
    for node_id in node_ids:
        world.apply(SetNodeState(node_id=node_id, state=state, by=LEADER))
    dates = {n: TRUE + off for n, off in zip(node_ids, heartbeats, strict=True) if off is not None}

    async def latest(asked):
        return {n: SimpleNamespace(at=TRUE + off) for n, off in zip(asked, telemetry, strict=True)}

    sessions = SimpleNamespace(date_s=dates.get, greeted=lambda _: True)
    term = term_parts(state=world.state, sessions=sessions, clock=machine)
    await WatchClocks(term, machine.judge, latest, "leader's boot").reconcile()
    assert machine.holds is holds
