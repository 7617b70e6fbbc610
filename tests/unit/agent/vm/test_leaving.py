"""Tests how a migration's source treats its guest afterwards: pause, resume or leave it."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from agent.relay.port import RelayTarget
from shared.journals.migration import EndState, MigrationStage
from shared.messages.protocol import Intent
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


# --- the guest that runs twice --------------------------------------------------------------------


async def split(it: Pair) -> None:
    """Break the relay between the switch and the word of it: libvirt lets the guest run on both."""
    await it.arrive_unheard()
    it.fabric.relays[f"{VM}.{NEW}"].end()


async def test_a_guest_that_came_back_is_held_at_once_and_ended_by_its_owner() -> None:
    async with pair() as it:
        await split(it)
        await asyncio.sleep(0.001)
        assert await it.end(SOURCE) is EndState.HELD
        assert it.running() == {"two": NEW}
        report = await it.report_after(SOURCE, Stage.LOOK)
        assert (report.end, report.over) == (EndState.HELD, True)
        assert (await it.report_after(SOURCE, Stage.FINALIZE)).settled
        assert it.one.state.domains == {}
        assert it.running() == {"two": NEW}


async def test_a_guest_that_came_back_without_an_agent_is_held_when_one_starts() -> None:
    """From what is on its disk alone, before any leader has spoken to it."""

    async with pair() as it:
        await it.arrive_unheard()
        await it.one.stop_agent()
        it.fabric.relays[f"{VM}.{NEW}"].end()
        await asyncio.sleep(1)
        assert it.running() == {"one": OLD, "two": NEW}
        await it.one.start_agent()
        await asyncio.sleep(0.001)
        assert it.running() == {"two": NEW}


async def test_a_hold_that_failed_is_made_up_for_by_the_next_look() -> None:
    async with pair() as it:
        it.one.hooks.lose_answers_of = "pause_if_resumed"
        pause_if_resumed = it.one.driver.pause_if_resumed

        async def deaf(name: str, generation: int) -> bool:
            return False

        it.one.driver.pause_if_resumed = deaf  # type: ignore[method-assign]
        await split(it)
        await asyncio.sleep(0.001)
        assert it.running() == {"one": OLD, "two": NEW}
        it.one.driver.pause_if_resumed = pause_if_resumed  # type: ignore[method-assign]
        report = await it.report_after(SOURCE, Stage.LOOK)
        assert report.end is EndState.HELD
        assert it.running() == {"two": NEW}


async def test_a_guest_that_moves_nowhere_is_never_held() -> None:
    async with pair() as it:
        it.one.state.domains[VM].resumed_by_libvirt = True  # of a migration that is over
        it.one.state.changed(VM)
        it.one.state.changed("")
        await asyncio.sleep(A_WHILE_S)
        assert it.running() == {"one": OLD}


# --- resuming -------------------------------------------------------------------------------------


async def held(it: Pair) -> None:
    """Have a guest held that has not moved: its destination has lost all."""
    await split(it)
    await it.until_end(SOURCE, EndState.HELD)
    await it.two.driver.stop(VM, NEW)
    await it.two.driver.undefine(VM, NEW)
    await it.report_after(SOURCE, Stage.LOOK)


@pytest.mark.parametrize("restarted", [False, True])
async def test_a_held_guest_goes_on_once_the_other_end_is_proven_empty(restarted: bool) -> None:
    async with pair() as it:
        await held(it)
        if restarted:
            await it.one.start_agent()
        for _ in range(2):
            report = await it.report_after(SOURCE, Stage.RESUME)
            assert report.settled
            assert it.running() == {"one": OLD}
        assert it.one.fence.outgoing_migrations() == {}
        assert it.fabric.relays[f"{VM}.{NEW}"].ended


async def test_a_guest_that_its_user_has_paused_stays_paused() -> None:
    async with pair() as it:
        await held(it)
        report = await it.report_after(SOURCE, Stage.RESUME, intent=Intent.PAUSE)
        assert (report.settled, report.end) == (True, EndState.HELD)


async def test_a_guest_that_came_back_just_now_is_not_held_again_when_it_is_to_go_on() -> None:
    async with pair() as it:
        await held(it)
        await it.one.driver.resume(VM, OLD)
        await asyncio.sleep(A_WHILE_S)
        it.one.state.domains[VM].resumed_by_libvirt = True
        it.one.hooks.acts.clear()
        report = await it.report_after(SOURCE, Stage.RESUME)
        assert (report.settled, report.end) == (True, EndState.RUNNING)
        assert it.one.hooks.acts == []
        assert it.running() == {"one": OLD}


async def test_a_transfer_that_begins_late_is_ended_before_the_guest_is_given_back() -> None:
    """libvirtd, held up, begins what its agent has long given up."""

    async with pair() as it:
        it.fabric.times = replace(TIMES, transfer_s=FOR_EVER_S)
        await it.prepare()
        await it.report_after(SOURCE, Stage.ABORT)
        assert it.target is not None
        uri = await it.one.relays.open(
            f"{VM}.{NEW}", RelayTarget(it.target.relay, "two"), it.target.token
        )
        late = asyncio.ensure_future(it.one.driver.migrate(VM, OLD, await it.outgoing(uri)))
        await it.until_end(DESTINATION, EndState.INCOMING)
        it.fabric.relays[uri].migration = None  # its end is not noticed
        report = await it.report_after(SOURCE, Stage.RESUME)
        assert report.settled
        assert it.running() == {"one": OLD}
        assert await it.end(SOURCE) is EndState.RUNNING
        assert it.two.state.domains == {}
        settled = [each for each in it.one.reports if each.migration and each.migration.settled]
        assert all(
            each.migration is not None and each.migration.end is not EndState.MOVING
            for each in settled
        )
        await asyncio.gather(late, return_exceptions=True)


# --- leaving --------------------------------------------------------------------------------------


async def moved_but_not_forgotten(it: Pair) -> None:
    """Have the guest run on its new node, and its old domain stand still for ever."""
    await it.arrive_unheard()
    it.one.state.libvirtd_dies()
    it.one.state.libvirtd_returns()
    assert await it.end(SOURCE) is EndState.AWAY


async def test_leaving_takes_the_domain_and_copied_disks_and_keeps_the_log() -> None:
    async with pair() as it:
        await moved_but_not_forgotten(it)
        it.one.state.pools["default"]["vm-2-root.qcow2"] = 1
        report = await it.report_after(SOURCE, Stage.FINALIZE)
        assert report.settled
        assert it.one.state.domains == {}
        assert it.one.state.pools["default"] == {"vm-2-root.qcow2": 1}
        assert await it.one.driver.console_size(VM) > 0
        report = await it.report_after(SOURCE, Stage.FINALIZE)
        assert report.settled, "told once more, by a leader that has not heard it"


async def test_leaving_keeps_disks_that_are_shared() -> None:
    async with pair() as it:
        await moved_but_not_forgotten(it)
        report = await it.report_after(SOURCE, Stage.FINALIZE, copied=())
        assert report.settled
        assert it.one.state.pools["default"] == {VOLUME: 1}


async def test_source_waits_for_libvirt_to_end_a_migration_before_it_cleans_up() -> None:
    async with pair() as it:
        it.fabric.times = replace(TIMES, confirm_s=3 * A_WHILE_S)
        await it.prepare()
        it.tell(SOURCE, Stage.TRANSFER)
        await it.until_end(DESTINATION, EndState.RUNNING)
        report = await it.report_after(SOURCE, Stage.FINALIZE)
        assert (report.end, report.settled) == (EndState.MOVING, False)
        await asyncio.sleep(3 * A_WHILE_S)
        assert it.report(SOURCE).settled
        assert "stop" not in it.one.hooks.acts


async def test_a_leftover_of_a_node_that_was_away_is_swept_by_its_generation() -> None:
    async with pair() as it:
        await moved_but_not_forgotten(it)
        await it.one.start_agent()
        report = await it.report_after(SOURCE, Stage.FINALIZE, operation="", boot_id="", peer="")
        assert report.settled
        assert it.one.state.domains == {}
        assert await it.one.driver.console_size(VM) > 0


async def test_source_deletes_the_console_log_when_a_migrated_vm_is_purged() -> None:
    async with pair() as it:
        await moved_but_not_forgotten(it)
        assert (await it.report_after(SOURCE, Stage.FINALIZE, purge=True)).settled
        assert await it.one.driver.console_size(VM) == 0


async def test_source_purges_a_vm_although_the_order_comes_during_cleanup() -> None:
    async with pair() as it:
        await moved_but_not_forgotten(it)
        it.one.hooks.hold_before["undefine"] = asyncio.Event()
        it.tell(SOURCE, Stage.FINALIZE)
        await asyncio.sleep(A_WHILE_S)
        it.tell(SOURCE, Stage.FINALIZE, purge=True)
        it.one.hooks.hold_before.pop("undefine").set()
        await asyncio.sleep(A_WHILE_S)
        assert it.report(SOURCE).settled
        assert await it.one.driver.console_size(VM) == 0
        assert it.one.agent.known() == ()


@pytest.mark.parametrize("operation", ["op-1", ""])
async def test_leaving_never_touches_a_newer_generation(operation: str) -> None:
    async with pair() as it:
        await moved_but_not_forgotten(it)
        await it.one.driver.stop(VM, OLD)
        await it.one.driver.define(it.definition(3))
        await it.one.driver.start(VM, 3)
        report = await it.report_after(SOURCE, Stage.FINALIZE, operation=operation)
        assert not report.settled
        assert report.fault is not None
        assert it.running() == {"one": 3, "two": NEW}
        assert it.one.state.pools["default"] == {VOLUME: 1}


async def test_source_forgets_an_aborted_migration_once_its_claim_is_gone() -> None:
    async with pair() as it:
        await it.report_after(SOURCE, Stage.ABORT)
        assert VM in it.one.fence.outgoing_migrations()
        it.revision += 1
        it.one.agent.take(it.wish(SOURCE, None))
        await asyncio.sleep(A_WHILE_S)
        assert it.one.fence.outgoing_migrations() == {}
        assert it.one.reports[-1].migration is None
        assert it.running() == {"one": OLD}
