"""Tests the report of all domains on a node, and the work that must end before it is made."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from agent.vm.reconciler import DOMAIN_REPORT_LIMIT_S
from shared.derived.vm_properties import volume_name
from shared.errors import HypervisorUnavailable
from shared.journals.migration import EndState, MigrationStage
from shared.messages.protocol import Intent
from shared.messages.queries import Sighting
from shared.model import ObservedPower, Term
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.agent.migration_pair import (
    A_WHILE_S,
    DESTINATION,
    FOR_EVER_S,
    NEW,
    OLD,
    SOURCE,
    TIMES,
    Pair,
    pair,
)
from tests.worlds.core.world import desired

pytestmark = pytest.mark.virtual_clock

LATER = Term(9, 1)


async def domain_report(of: Node) -> list[Sighting]:
    """Have a node accept a later epoch, and return what it tells then."""
    await of.fence.accept_term(LATER)
    report = await of.agent.report_domains()
    assert (report.boot_id, report.epoch) == ("boot-1", LATER.epoch)
    return list(report.domains)


def seen(generation: int, end: EndState, **changes: object) -> Sighting:
    power = ObservedPower.RUNNING if end is EndState.RUNNING else ObservedPower.PAUSED
    found = Sighting(vm_id=VM, generation=generation, end=end, power=power, size=(1, 64))
    return replace(found, **changes)


async def test_a_survey_tells_what_runs_and_what_rests() -> None:
    async with node() as it:
        assert await domain_report(it) == []
        await it.wants(term=LATER)
        assert await domain_report(it) == [seen(1, EndState.RUNNING)]
        await it.wants(term=LATER, intent=Intent.STOP, revision=11)
        rests = seen(1, EndState.DOWN, power=ObservedPower.STOPPED, size=None)
        assert await domain_report(it) == [rests]


async def test_domain_report_waits_for_work_of_an_earlier_epoch_and_ends_it() -> None:
    async with node() as it:
        it.hooks.hold_before["define"] = asyncio.Event()
        it.agent.take(desired())
        await asyncio.sleep(1)
        await it.fence.accept_term(LATER)
        reporting = asyncio.ensure_future(it.agent.report_domains())
        await asyncio.sleep(1)
        assert not reporting.done(), "its worker is still at libvirt"
        it.hooks.hold_before.pop("define").set()
        (rests,) = (await reporting).domains
        assert (rests.generation, rests.end) == (1, EndState.DOWN)
        await asyncio.sleep(100)
        assert "start" not in it.hooks.acts
        assert it.agent.known() == ()


async def test_a_node_whose_libvirt_hangs_tells_nothing() -> None:
    async with node() as it:
        it.hooks.hold_before["start"] = asyncio.Event()
        it.agent.take(desired())
        await asyncio.sleep(1)
        began_s = asyncio.get_running_loop().time()
        with pytest.raises(HypervisorUnavailable):
            await domain_report(it)
        assert asyncio.get_running_loop().time() == began_s + DOMAIN_REPORT_LIMIT_S


async def test_domain_report_leaves_work_of_the_present_epoch_alone() -> None:
    async with node() as it:
        await it.wants(term=LATER)
        await domain_report(it)
        assert [known.power for known in it.agent.known()] == [ObservedPower.RUNNING]


async def on_its_way(it: Pair) -> None:
    it.fabric.times = replace(TIMES, transfer_s=FOR_EVER_S)
    await it.prepare()
    it.tell(SOURCE, MigrationStage.TRANSFER)
    await it.until_end(DESTINATION, EndState.INCOMING)


async def test_domain_reports_of_both_nodes_show_a_migration_under_way() -> None:
    async with pair() as it:
        await on_its_way(it)
        (leaves,) = await domain_report(it.one)
        (comes,) = await domain_report(it.two)
        assert (leaves.generation, leaves.end) == (OLD, EndState.MOVING)
        assert (comes.generation, comes.end) == (NEW, EndState.INCOMING)
        assert leaves.departing
        assert not comes.departing


async def test_a_move_that_libvirt_has_not_been_told_of_yet_is_under_way() -> None:
    async with pair() as it:
        await it.prepare()
        it.one.hooks.hold_before["migrate"] = asyncio.Event()
        it.tell(SOURCE, MigrationStage.TRANSFER)
        await asyncio.sleep(A_WHILE_S)
        assert await it.end(SOURCE) is EndState.RUNNING
        (leaves,) = await domain_report(it.one)
        assert leaves.end is EndState.MOVING
        it.one.hooks.hold_before.pop("migrate").set()
        await asyncio.sleep(TIMES.prepare_s + TIMES.transfer_s + A_WHILE_S)
        assert await domain_report(it.one) == []
        (arrived,) = await domain_report(it.two)
        assert (arrived.generation, arrived.end) == (NEW, EndState.RUNNING)


async def test_a_guest_that_came_back_from_a_move_is_held_and_said_to_be_departing() -> None:
    async with pair() as it:
        await it.arrive_unheard()
        it.fabric.relays[f"{VM}.{NEW}"].end()
        await asyncio.sleep(1)
        disks = ((volume_name(VM, "root"),),)
        assert await domain_report(it.one) == [
            seen(OLD, EndState.HELD, departing=True, disks=disks)
        ]
        assert await domain_report(it.two) == [seen(NEW, EndState.RUNNING, disks=disks)]
        # What an earlier epoch ordered is forgotten, and the guest is held all the same.
        await asyncio.sleep(100)
        assert it.running() == {"two": NEW}
