"""Tests that no migration reaches the amount of memory at which TLS 1.3 crashes QEMU."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.libvirt.migration import live
from agent.migration import convergence
from agent.migration.job import MigrationJob, monitor
from agent.simulated.fabric import SimulatedFabric, SimulatedRelays
from controlplane.crypto import pki
from shared.journals.migration import EndState
from shared.text.units import GIB, MIB
from tests.contract.libvirt_process import PAIR_ADDRESSES, LibvirtProcess, libvirt_pair
from tests.contract.migration.migration_worlds import (
    TRANSFER_ORDER,
    LibvirtMigrationWorld,
    give_certificates,
    libvirt_migration_world,
    outgoing,
)
from tests.worlds.contract.hypervisor import NAME, definition, run_guest, until_counts
from tests.worlds.contract.hypervisor_migration import state_of, until_state
from tests.worlds.core.world import desired

pytestmark = [pytest.mark.libvirt, pytest.mark.long]

# Prints the version of the first ServerHello; only that of TLS 1.3 has "supported_versions".
READ_VERSION = r"""
import re, socket
cable = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
cable.bind(("cable", 0))
print(flush=True)
while not (hello := re.search(rb"(?s)\x16\x03\x03..\x02\x00..\x03\x03.*", cable.recv(2048))):
    pass
print("1.3" if b"\x00\x2b\x00\x02\x03\x04" in hello[0] else "1.2")
"""


@contextlib.asynccontextmanager
async def encrypting_nodes(
    root: Path | None,
) -> AsyncIterator[tuple[LibvirtMigrationWorld, LibvirtProcess, LibvirtProcess]]:
    authority = pki.make_authority("QEMU", pki.new_key(), datetime.now(UTC))
    with libvirt_pair(root) as (one, two):
        give_certificates(one, "one", authority)
        give_certificates(two, "two", authority)
        async with libvirt_migration_world((one, two)) as world:
            yield world, one, two


@pytest.mark.parametrize(("lacks_mib", "version"), [(1, "1.3"), (0, "1.2")])
async def test_only_a_large_guest_migrates_with_tls_12(
    debian_root: Path | None, lacks_mib: int, version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    guest = definition()
    large_mib = guest.spec.memory_mib + lacks_mib
    monkeypatch.setattr("agent.libvirt.migration.destination.TLS_12_FROM_MIB", large_mib)
    async with encrypting_nodes(debian_root) as (world, one, two):
        source, destination = world.one.driver, world.two.driver
        await run_guest(source, guest)
        await until_counts(source)
        there = replace(await outgoing(world, replace(guest, generation=2)), tls=True)
        reader = await asyncio.create_subprocess_exec(
            *two.inside, sys.executable, "-c", READ_VERSION, stdout=asyncio.subprocess.PIPE
        )
        assert reader.stdout is not None
        await reader.stdout.readline()
        await source.migrate(NAME, 1, there)
        assert (await asyncio.wait_for(reader.communicate(), 10))[0].decode().strip() == version
        await until_counts(destination)
        assert "GNUTLS" not in two.virsh("dumpxml", "--inactive", NAME)

        back = replace(
            there,
            definition=replace(guest, generation=3),
            uri=world.open_way_back(),
            address=PAIR_ADDRESSES[0],
            node_name="one",
            layout=await source.layout(guest),
        )
        await destination.migrate(NAME, 2, back)
        assert await state_of(source) is EndState.RUNNING
        assert one.virsh("dumpxml", NAME).count("GNUTLS") == (version == "1.2")


@pytest.mark.parametrize("connections", [1, 2])
async def test_transfer_over_one_connection_is_cancelled_before_the_limit(
    debian_root: Path | None, connections: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The margin is 4 GiB on a slow link.
    monkeypatch.setattr(convergence, "REKEY_BYTES", 4 * GIB + 12 * MIB)
    monkeypatch.setattr(live, "_ASK_FROM_BYTES", MIB)
    async with encrypting_nodes(debian_root) as (world, one, _):
        source, job = world.one.driver, MigrationJob()
        await run_guest(source, definition())
        await until_counts(source)
        one.virsh("migrate-setspeed", NAME, "10")
        there = replace(await outgoing(world, definition(2)), tls=True, connections=connections)
        await monitor(
            job,
            source,
            SimulatedRelays(SimulatedFabric(), ""),
            desired(domain_name=NAME),
            replace(TRANSFER_ORDER, connections=connections),
            lambda: source.migrate(NAME, 1, there),
            lambda _: None,
        )
        code = None if job.fault is None else job.fault.code
        is_old = "QEMU 7." in one.virsh("version").partition("Running hypervisor:")[2]
        is_serial = connections == 1 or is_old
        assert code == ("migration_tls_limit" if is_serial else None)
        host = source if is_serial else world.two.driver
        await until_state(host, EndState.RUNNING)
        await until_counts(host, await until_counts(host))
