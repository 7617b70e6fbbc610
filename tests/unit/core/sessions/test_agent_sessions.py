"""The leader's sessions, with agents played by the test over a real applier and model etcd."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from controlplane.commands.cluster.recovery import RecordNodeReport
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.transaction import Command
from controlplane.commands.vm.vms import ActOnVm
from controlplane.sessions import agent_sessions as hub_module
from controlplane.sessions.agent_sessions import (
    GREETING_TIMEOUT_S,
    GREETINGS_MAX,
    QUERIES_PER_NODE_MAX,
    QUERY_TIMEOUT_S,
    AgentSessionSettings,
)
from controlplane.sessions.report_writer import STORE_FULL_PAUSE_S
from shared.derived.problems import problem_of
from shared.derived.states import VmAction
from shared.errors import IllegalTransition, LeadershipLost, NodeUnreachable, Overloaded
from shared.messages.protocol import (
    PROTOCOL_LEVEL,
    Desired,
    DesiredTogether,
    Heartbeat,
    HeartbeatSeen,
    InSync,
    InventoryReport,
    Rejected,
    ReportsTogether,
    TermAccepted,
    VmReport,
    Welcome,
)
from shared.messages.queries import Answer, Query, QueryKind
from shared.model import NodeState, ObservedPower, Term
from shared.parts.machines import MachineEvidence, MachineIdentity
from shared.parts.restores import Restored
from shared.records.cluster import Cluster
from tests.sim.virtual_loop import run_virtual
from tests.worlds.core.agent_sessions import A_WHILE_S, a_hello, a_report, greeted, site
from tests.worlds.core.world import BORN, CELL, INVENTORY, LEADER, USER

pytestmark = pytest.mark.virtual_clock


async def test_a_full_store_costs_no_node_its_session_and_nothing_that_was_said() -> None:
    async with site() as it:
        stream = await it.joined()
        vm_id = await it.permitted_vm()
        it.writer.model.full = True
        for power in (ObservedPower.PAUSED, ObservedPower.RUNNING):
            await stream.send(VmReport(vm_id=vm_id, generation=1, power=power, permit_used=True))
            await asyncio.sleep(A_WHILE_S)
        await stream.send(Heartbeat(number=7))
        assert (await stream.expect(HeartbeatSeen)).number == 7
        assert it.seen(vm_id) is not ObservedPower.RUNNING
        await asyncio.sleep(10 * STORE_FULL_PAUSE_S)
        assert it.agent_sessions.agents().versions != {}
        it.writer.model.disarm()
        await asyncio.sleep(2 * STORE_FULL_PAUSE_S)
        assert it.seen(vm_id) is ObservedPower.RUNNING, "the newest of what was said"


async def test_a_greeted_node_is_trusted_and_told_everything_then_the_mark() -> None:
    async with site() as it:
        stream = await it.joined()
        mark = await stream.expect(InSync)
        assert mark.vm_ids == ()
        assert it.agent_sessions.trusts(it.node_id)
        assert it.state.nodes[it.node_id].record.state is NodeState.READY
        vm_id = await it.permitted_vm()
        message = await stream.expect(Desired)
        while not message.permitted:
            message = await stream.expect(Desired)
        assert (message.vm_id, message.generation, message.boot_id) == (vm_id, 1, "boot-1")
        assert message.term == it.applier.term

        again = await it.joined()
        assert (await again.expect(Desired)).permitted
        assert (await again.expect(InSync)).vm_ids == (vm_id,)


async def test_several_vms_are_told_of_in_one_message() -> None:
    async with site() as it:
        await it.joined()
        vm_ids = tuple(sorted([await it.permitted_vm("a"), await it.permitted_vm("b")]))
        stream = await it.joined()
        message = await stream.expect(DesiredTogether)
        assert tuple(each.vm_id for each in message.desired) == vm_ids
        assert (await stream.expect(InSync)).vm_ids == vm_ids
        running = [
            VmReport(vm_id=vm_id, generation=1, power=ObservedPower.RUNNING, permit_used=True)
            for vm_id in vm_ids
        ]
        await stream.send(ReportsTogether(reports=tuple(running)))
        await asyncio.sleep(1)
        assert {it.seen(vm_id) for vm_id in vm_ids} == {ObservedPower.RUNNING}


@pytest.mark.parametrize(
    "hello",
    [
        a_hello(node_name="n2"),
        a_hello(protocol=PROTOCOL_LEVEL + 1),
        Heartbeat(number=1),
    ],
)
async def test_leader_rejects_a_hello_that_does_not_match_its_certificate(hello: Any) -> None:
    async with site() as it:
        stream = it.dial()
        await stream.send(hello)
        rejected = await stream.expect(Rejected)
        assert rejected.problem.code == "forbidden"
        assert it.state.nodes == {}


async def test_an_agent_that_accepts_another_term_is_rejected() -> None:
    async with site() as it:
        stream = it.dial()
        await stream.send(a_hello())
        await stream.expect(Welcome)
        await stream.send(TermAccepted(term=Term(9, 9)))
        await stream.expect(Rejected)
        assert not it.agent_sessions.trusts(it.node_id)


async def test_agents_that_come_all_at_once_are_greeted_in_turn() -> None:
    async with site() as it:
        await asyncio.gather(*(greeted(it, f"m{n}") for n in range(5 * GREETINGS_MAX)))
        assert len(it.agent_sessions.connected()) == 5 * GREETINGS_MAX


async def test_agents_beyond_the_waiting_limit_are_rejected_as_overload(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(hub_module, "GREETINGS_WAITING_MAX", 3)

    async with site() as it:
        slow = [it.dial(f"m{n}") for n in range(GREETINGS_MAX + 3)]
        late = it.dial("late")
        await asyncio.sleep(A_WHILE_S)
        # It has read the hello by then: an agent that still sends learns nothing.
        assert not late.peer.sent
        await late.send(a_hello(node_name="late"))
        assert (await late.expect(Rejected)).problem == problem_of(
            Overloaded("too many agents are connecting at once: the agent will retry")
        )
        for each in slow:
            await each.close()
        await asyncio.sleep(A_WHILE_S)
        await greeted(it, "late")


def test_leader_that_loses_its_term_rejects_agents_without_logging_it(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A thousand of them come at once, and it has better things to do."""

    async def lost(_: Command[Any]) -> Any:
        raise LeadershipLost("another replica leads")

    async def main() -> None:
        async with site() as it:
            monkeypatch.setattr(it.applier, "submit", lost)
            stream = it.dial()
            await stream.send(a_hello())
            answer = await stream.expect(Rejected)
            assert answer.problem == problem_of(LeadershipLost("another replica leads"))

    run_virtual(main())
    assert not caplog.records


async def test_a_greeting_that_takes_too_long_is_ended() -> None:
    async with site() as it:
        stream = it.dial()
        await asyncio.sleep(GREETING_TIMEOUT_S + 1)
        assert isinstance(await stream.receive(), Rejected)


async def test_a_greeting_that_fails_after_the_node_was_admitted_leaves_no_session() -> None:
    async with site() as it:
        stream = it.dial()
        await stream.send(a_hello())
        welcome = await stream.expect(Welcome)
        it.writer.writable.clear()
        await stream.send(TermAccepted(term=welcome.term))
        await asyncio.sleep(GREETING_TIMEOUT_S + 1)
        it.writer.writable.set()

        assert not it.agent_sessions.trusts(it.node_id)
        assert it.agent_sessions.idle_for_s(it.node_id) is None
        await it.joined()
        await asyncio.sleep(A_WHILE_S)
        assert it.agent_sessions.trusts(it.node_id)


async def test_a_node_is_trusted_only_when_what_it_found_is_taken_in() -> None:
    """A permit given before could meet a guest that runs after all."""

    async with site() as it:
        await it.joined()
        await asyncio.sleep(A_WHILE_S)
        vm_id = await it.permitted_vm()
        trusted: list[tuple[bool, ObservedPower]] = []
        it.agent_sessions.on_trust_change(
            lambda node_id: trusted.append((it.agent_sessions.trusts(node_id), it.seen(vm_id)))
        )
        await it.joined(a_report(vm_id, ObservedPower.RUNNING))
        await asyncio.sleep(A_WHILE_S)
        assert it.seen(vm_id) is ObservedPower.RUNNING
        assert {seen for trusts, seen in trusted if trusts} == {ObservedPower.RUNNING}


async def test_after_a_restore_a_node_is_trusted_only_once_it_has_told_what_it_has() -> None:
    async with site() as it:
        restored = Restored(backup_at=BORN, at=BORN)
        it.state.put(
            Cluster(id="cluster-1", cell=CELL, epoch=9, created_at=BORN, restored=restored), 1
        )
        stream = await it.joined()
        await stream.expect(InSync)
        await asyncio.sleep(A_WHILE_S)
        assert it.state.nodes[it.node_id].record.state is NodeState.READY
        assert it.agent_sessions.connected() == (it.node_id,)
        assert it.agent_sessions.idle_for_s(it.node_id) is not None
        assert not it.agent_sessions.trusts(it.node_id)

        query = Query(id="q", kind=QueryKind.SURVEY, vm_id="", domain_name="")
        asked = asyncio.ensure_future(it.agent_sessions.ask(it.node_id, query))
        assert (await stream.expect(Query)).kind is QueryKind.SURVEY
        await stream.send(Answer(query_id="q", data=b"all of it"))
        assert await asked == b"all of it"
        await it.submit(RecordNodeReport(node_id=it.node_id, unrecorded=(), by=LEADER))
        assert it.agent_sessions.trusts(it.node_id)


async def test_a_newer_session_displaces_the_older_one() -> None:
    async with site() as it:
        first = await it.joined()
        await first.expect(InSync)
        second = await it.joined()
        await second.expect(InSync)
        await asyncio.sleep(A_WHILE_S)
        assert first.peer.closed
        assert not second.peer.closed
        assert it.agent_sessions.trusts(it.node_id)
        await second.close()
        await asyncio.sleep(A_WHILE_S)
        assert not it.agent_sessions.trusts(it.node_id)


async def test_the_same_content_is_pushed_once() -> None:
    async with site() as it:
        stream = await it.joined()
        await stream.expect(InSync)
        vm_id = await it.permitted_vm()
        await asyncio.sleep(A_WHILE_S)
        await stream.send(a_report(vm_id, ObservedPower.RUNNING))
        await asyncio.sleep(A_WHILE_S)
        pushed = [m for m in stream.peer.sent if isinstance(m, Desired)]
        contents = [(m.intent, m.generation, m.permitted) for m in pushed]
        assert len(contents) == len(set(contents))
        count = len(pushed)
        # What the agent itself reports changes the record, and nothing that it is told.
        await stream.send(a_report(vm_id, ObservedPower.PAUSED))
        await asyncio.sleep(A_WHILE_S)
        assert it.seen(vm_id) is ObservedPower.PAUSED
        assert sum(isinstance(m, Desired) for m in stream.peer.sent) == count
        await it.submit(ActOnVm(vm_id=vm_id, action=VmAction.STOP, by=USER))
        await asyncio.sleep(A_WHILE_S)
        assert sum(isinstance(m, Desired) for m in stream.peer.sent) == count + 1


async def test_heartbeats_are_seen_and_silence_is_counted() -> None:
    async with site() as it:
        stream = await it.joined()
        await stream.expect(InSync)
        await stream.send(Heartbeat(number=7))
        seen = await stream.expect(HeartbeatSeen)
        assert (seen.number, seen.term) == (7, it.applier.term)
        assert it.agent_sessions.idle_for_s(it.node_id) == 0
        await asyncio.sleep(30)
        assert it.agent_sessions.idle_for_s(it.node_id) == 30


async def test_an_agent_is_heard_while_writes_are_suspended() -> None:
    async with site() as it:
        stream = await it.joined()
        await stream.expect(InSync)
        vm_id = await it.permitted_vm()
        it.writer.writable.clear()
        await stream.send(a_report(vm_id, ObservedPower.RUNNING))
        await asyncio.sleep(30)
        await stream.send(Heartbeat(number=8))
        assert (await stream.expect(HeartbeatSeen)).number == 8
        assert it.agent_sessions.idle_for_s(it.node_id) == 0
        await stream.send(a_report(vm_id, ObservedPower.PAUSED))
        it.writer.writable.set()
        await asyncio.sleep(A_WHILE_S)
        assert it.seen(vm_id) is ObservedPower.PAUSED


async def test_a_second_machine_with_a_nodes_certificate_is_refused() -> None:
    async with site() as it:
        first = await it.joined()
        await first.expect(InSync)
        twin = it.dial()
        await twin.send(a_hello(boot_id="boot-2", incarnation="i2"))
        rejected = await twin.expect(Rejected)
        assert rejected.problem.code == "conflict"
        assert it.state.nodes[it.node_id].record.boot_id == "boot-1"
        assert not first.peer.closed


async def test_a_session_that_outlasts_another_boots_hello_proves_two_machines() -> None:
    machine = MachineEvidence(identity=MachineIdentity(firmware_uuid="1"))
    async with site() as it:
        first = await it.joined(machine=machine)
        for heartbeats in range(4):
            assert it.state.nodes[it.node_id].record.other_machine is None
            await first.send(Heartbeat(number=heartbeats))
            twin = it.dial()
            await twin.send(a_hello(boot_id="boot-2", machine=machine))
            await twin.expect(Rejected)
            await asyncio.sleep(AgentSessionSettings().silence_limit_s * 0.4)
        other = it.state.nodes[it.node_id].record.other_machine
        assert other is not None
        assert (other.boot_id, other.identical) == ("boot-2", True)


async def test_of_two_machines_that_greet_at_once_only_the_recorded_one_gets_a_session() -> None:
    async with site() as it:
        first = it.dial()
        await first.send(a_hello())
        welcome = await first.expect(Welcome)
        second = await it.joined(boot_id="boot-2")
        await second.expect(InSync)
        await first.send(TermAccepted(term=welcome.term))
        assert "at the same time" in (await first.expect(Rejected)).problem.detail
        assert not second.peer.closed


async def test_a_node_that_booted_anew_is_let_in_once_its_last_boot_is_not_heard() -> None:
    async with site() as it:
        before = await it.joined()
        await before.expect(InSync)
        await asyncio.sleep(AgentSessionSettings().silence_limit_s)
        after = await it.joined(boot_id="boot-2")
        await after.expect(InSync)
        assert it.state.nodes[it.node_id].record.boot_id == "boot-2"
        await asyncio.sleep(A_WHILE_S)
        assert before.peer.closed


async def test_leader_records_the_foreign_domains_that_a_node_reports() -> None:
    async with site() as it:
        stream = await it.joined()
        await stream.send(InventoryReport(inventory=INVENTORY, foreign_domains=("pet",)))
        await asyncio.sleep(A_WHILE_S)
        assert it.state.nodes[it.node_id].record.foreign_domains == ("pet",)


async def test_a_report_that_cannot_be_taken_costs_no_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with site() as it:
        submit = it.applier.submit

        async def refusing(command: Any) -> Any:
            if getattr(getattr(command, "report", None), "vm_id", "") == "vm-odd":
                raise IllegalTransition("nothing follows")
            return await submit(command)

        monkeypatch.setattr(it.applier, "submit", refusing)
        stream = await it.joined(a_report("vm-odd", ObservedPower.RUNNING))
        await stream.expect(InSync)
        await stream.send(a_report("vm-odd", ObservedPower.CRASHED))
        await stream.send(Heartbeat(number=1))
        await stream.expect(HeartbeatSeen)


def a_query(number: int = 1) -> Query:
    return Query(id=f"query-{number}", kind=QueryKind.CONSOLE_LOG, vm_id="vm-1", domain_name="vm-1")


async def test_queries_are_answered_refused_or_given_up() -> None:
    async with site() as it:
        with pytest.raises(NodeUnreachable):
            await it.agent_sessions.ask("node-none", a_query())
        stream = await it.joined()
        await stream.expect(InSync)

        asked = asyncio.ensure_future(it.agent_sessions.ask(it.node_id, a_query()))
        await stream.expect(Query)
        await stream.send(Answer(query_id="query-other", data=b"not this"))
        await stream.send(Answer(query_id="query-1", data=b"lines"))
        assert await asked == b"lines"

        asked = asyncio.ensure_future(it.agent_sessions.ask(it.node_id, a_query()))
        await stream.expect(Query)
        problem = problem_of(NodeUnreachable("no such log"))
        await stream.send(Answer(query_id="query-1", problem=problem))
        with pytest.raises(NodeUnreachable, match="no such log"):
            await asked

        began_s = asyncio.get_running_loop().time()
        with pytest.raises(NodeUnreachable, match="did not respond"):
            await it.agent_sessions.ask(it.node_id, a_query())
        assert asyncio.get_running_loop().time() == began_s + QUERY_TIMEOUT_S
        await stream.send(Answer(query_id="query-1", data=b"too late"))


async def test_queries_to_one_node_are_bounded_and_end_with_its_session() -> None:
    async with site() as it:
        stream = await it.joined()
        await stream.expect(InSync)
        asked = [
            asyncio.ensure_future(it.agent_sessions.ask(it.node_id, a_query(number)))
            for number in range(QUERIES_PER_NODE_MAX)
        ]
        await asyncio.sleep(0)
        with pytest.raises(Overloaded):
            await it.agent_sessions.ask(it.node_id, a_query(99))
        await stream.close()
        ends = await asyncio.gather(*asked, return_exceptions=True)
        assert all(isinstance(end, NodeUnreachable) for end in ends)


async def test_a_closed_hub_ends_every_session() -> None:
    async with site() as it:
        stream = await it.joined()
        await stream.expect(InSync)
        it.agent_sessions.close()
        await asyncio.sleep(A_WHILE_S)
        assert stream.peer.closed
        assert not it.agent_sessions.trusts(it.node_id)


async def test_a_node_that_was_recorded_as_off_but_lives_has_to_greet_again() -> None:
    async with site() as here:
        await here.joined()
        await asyncio.sleep(A_WHILE_S)
        silent = SetNodeState(node_id=here.node_id, state=NodeState.SILENT, by=LEADER)
        await here.submit(silent)
        await here.submit(ConfirmOff(node_id=here.node_id, by=USER))
        await asyncio.sleep(A_WHILE_S)
        assert not here.agent_sessions.greeted(here.node_id)

        await here.joined()
        await asyncio.sleep(A_WHILE_S)
        node = here.state.nodes[here.node_id].record
        assert (node.state, node.off, node.cordoned) == (NodeState.READY, None, True)


async def test_a_node_that_is_recorded_as_off_while_it_greets_is_refused() -> None:
    async with site() as here:
        stream = here.dial()
        await stream.send(a_hello())
        welcome = await stream.expect(Welcome)
        await here.submit(ConfirmOff(node_id=here.node_id, by=USER))
        await stream.send(TermAccepted(term=welcome.term))
        assert "recorded as off" in (await stream.expect(Rejected)).problem.detail
