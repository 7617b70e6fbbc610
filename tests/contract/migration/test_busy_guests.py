"""Migrates a real guest that writes memory faster than the link carries it, and verifies it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition, Hypervisor
from agent.migration import convergence
from agent.migration.convergence import DOWNTIME_FIRST_MS
from agent.migration.job import MigrationJob, monitor
from agent.simulated.fabric import SimulatedFabric, SimulatedRelays
from shared.model import BootSpec
from shared.parts.spec_parts import USUAL_DOWNTIME_MS, MigrationSpec
from shared.parts.virtualization import EMULATION, KVM, KvmCause, KvmFinding
from tests.contract.hypervisor_worlds import LibvirtWorld, libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess
from tests.contract.migration.migration_worlds import (
    TRANSFER_ORDER,
    LibvirtMigrationWorld,
    outgoing,
)
from tests.lab.guests.busy_guest import KERNEL_NAME, build_busy_guest
from tests.worlds.contract.hypervisor import NAME, console, definition, remove_all, run_guest, until
from tests.worlds.contract.libvirt_migration import pair, process_of
from tests.worlds.core.world import desired

__all__ = ["pair"]

pytestmark = [pytest.mark.libvirt, pytest.mark.long]

Pair = tuple[LibvirtProcess, LibvirtProcess]
LINK_MIB_PER_S = "2"
needs_kvm = pytest.mark.skipif(
    not os.access("/dev/kvm", os.R_OK | os.W_OK), reason="this machine has no usable /dev/kvm"
)


def busy(generation: int) -> DomainDefinition:
    usual = definition(generation)
    spec = replace(usual.spec, memory_mib=64, boot=BootSpec(kernel=KERNEL_NAME))
    return replace(usual, spec=spec)


@contextlib.asynccontextmanager
async def busy_world(nodes: Pair, virtualization: str) -> AsyncIterator[LibvirtMigrationWorld]:
    """Yield two nodes, with the busy guest running on the first."""
    artefacts = nodes[0].root / "busy"
    artefacts.mkdir(exist_ok=True)
    build_busy_guest(artefacts)
    kvm = KvmFinding(virtualization=virtualization, cause=KvmCause.SET)
    one, two = (replace(libvirt_settings(n), artefact_dir=artefacts, kvm=kvm) for n in nodes)
    async with libvirt_driver(one) as source, libvirt_driver(two) as destination:
        world = LibvirtMigrationWorld(
            LibvirtWorld(nodes[0], source), LibvirtWorld(nodes[1], destination)
        )
        try:
            await run_guest(source, busy(1))
            assert (await source.check_source(NAME, 1)).virtualization == virtualization
            await verifies_its_memory(source)
            nodes[0].virsh("migrate-setspeed", NAME, LINK_MIB_PER_S)
            yield world
        finally:
            world.break_relay()
            for driver in (source, destination):
                await remove_all(driver)
                await driver.delete_console_log(NAME)


async def verifies_its_memory(driver: Hypervisor) -> None:
    before = len((await console(driver)).split())

    async def has_made_passes() -> bool:
        return len((await console(driver)).split()) > before + 3

    await until(has_made_passes, "three passes of the guest")
    assert "corrupt" not in await console(driver)


def watch(driver: Hypervisor, migrate: Any, own_ms: int = 300, **options: Any) -> MigrationJob:
    wanted = desired(domain_name=NAME)
    spec = replace(wanted.spec, migration=MigrationSpec(max_downtime_ms=own_ms))
    job, order = MigrationJob(), replace(TRANSFER_ORDER, **options)
    watching = monitor(
        job,
        driver,
        SimulatedRelays(SimulatedFabric(), ""),
        replace(wanted, spec=spec),
        order,
        migrate,
        lambda _: None,
    )
    job.task = asyncio.ensure_future(watching)
    return job


async def migrate(world: LibvirtMigrationWorld, **options: Any) -> MigrationJob:
    source, throttles = world.one.driver, options.get("auto_converge", False)
    parameters = replace(await outgoing(world, busy(2)), auto_converge=throttles)
    return watch(source, lambda: source.migrate(NAME, 1, parameters), **options)


def ask_qemu(world: LibvirtMigrationWorld, command: str) -> Any:
    request = json.dumps({"execute": command})
    return json.loads(process_of(world).virsh("qemu-monitor-command", NAME, request))["return"]


def in_qemu(world: LibvirtMigrationWorld) -> tuple[bool, int]:
    """Return whether QEMU has auto-converge enabled, and its downtime limit."""
    capabilities = ask_qemu(world, "query-migrate-capabilities")
    return (
        {"capability": "auto-converge", "state": True} in capabilities,
        ask_qemu(world, "query-migrate-parameters")["downtime-limit"],
    )


@pytest.fixture(autouse=True)
def quick_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(convergence, "STEP_COOLDOWN_S", 1.0)


@needs_kvm
@pytest.mark.parametrize("option", [{"auto_converge": True}, {"max_downtime_ms": 5000}], ids=min)
async def test_busy_guest_migrates_under_kvm_with_its_memory_intact(
    pair: Pair, option: dict[str, Any]
) -> None:
    async with busy_world(pair, KVM) as world:
        job = await migrate(world, **option)
        await job.task
        assert job.fault is None
        assert bool(job.throttle_percent) == ("auto_converge" in option)
        assert (job.allowed_ms > USUAL_DOWNTIME_MS) == ("max_downtime_ms" in option)
        await verifies_its_memory(world.two.driver)


@needs_kvm
async def test_options_outlive_the_agent_but_not_a_cancelled_migration(pair: Pair) -> None:
    options: dict[str, Any] = {"auto_converge": True, "max_downtime_ms": 400}
    async with busy_world(pair, KVM) as world:
        pair[0].virsh("migrate-setspeed", NAME, "1")
        first = await migrate(world, **options)

        async def is_throttled() -> bool:
            return first.throttle_percent > 0

        await until(is_throttled, "a throttle")
        first.task.cancel()
        pair[0].virsh("migrate-setmaxdowntime", NAME, "1")
        async with libvirt_driver(libvirt_settings(pair[0])) as restarted:
            job = watch(restarted, None, **options)

            async def has_both() -> bool:
                return in_qemu(world) == (True, 400)

            await until(has_both, "both options in QEMU")
            job.cancel_requested = True
            await job.task
        assert job.throttle_percent >= first.throttle_percent
        # libvirt may restore the first step after an agent without the call has seen the end.
        assert in_qemu(world) in ((False, DOWNTIME_FIRST_MS), (False, USUAL_DOWNTIME_MS))
        assert "cpu-throttle-percentage" not in ask_qemu(world, "query-migrate")
        await verifies_its_memory(world.one.driver)


@needs_kvm
async def test_failed_migration_leaves_neither_throttle_nor_limit(pair: Pair) -> None:
    async with busy_world(pair, KVM) as world:
        job = await migrate(world, auto_converge=True, max_downtime_ms=50)

        async def is_throttled() -> bool:
            return job.throttle_percent > 0

        await until(is_throttled, "a throttle")
        assert in_qemu(world) == (True, 50)
        world.two.crash_guest(NAME)
        await job.task
        assert job.fault is not None
        assert in_qemu(world) == (False, USUAL_DOWNTIME_MS)
        assert "cpu-throttle-percentage" not in ask_qemu(world, "query-migrate")
        await verifies_its_memory(world.one.driver)


@pytest.mark.parametrize(
    "asked", [{"auto_converge": True, "max_downtime_ms": 5000}, {"own_ms": 5000}], ids=min
)
async def test_emulated_guest_gets_neither_option(pair: Pair, asked: dict[str, Any]) -> None:
    async with busy_world(pair, EMULATION) as world:
        job = await migrate(world, **asked)

        async def has_made_all_steps() -> bool:
            return job.allowed_ms >= USUAL_DOWNTIME_MS

        await until(has_made_all_steps, "the last step of the downtime")
        await asyncio.sleep(2 * convergence.STEP_COOLDOWN_S)
        assert in_qemu(world) == (False, USUAL_DOWNTIME_MS)
        job.cancel_requested = True
        await job.task
