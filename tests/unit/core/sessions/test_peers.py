"""Tests requests between replicas: access, answers, and how answers are combined."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetCordon
from controlplane.reconcilers.cluster.history import CopyHistory
from controlplane.sessions.follower_sync import Following
from controlplane.sessions.peer_messages import (
    AgentList,
    CommandResult,
    Exchange,
    Exchanged,
    FiguresRead,
    ForwardedCommand,
    PeerAnswer,
    PeerRefused,
    PeerRequest,
    ReadFigures,
    ReadHistory,
    Segment,
)
from controlplane.sessions.peer_tickets import PeerTickets
from controlplane.sessions.peers import PeerAnswers
from controlplane.store.history import Reach
from controlplane.telemetry.figure_table import FigureTable
from shared.errors import (
    RecordUnreadable,
    Unauthenticated,
    Unavailable,
)
from shared.messages.samples import Sample
from shared.transport.tls import Identity, ProcessRole
from tests.worlds.api.console_tickets import ALLOWED
from tests.worlds.core.peers import Replica, event
from tests.worlds.core.world import BORN, CELL, USER

R2 = Identity(CELL, ProcessRole.REPLICA, "r2")
CORDON = SetCordon(node_id="node-1", cordoned=True, reason="", by=USER)


class AnswersOf04(PeerAnswers):
    """Reads only the fields that release 0.4 knows."""

    async def answer(self, request: PeerRequest, identity: Identity) -> PeerAnswer:
        if isinstance(request, ReadFigures):
            request = ReadFigures(objects=request.objects, whole=request.whole)
        return await super().answer(request, identity)


class ReplicaOf04(Replica):
    answers = AnswersOf04


def sample(object_id: str, at: float, memory_bytes: float) -> Sample:
    return Sample(object=object_id, at=at, memory_bytes=memory_bytes)


async def test_only_a_replica_of_this_cell_is_answered() -> None:
    leader = Replica("r1", leads=True)
    order = ForwardedCommand.of(CORDON, limit_s=1.0)
    for stranger in (
        Identity(CELL, ProcessRole.AGENT, "n1"),
        Identity(CELL, ProcessRole.VAULT, "r2"),
        Identity("zzzzzz", ProcessRole.REPLICA, "r2"),
    ):
        answer = await leader.server.answer(order, stranger)
        assert isinstance(answer, PeerRefused)
        assert answer.problem.code == "forbidden"
    forged = await leader.server.answer(Exchange(replica="r3", copied_seq=9), R2)
    assert isinstance(forged, PeerRefused)
    assert leader.server.copied.by("r3") == 0


async def test_a_command_is_committed_on_its_terms() -> None:
    leader = Replica("r1", leads=True)
    node_id = leader.core.join("n1")
    order = ForwardedCommand.of(replace(CORDON, node_id=node_id), limit_s=1.0)
    answer = await leader.server.answer(order, R2)
    assert answer == CommandResult(result=node_id, replayed=False, revision=leader.state.revision)
    unknown = ForwardedCommand.of(replace(CORDON, node_id="node-none"), limit_s=1.0)
    refused = await leader.server.answer(unknown, R2)
    assert isinstance(refused, PeerRefused)
    assert (refused.problem.code, refused.revision) == ("not_found", leader.state.revision)
    leader.leads = False
    nobody = await leader.server.answer(order, R2)
    assert isinstance(nobody, PeerRefused)
    assert (nobody.problem.code, nobody.problem.retryable) == ("no_leader", True)


def a_following(follower: Replica) -> Following:
    return Following(
        follower.name,
        lambda: "r1",
        lambda: 41,
        follower.progress,
        lambda: (),
        follower.call,
        follower.loads,
        follower.alert_watch,
    )


@pytest.mark.virtual_clock
async def test_a_follower_learns_from_the_leader_that_there_is_one() -> None:
    """It may be cut off from etcd, and must not alert people for that."""
    leader, follower = Replica("r1", leads=True), Replica("r2")
    follower.peers["r1"] = leader
    following = a_following(follower)
    running = asyncio.ensure_future(following.run())
    assert not following.is_led()
    await asyncio.sleep(3)
    assert following.is_led()
    leader.can_write = False
    await asyncio.sleep(8)
    assert not following.is_led(), "a leader without etcd can do nothing"
    leader.can_write = True
    await asyncio.sleep(3)
    assert following.is_led()
    follower.peers["r1"] = None
    await asyncio.sleep(8)
    assert not following.is_led()
    running.cancel()


@pytest.mark.virtual_clock
async def test_a_follower_tells_its_copy_and_learns_what_only_the_leader_knows() -> None:
    leader, follower = Replica("r1", leads=True), Replica("r2")
    follower.peers["r1"] = leader
    following = a_following(follower)
    labels, rows = ("node", "node_id"), {("n1", "node-1"): 90.0}
    follower.figures = {"novacron_node_clock_difference_seconds": FigureTable(labels, rows)}
    await follower.alert_watch.reconcile()
    leader.loads.take({"node-2": 0.5})
    for at in (0.0, 5.0):
        follower.windows.add(Sample(object="node-1", at=at, cpu_s_total=at / 5))
    await follower.loads.reconcile()
    running = asyncio.ensure_future(following.run())
    reader = follower.progress.subscribe()
    leader.progress.put("op-1", 12.5)
    await asyncio.sleep(3)
    assert leader.server.copied.by("r2") == 41
    assert following.agents == leader.agents
    assert leader.loads.all == follower.loads.all == {"node-1": 0.2, "node-2": 0.5}
    assert list(leader.alert_watch.faults()) == [("clock_off", ("n1",))]
    latest = follower.progress.latest("op-1")
    assert latest == leader.progress.latest("op-1")
    assert [frame.operation for frame in reader.take()] == ["op-1"]
    await asyncio.sleep(3)
    assert reader.take() == (), "what has not moved is not told again"
    leader.agents = AgentList(name="2", versions={})
    follower.peers["r1"] = None
    await asyncio.sleep(3)
    follower.peers["r1"] = leader
    await asyncio.sleep(3)
    assert following.agents == leader.agents
    running.cancel()


async def test_agents_that_are_known_are_not_told_again() -> None:
    leader = Replica("r1", leads=True)
    new = await leader.server.answer(Exchange(replica="r2", copied_seq=0), R2)
    assert new == Exchanged(progress=(), agents=leader.agents)
    known = Exchange(replica="r2", copied_seq=0, agents_seen="1")
    assert await leader.server.answer(known, R2) == Exchanged(progress=(), agents=None)


async def test_latest_figures_are_the_newest_and_series_are_merged() -> None:
    one, two, down = Replica("r1"), Replica("r2"), None
    one.peers = {"r2": two, "r3": down}
    for at in (0.0, 5.0):
        one.windows.add(sample("vm-1", at, 1.0))
        two.windows.add(sample("vm-2", at, 2.0))
    for at in (10.0, 15.0, 20.0):
        two.windows.add(sample("vm-1", at, 3.0))
    latest = await one.reads.latest(("vm-1", "vm-2", "vm-3"))
    assert {k: (r.at, r.memory_bytes) for k, r in latest.items()} == {
        "vm-1": (20.0, 3.0),
        "vm-2": (5.0, 2.0),
    }
    series = await one.reads.series("vm-1")
    assert series is not None
    assert [(point.at, point.memory_bytes) for point in series.points] == [
        (5.0, 1.0),
        (15.0, 3.0),
        (20.0, 3.0),
    ]
    assert await one.reads.series("vm-3") is None
    read = await two.server.answer(ReadFigures(objects=("vm-1", "vm-3")), R2)
    assert isinstance(read, FiguresRead)
    assert list(read.latest) == ["vm-1"]


async def test_a_ticket_is_used_up_where_it_was_issued() -> None:
    one, two = Replica("r1"), Replica("r2")
    one.peers = {"r2:8444": two, "r3:8444": None}
    addresses = {"r2": "r2:8444", "r3": "r3:8444"}
    elsewhere = PeerTickets(lambda: addresses, one.call)
    ticket = two.tickets.issue(ALLOWED, asyncio.get_running_loop().time())
    assert await elsewhere.redeem("r2", ticket) == ALLOWED
    for replica, reason in (("r2", "used"), ("r3", "does not respond"), ("r4", "is not running")):
        with pytest.raises(Unauthenticated, match=reason):
            await elsewhere.redeem(replica, ticket)


async def test_points_of_a_vm_come_from_all_replicas() -> None:
    one, two, old = Replica("r1"), Replica("r2"), ReplicaOf04("r3")
    one.peers = {"r2": two, "r3": old, "r4": None}
    start = BORN.timestamp() // 3600 * 3600 - 3600
    for replica, minute, memory_bytes in ((one, 0, 1e9), (two, 5, 2e9), (old, 20, 3e9)):
        for second in range(0, 300, 5):
            replica.windows.add(sample("vm-1", start + 60 * minute + second, memory_bytes))

    minutes = await one.reads.points("vm-1", start, 1)
    hour = await one.reads.points("vm-1", start, 60)

    found = minutes.minutes - start // 60
    assert found.tolist() == [*range(10), *range(20, 25)]
    assert minutes.means[:, 1].tolist() == [1e9] * 5 + [2e9] * 5 + [3e9] * 5
    assert hour.means[:, 1].tolist() == [pytest.approx(2e9, rel=0.01)]
    assert len(await one.reads.points("vm-2", start, 1)) == 0


async def test_a_replica_that_was_away_fills_its_copy_from_a_peer() -> None:
    one, two = Replica("r1"), Replica("r2")
    await two.history.append([event(seq) for seq in range(1, 2501)])
    await one.history.append([event(seq) for seq in range(1, 11)])
    one.events(2501, 2510)
    one.peers = {"r3": None}
    with pytest.raises(Unavailable, match="did not report"):
        await one.reads.segment(10, 20)
    one.peers = {"r3": None, "r2": two}
    await one.copy.reconcile()
    assert one.copy.copied_seq == 2510
    assert await one.history.reach() == Reach(1, 2510)
    await one.history.close()
    await two.history.close()


@pytest.mark.parametrize("known", [(), range(6, 10)], ids=["no entries", "later entries"])
async def test_history_copy_looks_for_peers_before_it_skips_entries(known: range) -> None:
    mine, registered, late = Replica("r1"), Replica("r2"), Replica("r3")
    await registered.history.append([event(seq) for seq in known])
    await late.history.append([event(seq) for seq in range(1, 10)])
    mine.peers["r2"] = registered
    mine.events(10, 12)

    async def find_peers() -> None:
        mine.peers["r3"] = late

    await CopyHistory(mine.state, mine.history, mine.reads, find_peers).reconcile()

    assert [entry.seq for entry in await mine.history.segment(0, 12, 100)] == list(range(1, 13))
    for replica in (mine, registered, late):
        await replica.history.close()


async def test_history_copy_leaves_out_entries_that_no_peer_has() -> None:
    one, two = Replica("r1"), Replica("r2")
    await two.history.append([event(seq) for seq in range(101, 201)])
    one.peers = {"r2": two}
    await one.history.append([event(seq) for seq in range(1, 11)])
    one.events(301, 310)
    await one.copy.reconcile()
    assert one.copy.copied_seq == 310
    # 101 to 200 came from the peer; what is before and behind that is nowhere.
    assert await one.history.reach() == Reach(301, 310)
    found = await one.history.segment(300, 310, 100)
    assert [entry.seq for entry in found] == list(range(301, 311))
    await one.history.close()
    await two.history.close()


async def test_history_copy_finds_entries_of_a_peer_across_a_large_gap() -> None:
    one, two = Replica("r1"), Replica("r2")
    far = 5_000_000
    # What was before is 30 days old; and a restore let the numbers jump.
    await two.history.append([event(seq) for seq in range(40_001, 41_501)])
    await two.history.append([event(seq) for seq in range(far + 1, far + 11)])
    one.peers = {"r2": two}
    one.events(far + 6, far + 10)
    await one.copy.reconcile()
    assert one.copy.copied_seq == far + 10
    assert await one.history.reach() == Reach(far + 1, far + 10)
    early = await one.history.segment(0, far, 2000)
    assert [entry.seq for entry in early] == list(range(40_001, 41_501))
    await one.history.close()
    await two.history.close()


async def test_a_copy_waits_for_a_peer_that_may_have_the_rest() -> None:
    one, two = Replica("r1"), Replica("r2")
    one.peers = {"r2": None}
    await one.history.append([event(1)])
    one.events(10, 12)
    with pytest.raises(Unavailable):
        await one.copy.reconcile()
    assert one.copy.copied_seq == 1
    await two.history.append([event(seq) for seq in range(1, 10)])
    one.peers = {"r2": two}
    await one.copy.reconcile()
    assert await one.history.reach() == Reach(1, 12)
    await one.history.close()
    await two.history.close()


async def test_a_damaged_segment_is_not_taken() -> None:
    two = Replica("r2")
    await two.history.append([event(1), event(2)])
    answer = await two.server.answer(ReadHistory(after=0, until=5), R2)
    assert isinstance(answer, Segment)
    assert [entry.seq for entry in answer.entries()] == [1, 2]
    with pytest.raises(RecordUnreadable, match="checksum"):
        replace(answer, packed=answer.packed[:-1] + b"x").entries()
    await two.history.close()
