"""Tests migrations over parallel TLS connections to Debian 13's QEMU."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.migration.job import MigrationJob, monitor
from agent.simulated.fabric import SimulatedFabric, SimulatedRelays
from controlplane.crypto import pki
from shared.journals.migration import EndState
from tests.contract import libvirt_process as processes
from tests.contract.migration.migration_worlds import (
    TRANSFER_ORDER,
    LibvirtMigrationWorld,
    give_certificates,
    libvirt_migration_world,
    outgoing,
)
from tests.worlds.contract.hypervisor import NAME, definition, run_guest, until, until_counts
from tests.worlds.contract.hypervisor_migration import state_of, until_state
from tests.worlds.contract.libvirt_migration import process_of
from tests.worlds.core.world import desired

pytestmark = [pytest.mark.libvirt, pytest.mark.long]

CONNECTIONS = 4
CANCEL_LIMIT_S = 60
ORDER = replace(TRANSFER_ORDER, connections=CONNECTIONS)


@contextlib.asynccontextmanager
async def slow_migration(
    source_root: Path | None, destination_root: Path
) -> AsyncIterator[tuple[LibvirtMigrationWorld, asyncio.Task[None]]]:
    """Yield two nodes, and a migration between them that has begun to send memory."""
    authority = pki.make_authority("QEMU", pki.new_key(), datetime.now(UTC))
    with (
        processes.libvirt_process(source_root, "one") as one,
        processes.libvirt_process(destination_root, "two") as two,
    ):
        one.plug_into(two)
        give_certificates(one, "one", authority)
        give_certificates(two, "two", authority)
        async with libvirt_migration_world((one, two)) as world:
            source = world.one.driver
            await run_guest(source, definition())
            await until_counts(source)
            world.linger(NAME)
            order = replace(await outgoing(world, definition(2)), tls=True, connections=CONNECTIONS)
            move = asyncio.create_task(source.migrate(NAME, 1, order))

            async def sends_memory() -> bool:
                transfer = await source.transfer(NAME)
                return move.done() or bool(transfer and transfer.iteration)

            await until(sends_memory, "a transfer")
            assert not move.done(), move.exception()
            yield world, move


def connections_of(node: processes.LibvirtProcess) -> int:
    sockets = node.route_file.with_name("tcp").read_text().splitlines()[1:]
    return sum(line.split()[3] == "01" for line in sockets)  # established


@pytest.mark.parametrize("source_is_new", [False, True])
async def test_only_a_guest_in_a_new_qemu_uses_parallel_connections(
    other_debian: Path, source_is_new: bool
) -> None:
    """A guest keeps its old QEMU through an upgrade of its node, which the leader cannot see."""
    root = other_debian if source_is_new else None
    async with slow_migration(root, other_debian) as (world, move):
        source = process_of(world)
        is_old = "QEMU 7." in source.virsh("version").partition("Running hypervisor:")[2]
        assert connections_of(source) == (1 if is_old else 1 + CONNECTIONS)
        source.virsh("migrate-setspeed", NAME, "10000")
        await move
        assert await state_of(world.two.driver) is EndState.RUNNING
        await until_counts(world.two.driver)


@pytest.mark.parametrize("is_asked", [False, True])
async def test_cancelled_migration_ends_although_its_destination_does_not_read(
    other_debian: Path, is_asked: bool
) -> None:
    """libvirt cancels it unasked when the relay breaks."""
    async with slow_migration(other_debian, other_debian) as (world, move):
        source, sent = world.one.driver, list[int]()
        world.stop_reading(NAME)
        await source.set_max_downtime(NAME, 1, 1)
        process_of(world).virsh("migrate-setspeed", NAME, "10000")

        async def is_blocked() -> bool:
            await asyncio.sleep(1)
            transfer = await source.transfer(NAME)
            assert transfer is not None
            sent.append(transfer.bytes_done)
            return len(sent) > 2 and sent[-3] == sent[-1]

        await until(is_blocked, "full buffers")
        job = MigrationJob()
        job.cancel_requested = is_asked
        if not is_asked:
            world.break_relay()
        async with asyncio.timeout(CANCEL_LIMIT_S):
            await monitor(
                job,
                source,
                SimulatedRelays(SimulatedFabric(), ""),
                desired(domain_name=NAME),
                ORDER,
                lambda: move,
                lambda _: None,
            )
        assert job.fault is not None
        await until_state(source, EndState.RUNNING)
        await until_counts(source, await until_counts(source))
