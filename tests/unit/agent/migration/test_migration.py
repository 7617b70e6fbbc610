"""Tests both agents in a migration, stage by stage: each action runs once and is reported."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from agent.fence import Fence
from agent.hypervisor.port import MigrationParameters, Transfer
from agent.relay.port import RelayTarget
from shared.errors import HypervisorError, Unavailable
from shared.journals.migration import EndState, MigrationFigures, MigrationStage
from shared.messages.protocol import Intent
from shared.model import Term
from shared.parts.spec_parts import DeviceSpec
from shared.runtime.executor import inline
from shared.text.units import MIB
from tests.worlds.agent.agent_world import VM
from tests.worlds.agent.migration_pair import (
    A_WHILE_S,
    DESTINATION,
    FOR_EVER_S,
    NEW,
    OLD,
    SOURCE,
    TIMES,
    VOLUME,
    Pair,
    pair,
)

pytestmark = pytest.mark.virtual_clock

Stage = MigrationStage


def acts(it: Pair, call: str) -> int:
    return (it.one.hooks.acts + it.two.hooks.acts).count(call)


# --- a move from its beginning to its end ---------------------------------------------------------


async def test_a_guest_moves_and_its_old_node_forgets_it() -> None:
    async with pair() as it:
        await it.prepare()
        assert it.target is not None
        assert (it.target.node_name, it.target.address, it.target.relay) == ("two",) * 3
        assert it.two.state.pools["default"] == {VOLUME: 1}
        assert it.two.fence.facts(VM).used_generation == NEW

        it.tell(DESTINATION, Stage.TRANSFER)
        report = await it.report_after(SOURCE, Stage.TRANSFER)
        assert (report.end, report.over, report.fault) == (EndState.ABSENT, True, None)
        assert it.report(DESTINATION).end is EndState.RUNNING
        assert it.running() == {"two": NEW}

        report = await it.report_after(SOURCE, Stage.FINALIZE)
        assert (report.end, report.settled) == (EndState.ABSENT, True)
        assert report.figures == MigrationFigures(
            total_ms=2110, downtime_ms=100, transferred_bytes=it.spec.memory_mib * MIB
        )
        assert it.one.state.pools["default"] == {}
        assert it.one.agent.known() == ()
        assert it.one.fence.outgoing_migrations() == {}
        assert it.one.fence.facts(VM).revision == 0, "forgotten"
        assert (await it.one.driver.console_log(VM, 0, 5)) == b"boot "


@pytest.mark.parametrize("connections", [1, 4])
async def test_only_parallel_connections_are_closed_when_libvirt_reports_no_transfer(
    connections: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    used, close = list[int](), AsyncMock()

    async def wait_without_a_job(name: str, generation: int, given: MigrationParameters) -> None:
        used.append(given.connections)
        await asyncio.sleep(FOR_EVER_S)

    async with pair() as it:
        monkeypatch.setattr(it.one.driver, "migrate", wait_without_a_job)
        monkeypatch.setattr(it.one.driver, "close_cancelled_migration", close)
        await it.prepare()
        await it.report_after(SOURCE, Stage.TRANSFER, connections=connections)
        assert (used, close.called) == ([connections], connections > 1)


async def test_progress_is_told_from_nothing_to_all() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, prepare_s=1.2, transfer_s=4.0)
        await it.prepare()
        await it.report_after(SOURCE, Stage.TRANSFER)
        progress = it.one.progress
        assert {each.operation for each in progress} == {"op-1"}
        percents = [each.percent for each in progress]
        assert percents == sorted(percents)
        assert (percents[0], progress[0].eta_s) == (0.0, None), "nothing is known yet"
        assert 80.0 < percents[-1] <= 100.0
        assert progress[-1].bytes_total == it.spec.memory_mib * MIB


async def test_repeated_migration_orders_are_carried_out_once() -> None:
    async with pair() as it:
        for _ in range(2):
            await it.prepare()
        assert it.two.hooks.acts.count("ensure_volume") == 1
        it.fabric.times = replace(TIMES, transfer_s=2 * A_WHILE_S)
        for _ in range(2):
            it.tell(DESTINATION, Stage.TRANSFER)
            report = await it.report_after(SOURCE, Stage.TRANSFER)
            assert not report.over
        assert report.end is EndState.MOVING
        await asyncio.sleep(A_WHILE_S)
        for _ in range(2):
            report = await it.report_after(SOURCE, Stage.TRANSFER)
            assert (report.end, report.over) == (EndState.ABSENT, True)
        for _ in range(2):
            report = await it.report_after(SOURCE, Stage.FINALIZE)
            assert report.settled
        assert acts(it, "migrate") == 1
        assert it.running() == {"two": NEW}


@pytest.mark.parametrize("when_s", [0.1, 0.7, 1.25, 1.35, 3.0])
async def test_agents_that_die_in_the_middle_are_followed_by_others(when_s: float) -> None:
    """In the preparation, the transfer, the switch, between the switch and its word, and after."""

    async with pair() as it:
        await it.prepare()
        it.tell(SOURCE, Stage.TRANSFER)
        it.tell(DESTINATION, Stage.TRANSFER)
        await asyncio.sleep(when_s)
        begun = acts(it, "migrate")
        await it.one.start_agent()
        await it.two.start_agent()
        it.tell(DESTINATION, Stage.TRANSFER)
        report = await it.report_after(SOURCE, Stage.TRANSFER)
        assert report.over
        assert begun + acts(it, "migrate") == 1, "never twice"
        assert it.running() == {"two": NEW}
        assert (await it.report_after(SOURCE, Stage.FINALIZE)).settled
        assert it.running() == {"two": NEW}


@pytest.mark.parametrize("stage", [Stage.PREPARE, Stage.TRANSFER, Stage.CLEAN])
async def test_a_destination_started_anew_does_its_stage_again(stage: MigrationStage) -> None:
    async with pair() as it:
        await it.prepare()
        before = it.target
        await it.two.start_agent()
        report = await it.report_after(DESTINATION, stage)
        if stage is Stage.CLEAN:
            assert report.settled
            assert it.two.state.pools["default"] == {}
            return
        assert report.target is not None, "it has admitted the source once more"
        assert report.target != before
        it.target = report.target
        await it.report_after(SOURCE, Stage.TRANSFER)
        assert it.running() == {"two": NEW}


async def test_strict_migration_arrives_paused_until_the_destination_may_run_it() -> None:
    async with pair() as it:
        strict = replace(it.spec.migration, strict=True)
        it.spec = replace(it.spec, migration=strict)
        await it.prepare()
        it.tell(SOURCE, Stage.TRANSFER)
        report = await it.report_after(DESTINATION, Stage.TRANSFER)
        assert report.end is EndState.READY
        assert it.running() == {}

        it.revision += 1
        it.two.agent.take(it.wish(DESTINATION, None, intent=Intent.RUN))
        await asyncio.sleep(A_WHILE_S)
        assert it.running() == {"two": NEW}


# --- beginning ------------------------------------------------------------------------------------


async def test_source_records_an_outgoing_migration_before_it_begins() -> None:
    async with pair() as it:
        await it.prepare()
        it.one.hooks.hold_before["migrate"] = asyncio.Event()
        await it.report_after(SOURCE, Stage.TRANSFER)
        departure = Fence(it.one.log, inline).facts(VM).outgoing
        assert departure is not None
        assert (departure.generation, departure.source_generation) == (NEW, OLD)
        assert departure.domain_name == VM
        assert not it.report(SOURCE).over, "it may still begin"


async def test_migration_never_begins_after_the_agent_died_before_its_start() -> None:
    async with pair() as it:
        await it.prepare()
        it.one.hooks.hold_before["migrate"] = asyncio.Event()
        await it.report_after(SOURCE, Stage.TRANSFER)
        del it.one.hooks.hold_before["migrate"]
        for _ in range(2):
            await it.one.start_agent()
            report = await it.report_after(SOURCE, Stage.TRANSFER)
            assert (report.end, report.over) == (EndState.RUNNING, True)
            assert acts(it, "migrate") == 0


async def test_migration_does_not_begin_after_a_newer_term_was_accepted() -> None:
    async with pair() as it:
        await it.prepare()
        record_outgoing = it.one.fence.record_outgoing

        async def overtaken(*arguments: object) -> None:
            await record_outgoing(*arguments)  # type: ignore[arg-type]
            await it.one.fence.accept_term(Term(1, 2))

        it.one.fence.record_outgoing = overtaken  # type: ignore[method-assign, assignment]
        it.tell(SOURCE, Stage.TRANSFER)
        reports = len(it.one.reports)
        await asyncio.sleep(A_WHILE_S)
        assert acts(it, "migrate") == 0
        assert len(it.one.reports) == reports, "what is refused is not reported on"


async def test_migration_order_of_an_older_revision_is_ignored() -> None:
    async with pair() as it:
        await it.prepare()
        older = it.wish(SOURCE, it.order(SOURCE, Stage.TRANSFER))
        await it.report_after(SOURCE, Stage.ABORT)
        await it.one.start_agent()
        it.one.agent.take(older)
        await asyncio.sleep(A_WHILE_S)
        assert acts(it, "migrate") == 0


async def test_migration_does_not_begin_without_a_target() -> None:
    async with pair() as it:
        report = await it.report_after(SOURCE, Stage.TRANSFER)
        assert (report.end, report.over) == (EndState.RUNNING, False)
        assert it.one.fence.outgoing_migrations() == {}


async def test_migration_fails_when_its_relay_cannot_be_opened() -> None:
    async with pair() as it:
        await it.prepare()
        await it.two.relays.revoke(f"{VM}.{NEW}")
        report = await it.report_after(SOURCE, Stage.TRANSFER)
        assert (report.end, report.over) == (EndState.RUNNING, True)
        assert report.fault is not None
        assert report.fault.code == Unavailable.code
        assert acts(it, "migrate") == 0


async def test_a_newer_claim_begins_although_an_older_one_was_not_seen_to_end() -> None:
    async with pair() as it:
        await it.report_after(SOURCE, Stage.ABORT)
        report = await it.report_after(DESTINATION, Stage.PREPARE, generation=3)
        it.target = report.target
        await it.report_after(SOURCE, Stage.TRANSFER, generation=3)
        assert it.running() == {"two": 3}


# --- aborting -------------------------------------------------------------------------------------


async def test_an_aborted_transfer_leaves_the_guest_where_it_was() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=FOR_EVER_S)
        await it.prepare()
        await it.report_after(SOURCE, Stage.TRANSFER)
        report = await it.report_after(SOURCE, Stage.ABORT)
        assert (report.end, report.over) == (EndState.RUNNING, True)
        assert report.fault is not None
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert (report.end, report.settled) == (EndState.ABSENT, True)
        assert it.two.state.pools["default"] == {}
        assert it.two.state.domains == {}
        assert await it.two.driver.console_log(VM, 0, 10) == b""
        report = await it.report_after(SOURCE, Stage.RESUME)
        assert report.settled
        assert it.one.fence.outgoing_migrations() == {}
        assert it.running() == {"one": OLD}


async def test_migration_never_begins_after_it_was_aborted() -> None:
    async with pair() as it:
        await it.prepare()
        report = await it.report_after(SOURCE, Stage.ABORT)
        assert (report.end, report.over) == (EndState.RUNNING, True)
        for _ in range(2):
            report = await it.report_after(SOURCE, Stage.TRANSFER)
            assert (report.end, report.over) == (EndState.RUNNING, True)
            await it.one.start_agent()
        assert acts(it, "migrate") == 0


async def test_an_abort_while_the_relay_is_opened_comes_in_time() -> None:
    async with pair() as it:
        await it.prepare()
        may_open = asyncio.Event()
        opening = it.one.relays.open

        async def slow(
            name: str, target: RelayTarget, token: str, *, for_agent: bool = False
        ) -> str:
            await may_open.wait()
            return await opening(name, target, token, for_agent=for_agent)

        it.one.relays.open = slow  # type: ignore[method-assign]
        await it.report_after(SOURCE, Stage.TRANSFER)
        report = await it.report_after(SOURCE, Stage.ABORT)
        assert not report.over
        may_open.set()
        await asyncio.sleep(A_WHILE_S)
        assert it.report(SOURCE).over
        assert acts(it, "migrate") == 0
        assert it.running() == {"one": OLD}


async def test_an_abort_that_is_faster_than_libvirt_still_aborts() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=FOR_EVER_S)
        await it.prepare()
        it.one.hooks.hold_before["migrate"] = asyncio.Event()
        await it.report_after(SOURCE, Stage.TRANSFER)
        report = await it.report_after(SOURCE, Stage.ABORT)
        assert not report.over
        it.one.hooks.hold_before.pop("migrate").set()
        await asyncio.sleep(A_WHILE_S)
        report = it.report(SOURCE)
        assert (report.end, report.over) == (EndState.RUNNING, True)
        assert acts(it, "migrate") == 1


async def test_an_agent_started_anew_aborts_what_its_predecessor_began() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=FOR_EVER_S)
        await it.prepare()
        await it.report_after(SOURCE, Stage.TRANSFER)
        await it.one.start_agent()
        report = await it.report_after(SOURCE, Stage.ABORT)
        assert (report.end, report.over) == (EndState.RUNNING, True)


# --- libvirt that is held up, or dies -------------------------------------------------------------


async def test_a_transfer_whose_answer_is_lost_is_followed_on() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=2 * A_WHILE_S)
        await it.prepare()
        it.one.hooks.lose_answers_of = "migrate"
        report = await it.report_after(SOURCE, Stage.TRANSFER)
        assert (report.end, report.over) == (EndState.MOVING, False)
        await asyncio.sleep(2 * A_WHILE_S)
        report = it.report(SOURCE)
        assert (report.end, report.over) == (EndState.ABSENT, True)
        assert acts(it, "migrate") == 1
        assert it.running() == {"two": NEW}
        assert it.one.progress[-1].percent > 50, "somebody has looked at it"


async def test_source_does_not_report_a_migration_as_over_without_libvirtd() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=FOR_EVER_S)
        await it.prepare()
        await it.report_after(SOURCE, Stage.TRANSFER)
        it.one.reports.clear()
        it.one.state.libvirtd_dies()
        await asyncio.sleep(2 * A_WHILE_S)
        assert it.one.reports == []
        it.one.state.libvirtd_returns()
        await asyncio.sleep(2 * A_WHILE_S)
        report = it.report(SOURCE)
        assert (report.end, report.over) == (EndState.RUNNING, True)


async def test_a_source_that_heard_nothing_of_the_switch_stays_paused_until_it_is_told() -> None:
    async with pair() as it:
        await it.arrive_unheard()
        it.one.state.libvirtd_dies()
        await asyncio.sleep(1)
        it.one.state.libvirtd_returns()
        await asyncio.sleep(2 * A_WHILE_S)
        report = it.report(SOURCE)
        assert (report.end, report.over) == (EndState.AWAY, True)
        report = await it.report_after(SOURCE, Stage.FINALIZE)
        assert (report.end, report.settled) == (EndState.ABSENT, True)
        assert it.running() == {"two": NEW}
        assert it.one.state.domains == {}


# --- limits ---------------------------------------------------------------------------------------


async def test_a_transfer_that_takes_too_long_is_ended() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=100_000.0)
        await it.prepare()
        await it.report_after(SOURCE, Stage.TRANSFER, timeout_s=60.0)
        await asyncio.sleep(60 - 2 * A_WHILE_S)
        assert await it.end(SOURCE) is EndState.MOVING
        await asyncio.sleep(2 * A_WHILE_S)
        report = it.report(SOURCE)
        assert (report.end, report.over) == (EndState.RUNNING, True)
        assert report.fault is not None
        assert report.fault.code == "migration_timed_out"
        assert it.one.hooks.acts.count("set_max_downtime") == 1


@pytest.mark.parametrize(
    ("tls", "policy", "is_ended"), [(True, None, True), (True, "/p", False), (False, None, False)]
)
async def test_only_a_transfer_with_tls_13_is_ended_at_its_limit(
    tls: bool, policy: str | None, is_ended: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = Transfer(
        bytes_done=1,
        bytes_total=2,
        bytes_remaining=1,
        iteration=1,
        bytes_per_s=1.0,
        serial_bytes=62 << 30,
    )
    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=100_000.0)
        await it.prepare()
        assert it.target is not None
        it.target = replace(it.target, tls=tls, layout=replace(it.target.layout, tls_policy=policy))
        monkeypatch.setattr(it.one.driver, "transfer", AsyncMock(return_value=large))
        await it.report_after(SOURCE, Stage.TRANSFER)
        await asyncio.sleep(2 * A_WHILE_S)
        assert await it.end(SOURCE) is (EndState.RUNNING if is_ended else EndState.MOVING)
        fault = it.report(SOURCE).fault
        assert (fault is not None and fault.code == "migration_tls_limit") == is_ended


async def test_transfer_succeeds_although_setting_its_downtime_fails() -> None:
    async with pair() as it:
        await it.prepare()
        it.one.hooks.lose_answers_of = "set_max_downtime"
        report = await it.report_after(SOURCE, Stage.TRANSFER)
        assert (report.over, report.fault) == (True, None)
        assert it.running() == {"two": NEW}


async def test_agents_change_nothing_in_stages_that_are_not_theirs() -> None:
    async with pair() as it:
        for role, stage in (
            (SOURCE, Stage.PREPARE),
            (SOURCE, Stage.LOOK),
            (SOURCE, Stage.CLEAN),
            (DESTINATION, Stage.ABORT),
            (DESTINATION, Stage.LOOK),
            (DESTINATION, Stage.RESUME),
            (DESTINATION, Stage.FINALIZE),
            (DESTINATION, Stage.UNKNOWN),
        ):
            report = await it.report_after(role, stage)
            assert (report.settled, report.over, report.target) == (False, False, None)
            expected = EndState.RUNNING if role is SOURCE else EndState.ABSENT
            assert report.end is expected
        assert it.one.hooks.acts == it.two.hooks.acts == []


async def test_a_guest_that_once_came_back_is_held_only_if_it_has_set_out_since() -> None:
    """libvirt's word for it stays until the guest is paused again, whoever had moved it."""

    async with pair() as it:
        it.one.state.domains[VM].pause_for_switchover()
        it.one.state.domains[VM].resume_after_failure()
        for stage in (Stage.PREPARE, Stage.TRANSFER):
            assert (await it.report_after(SOURCE, stage)).end is EndState.RUNNING
        assert it.running() == {"one": OLD}


@pytest.mark.parametrize(("newest", "settled"), [(OLD + 1, True), (OLD, False)])
async def test_a_node_is_left_whole_although_a_later_start_was_prepared_there(
    newest: int, settled: bool
) -> None:
    """The leader has gone back to the earlier start, which libvirt had carried out late."""
    async with pair() as it:
        it.one.state.guest_powers_off(VM)
        await it.one.driver.define(it.definition(OLD + 1))
        left = {"operation": "", "generation": newest, "copied": ()}
        report = await it.report_after(SOURCE, MigrationStage.FINALIZE, **left)
        assert report.settled is settled
        # Without a domain, the VM may start elsewhere even if its files cannot be deleted.
        assert (report.end is EndState.ABSENT) is settled
        assert (VM in it.one.state.domains) is not settled


@pytest.mark.parametrize("devices", [(), (DeviceSpec(name="nvme"),)])
async def test_a_vm_that_leaves_without_a_domain_gives_up_its_devices(devices) -> None:
    async with pair() as it:
        it.one.state.guest_powers_off(VM)
        await it.one.driver.undefine(VM, OLD)
        it.one.hooks.acts.clear()
        it.spec = replace(it.spec, devices=devices)
        report = await it.report_after(SOURCE, MigrationStage.FINALIZE, operation="", copied=())
        assert report.settled
        assert ("undefine" in it.one.hooks.acts) is bool(devices)


async def test_a_guest_of_an_earlier_start_that_cannot_be_stopped_is_not_taken_for_gone() -> None:
    async with pair() as it:
        it.one.hooks.refuse["stop"] = HypervisorError("Failed to terminate process")
        left = {"operation": "", "source_generation": OLD + 1, "copied": ()}
        report = await it.report_after(SOURCE, MigrationStage.FINALIZE, **left)
        assert it.running() == {"one": OLD}
        assert (report.settled, report.end) == (False, EndState.RUNNING)
        assert report.fault is not None
