"""Tests how the hub passes migration reports between nodes; the test plays the agents."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.commands.vm.migrations import (
    RecordCleanup,
    close_claim,
)
from shared.journals.migration import MigrationStage
from shared.messages.protocol import (
    DestinationLayout,
    MigrationRole,
    MigrationTarget,
)
from tests.worlds.core.agent_sessions import A_WHILE_S, greeted, site
from tests.worlds.core.agent_sessions_moves import orders, ready, report_of

pytestmark = pytest.mark.virtual_clock

TOKEN = "a-token-that-opens-the-relay"
TARGET = MigrationTarget(
    node_name="n2",
    address="192.0.2.2",
    relay="192.0.2.2:8445",
    token=TOKEN,
    tls=True,
    layout=DestinationLayout(
        kernel_path="k", initrd_path=None, disk_paths=(), bridges=(), console_log_path="c"
    ),
)


_Role, _Stage = MigrationRole, MigrationStage


async def test_a_target_goes_from_the_destinations_report_to_the_sources_order_only() -> None:
    async with site() as it:
        source, destination, move = await ready(it)
        await asyncio.sleep(A_WHILE_S)
        assert [each.target for each in orders(source)][-1] is None
        await destination.send(report_of(move.vm_id, _Role.DESTINATION, target=TARGET))
        await asyncio.sleep(A_WHILE_S)
        await move.stage(MigrationStage.TRANSFER)  # both are looked at again
        await asyncio.sleep(A_WHILE_S)

        assert orders(source)[-1].target == TARGET
        assert all(each.target is None for each in orders(destination))
        await move.stage(MigrationStage.ABORT)
        await asyncio.sleep(A_WHILE_S)
        assert orders(source)[-1].stage is MigrationStage.ABORT
        assert orders(source)[-1].target is None
        revisions = it.writer.model.events_from(2)
        stored = [event.kv.value for events in revisions for event in events]
        assert stored
        assert not any(TOKEN.encode() in value for value in stored)


@pytest.mark.parametrize("who", ["n1", "n2"])
async def test_a_target_counts_from_the_claims_destination_and_for_its_generation(who: str) -> None:
    """Not from the source itself, and not what an earlier claim had made ready."""

    async with site() as it:
        source, destination, move = await ready(it)
        stream, generation = (source, 2) if who == "n1" else (destination, 1)
        report = report_of(
            move.vm_id, _Role.DESTINATION, claim_generation=generation, target=TARGET
        )
        await stream.send(report)
        await asyncio.sleep(A_WHILE_S)

        assert all(each.target is None for each in orders(source))


async def test_migration_report_is_forgotten_when_its_session_ends() -> None:
    async with site() as it:
        source, destination, move = await ready(it)
        heard: list[None] = []
        it.agent_sessions.on_migration_report(lambda: heard.append(None))
        await destination.send(report_of(move.vm_id, _Role.DESTINATION, target=TARGET))
        await asyncio.sleep(A_WHILE_S)
        assert heard == [None]
        assert move.reported("n2") is not None
        assert move.reported("n1") is None
        await destination.close()
        await asyncio.sleep(A_WHILE_S)
        assert move.reported("n2") is None

        await greeted(it, "n2")
        await asyncio.sleep(A_WHILE_S)
        assert move.reported("n2") is None
        await greeted(it, "n1")
        assert orders(source)[-1].target == TARGET, "what was sent is sent"


async def test_migration_report_is_forgotten_when_the_migration_ends() -> None:
    async with site() as it:
        source, _, move = await ready(it)
        await move.to_finalize()
        await source.send(report_of(move.vm_id, _Role.SOURCE, _Stage.FINALIZE, settled=True))
        await asyncio.sleep(A_WHILE_S)
        assert move.reported("n1") is not None
        await move.finish("finalize", close_claim(None, cleaned_up=True))
        await asyncio.sleep(A_WHILE_S)

        assert move.reported("n1") is None


async def test_a_leftover_is_swept_by_its_own_nodes_report_only() -> None:
    async with site() as it:
        source, destination, move = await ready(it)
        await move.to_finalize()
        await move.finish("finalize", close_claim(None, cleaned_up=False))
        assert len(move.leftovers) == 1
        vm_id = move.vm_id
        swept = report_of(vm_id, _Role.SOURCE, _Stage.FINALIZE, generation=1, settled=True)
        await destination.send(swept)
        for not_swept in (
            report_of(vm_id, _Role.SOURCE, _Stage.FINALIZE, generation=1),
            report_of(vm_id, _Role.SOURCE, _Stage.FINALIZE, settled=True),
            report_of(vm_id, _Role.SOURCE, _Stage.ABORT, generation=1, settled=True),
            report_of(vm_id, _Role.DESTINATION, _Stage.FINALIZE, generation=1, settled=True),
        ):
            await source.send(not_swept)
            await asyncio.sleep(A_WHILE_S)
        assert len(move.leftovers) == 1
        await source.send(swept)
        await asyncio.sleep(A_WHILE_S)

        assert not move.leftovers


async def test_sweeping_what_is_swept_writes_nothing() -> None:
    async with site() as it:
        _, _, move = await ready(it)
        before = it.state.vms[move.vm_id]
        node_id = it.node_id
        await it.submit(RecordCleanup(vm_id=move.vm_id, node_id=node_id, generation=1, gone=True))
        await it.submit(RecordCleanup(vm_id="vm-gone", node_id=node_id, generation=1, gone=True))

        assert it.state.vms[move.vm_id] == before
