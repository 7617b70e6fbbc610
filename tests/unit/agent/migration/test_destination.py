"""Tests the destination of a migration: its preparations, and when it may destroy the domain."""

from __future__ import annotations

import asyncio

import pytest

from agent.relay.port import RelayTarget
from shared.errors import Unavailable
from shared.journals.migration import EndState, MigrationStage
from shared.model import NicSpec, ObservedPower
from shared.parts.spec_parts import MigrationSpec
from tests.worlds.agent.agent_world import VM
from tests.worlds.agent.migration_pair import (
    A_WHILE_S,
    DESTINATION,
    NEW,
    OLD,
    ROOT,
    VOLUME,
    Pair,
    pair,
)
from tests.worlds.core.world import spec

pytestmark = pytest.mark.virtual_clock

Stage = MigrationStage


# --- making ready ---------------------------------------------------------------------------------


async def test_destination_uses_up_the_generation_before_it_prepares() -> None:
    """A permit for that generation from an older leader must start nothing."""

    async with pair() as it:
        it.two.hooks.hold_before["ensure_volume"] = asyncio.Event()
        it.tell(DESTINATION, Stage.PREPARE)
        await asyncio.sleep(A_WHILE_S)
        assert it.two.fence.facts(VM).used_generation == NEW


async def test_a_node_that_has_booted_since_makes_nothing_ready() -> None:
    async with pair() as it:
        report = await it.report_after(DESTINATION, Stage.PREPARE, boot_id="boot-0")
        assert not report.settled
        assert report.fault is not None
        report = await it.report_after(DESTINATION, Stage.TRANSFER, boot_id="boot-0")
        assert report.target is None
        assert it.fabric.relays == {}
        assert it.two.state.pools["default"] == {}


async def test_a_disk_that_is_here_already_is_nobodys_to_replace() -> None:
    """It may be the running guest's own, in a shared pool that is not declared as shared."""

    async with pair() as it:
        it.two.state.pools["default"] = {VOLUME: 1}
        it.two.hooks.acts.clear()
        report = await it.report_after(DESTINATION, Stage.PREPARE)
        assert not report.settled
        assert report.fault is not None
        assert "already" in report.fault.detail
        assert it.two.hooks.acts == []
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert it.two.state.pools["default"] == {VOLUME: 1}


async def test_disk_prepared_before_an_agent_died_is_made_again() -> None:
    async with pair() as it:
        it.two.hooks.hold_after["ensure_volume"] = asyncio.Event()
        it.tell(DESTINATION, Stage.PREPARE)
        await asyncio.sleep(A_WHILE_S)
        await it.two.stop_agent()
        it.two.state.pools["default"] = {VOLUME: 7}
        del it.two.hooks.hold_after["ensure_volume"]
        await it.two.start_agent()
        await it.prepare()
        assert it.two.state.pools["default"] == {VOLUME: 1}


async def test_destination_removes_a_domain_of_an_older_generation_and_its_log() -> None:
    async with pair() as it:
        it.two.state.pools["default"] = {VOLUME: 1}
        await it.two.driver.define(it.definition(OLD))
        await it.two.driver.start(VM, OLD)
        await asyncio.sleep(A_WHILE_S)
        report = await it.report_after(DESTINATION, Stage.PREPARE)
        assert not report.settled, "it runs"
        assert report.fault is not None
        await it.two.driver.stop(VM, OLD)
        await it.two.driver.delete_volume("default", VOLUME)
        await it.prepare()
        assert it.two.state.domains == {}
        assert await it.two.driver.console_size(VM) == 0


@pytest.mark.parametrize("generation", [NEW, NEW + 1])
async def test_destination_keeps_a_domain_of_the_same_or_a_newer_generation(
    generation: int,
) -> None:
    async with pair() as it:
        await it.two.driver.define(it.definition(generation))
        report = await it.report_after(DESTINATION, Stage.PREPARE)
        assert not report.settled
        assert report.fault is not None
        assert it.two.state.domains[VM].generation == generation


async def test_destination_keeps_a_foreign_domain_of_the_same_name() -> None:
    async with pair() as it:
        it.two.state.add_foreign(VM, "somebody-elses")
        report = await it.report_after(DESTINATION, Stage.PREPARE)
        assert not report.settled
        assert report.fault is not None
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert report.settled
        assert it.two.state.domains[VM].power is ObservedPower.RUNNING


async def test_destination_names_the_network_that_it_lacks() -> None:
    async with pair() as it:
        it.spec = spec(disks=(ROOT,), nics=(NicSpec(network="wan"),))
        report = await it.report_after(DESTINATION, Stage.PREPARE)
        assert not report.settled
        assert report.fault is not None
        assert "wan" in report.fault.detail
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert report.settled
        assert it.two.state.pools["default"] == {}


async def test_destination_reports_nothing_while_libvirtd_is_down() -> None:
    async with pair() as it:
        it.two.state.libvirtd_dies()
        it.tell(DESTINATION, Stage.PREPARE)
        await asyncio.sleep(A_WHILE_S)
        assert it.two.reports == []
        it.two.state.libvirtd_returns()
        await asyncio.sleep(A_WHILE_S)
        assert it.report(DESTINATION).settled


# --- cleaning up ----------------------------------------------------------------------------------


async def come_in(it: Pair) -> None:
    """Have a domain here that still comes in, though nothing can come any more."""
    await it.prepare()
    it.two.state.receive(it.definition(NEW))
    assert await it.end(DESTINATION) is EndState.INCOMING


async def test_cleanup_destroys_a_domain_that_is_still_arriving() -> None:
    async with pair() as it:
        await come_in(it)
        for _ in range(2):
            report = await it.report_after(DESTINATION, Stage.CLEAN)
            assert (report.end, report.settled) == (EndState.ABSENT, True)
        assert it.two.state.domains == {}
        assert it.two.state.pools["default"] == {}
        assert report.target is None


async def test_relay_cannot_be_opened_after_the_destination_was_cleaned_up() -> None:
    async with pair() as it:
        await it.prepare()
        assert it.target is not None
        await it.report_after(DESTINATION, Stage.CLEAN)
        with pytest.raises(Unavailable):
            await it.one.relays.open(
                f"{VM}.{NEW}", RelayTarget(it.target.relay, "two"), it.target.token
            )


async def test_destination_refuses_to_prepare_after_a_cleanup() -> None:
    async with pair() as it:
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert report.settled
        assert it.two.fence.facts(VM).used_generation == NEW
        report = await it.report_after(DESTINATION, Stage.PREPARE)
        assert not report.settled, "its relay's name is used up"
        assert report.target is None


async def test_cleanup_destroys_an_arrived_domain_that_has_not_been_resumed() -> None:
    async with pair() as it:
        it.spec = spec(disks=(ROOT,), migration=MigrationSpec(strict=True))
        await come_in(it)
        arrival = it.two.state.domains[VM]
        arrival.arrive(it.one.state.domains[VM], paused=True)
        assert (await it.report_after(DESTINATION, Stage.LOOK)).end is EndState.READY
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert (report.end, report.settled) == (EndState.ABSENT, True)


@pytest.mark.parametrize("ended", [False, True])
async def test_cleanup_never_destroys_a_domain_that_has_run_here(ended: bool) -> None:
    async with pair() as it:
        await come_in(it)
        it.two.state.domains[VM].arrive(it.one.state.domains[VM], paused=False)
        if ended:
            it.two.state.guest_powers_off(VM)
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert report.end is (EndState.DOWN if ended else EndState.RUNNING)
        assert not report.settled
        assert it.two.state.domains[VM].is_active() is not ended
        assert it.two.state.pools["default"] == {VOLUME: 1}


async def test_domain_that_resumes_during_its_cleanup_counts_as_having_run() -> None:
    """Its disks have been written to: the source must not go on with them."""

    async with pair() as it:
        await come_in(it)
        stop = it.two.driver.stop

        async def overtaken(name: str, generation: int) -> None:
            it.two.state.domains[VM].arrive(it.one.state.domains[VM], paused=False)
            await stop(name, generation)

        it.two.driver.stop = overtaken  # type: ignore[method-assign]
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert (report.end, report.settled) == (EndState.DOWN, False)
        assert it.two.state.domains[VM].generation == NEW
        assert it.two.state.pools["default"] == {VOLUME: 1}


async def test_cleanup_keeps_the_disks_of_a_newer_generation() -> None:
    async with pair() as it:
        it.two.state.pools["default"] = {VOLUME: 1}
        await it.two.driver.define(it.definition(NEW + 1))
        await it.two.driver.start(VM, NEW + 1)
        report = await it.report_after(DESTINATION, Stage.CLEAN)
        assert not report.settled
        assert report.fault is not None
        assert it.running()["two"] == NEW + 1
        assert it.two.state.pools["default"] == {VOLUME: 1}


async def test_cleanup_changes_nothing_while_the_relay_does_not_end() -> None:
    """While bytes may still come, an end that is empty proves nothing."""

    async with pair() as it:
        await come_in(it)
        revoke = it.two.relays.revoke

        async def stuck(name: str) -> None:
            raise Unavailable("its process does not end")

        it.two.relays.revoke = stuck  # type: ignore[method-assign]
        it.tell(DESTINATION, Stage.CLEAN)
        await asyncio.sleep(A_WHILE_S)
        assert it.report(DESTINATION).stage is Stage.PREPARE, "nothing is reported"
        assert VM in it.two.state.domains
        it.two.relays.revoke = revoke  # type: ignore[method-assign]
        await asyncio.sleep(2 * A_WHILE_S)
        assert it.report(DESTINATION).settled
