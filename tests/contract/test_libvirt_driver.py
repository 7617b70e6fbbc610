"""Tests of faults that only a real libvirt shows: hung processes, missed crashes, the KVM probe."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import libvirt
import pytest
from msgspec.structs import replace

from agent.hypervisor.port import Hypervisor
from agent.kvm.probe_guest import Stage
from agent.libvirt.domains.internal import PROBE_NAME
from agent.libvirt.probe import refusal_of_guest
from agent.libvirt.probe import run_guest as run_guest_of_probe
from agent.libvirt.storage.volumes import ensure_pool
from shared.errors import HypervisorError, HypervisorUnavailable, PoolSilent
from shared.model import ObservedPower
from shared.parts.cpu_models import EMULATED_LEVELS, QEMU64
from shared.parts.virtualization import EMULATION, KvmCause
from tests.contract.disks.hung_files import files_hang
from tests.contract.hypervisor_worlds import LibvirtWorld, libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.worlds.contract.hypervisor import (
    NAME,
    WAIT_LIMIT_S,
    definition,
    power_of,
    remove_all,
    run_guest,
    until,
    until_counts,
    until_power,
)

pytestmark = pytest.mark.libvirt

# libvirt itself gives up on a domain's QEMU after 30 s.
QUICK_S = 20


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
async def world(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtWorld]:
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        yield LibvirtWorld(libvirtd, driver)
        await remove_all(driver)


async def connected(driver: Hypervisor) -> bool:
    try:
        await driver.domains()
    except HypervisorUnavailable:
        return False
    return True


async def test_guests_that_ended_without_libvirtd_have_the_right_power_state(
    world: LibvirtWorld,
) -> None:
    driver = world.driver
    # Together: libvirtd has to be gone before the first of them ends.
    await asyncio.gather(
        run_guest(driver, definition(name="vm-off", cmdline="nova.exit=poweroff@9")),
        run_guest(driver, definition(name="vm-panic", cmdline="nova.exit=panic@9")),
        run_guest(driver, definition(name="vm-killed")),
    )
    await until_counts(driver, name="vm-off")
    await until_counts(driver, name="vm-panic")
    world.libvirtd_dies()
    world.crash_guest("vm-killed")
    await asyncio.sleep(11)
    world.libvirtd_returns()
    await until(lambda: connected(driver), "the connection")
    await until_power(driver, ObservedPower.SHUT_OFF, "vm-off")
    await until_power(driver, ObservedPower.CRASHED, "vm-panic")
    await until_power(driver, ObservedPower.CRASHED, "vm-killed")
    # libvirt leaves the QEMU of the guest that panicked standing: it must not be in the way.
    await driver.define(definition(generation=2, name="vm-panic"))
    await driver.start("vm-panic", 2)
    assert await power_of(driver, "vm-panic") is ObservedPower.RUNNING


async def test_a_qemu_that_hangs_is_left_out_of_the_samples_and_holds_up_nothing(
    world: LibvirtWorld,
) -> None:
    driver = world.driver
    await run_guest(driver, definition(name="vm-well"))
    await run_guest(driver, definition(name="vm-hung"))
    await until_counts(driver, name="vm-hung")
    world.process.signal_qemu("vm-hung", signal.SIGSTOP)
    try:
        for _ in range(2):
            assert [sample.object for sample in await driver.samples()] == ["vm-well"]
            assert await power_of(driver, "vm-hung") is ObservedPower.RUNNING
            await driver.pause("vm-well", 1)
            await driver.resume("vm-well", 1)
        # A new agent knows nothing yet that it could go by.
        async with world.new_driver() as successor, asyncio.timeout(QUICK_S):
            assert len(await successor.domains()) == 2
            assert await successor.images.needed() == frozenset()
    finally:
        world.process.signal_qemu("vm-hung", signal.SIGCONT)

    async def both() -> bool:
        return len(await driver.samples()) == 2

    await until(both, "samples of both")


@pytest.mark.both_debians
async def test_a_qemu_that_hung_a_moment_ago_holds_up_no_new_agent(world: LibvirtWorld) -> None:
    """libvirt 11 tells a domain's XML only once its QEMU has answered what it was asked before."""
    await run_guest(world.driver, definition(name="vm-well"))
    await run_guest(world.driver, definition(name="vm-hung"))
    async with world.new_driver() as successor:
        await until(lambda: connected_to(successor, "vm-well"), "the connection")
        connection = libvirt.open(world.process.uri)
        hung = connection.lookupByName("vm-hung")
        world.process.signal_qemu("vm-hung", signal.SIGSTOP)
        question = asyncio.create_task(asyncio.to_thread(hung.memoryStats))
        try:
            await until(lambda: is_asked(hung), "a question that the QEMU does not answer")
            async with asyncio.timeout(QUICK_S):
                found = {info.name: info.power for info in await successor.domains()}
                assert found == dict.fromkeys(("vm-hung", "vm-well"), ObservedPower.RUNNING)
                await successor.pause("vm-well", 1)
        finally:
            world.process.signal_qemu("vm-hung", signal.SIGCONT)
            await question
            connection.close()


async def connected_to(driver: Hypervisor, name: str) -> bool:
    return await driver.domain(name) is not None


async def is_asked(domain: libvirt.virDomain) -> bool:
    return bool(domain.controlInfo(0)[0] == libvirt.VIR_DOMAIN_CONTROL_OCCUPIED)


async def test_a_libvirtd_that_hangs_makes_calls_end_and_is_found_again(
    world: LibvirtWorld,
) -> None:
    driver = world.driver
    await run_guest(driver, definition())
    world.process.signal_libvirtd(signal.SIGSTOP)
    try:
        with pytest.raises(HypervisorUnavailable):
            await driver.domains()
        with pytest.raises(HypervisorUnavailable):
            await driver.stop(NAME, 1)
    finally:
        world.process.signal_libvirtd(signal.SIGCONT)
    await until(lambda: connected(driver), "the connection")
    assert await power_of(driver) is ObservedPower.RUNNING


async def test_the_probe_finds_out_how_guests_really_boot(libvirtd: LibvirtProcess) -> None:
    settings = replace(libvirt_settings(libvirtd, probe_kvm=True), artefact_dir=libvirtd.root)
    async with libvirt_driver(settings) as driver:
        facts = await driver.facts()
        assert facts.kvm is not None
        assert facts.virtualization == facts.kvm.virtualization
        assert PROBE_NAME not in libvirtd.virsh("list", "--all", "--name")
        if facts.kvm.cause is KvmCause.HANGS:
            assert "a guest under KVM hung" in facts.kvm.detail
    async with libvirt_driver(replace(libvirt_settings(libvirtd), kvm=facts.kvm)) as driver:
        await run_guest(driver, definition())
        # The proof: a guest of the kind that was found does boot.
        await until_counts(driver)
        await remove_all(driver)


@pytest.mark.parametrize("model", sorted(EMULATED_LEVELS - {QEMU64}))
async def test_an_emulated_guest_boots_with_each_level(world: LibvirtWorld, model: str) -> None:
    facts = await world.driver.facts()
    assert model in facts.cpu.models
    await run_guest(world.driver, replace(definition(), cpu=model))
    await until_counts(world.driver)


def test_the_probes_guest_gets_through_all_its_stages_after_a_slow_start_of_qemu(
    libvirtd: LibvirtProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    info = libvirt.virDomain.info

    def info_with_an_hour_of_cpu_time(domain: libvirt.virDomain) -> list[int]:
        *others, cpu_ns = info(domain)
        return [*others, cpu_ns + 3600 * 10**9]

    monkeypatch.setattr(libvirt.virDomain, "info", info_with_an_hour_of_cpu_time)
    connection = libvirt.open(libvirtd.uri)
    pool = "novacron-console"
    try:
        ensure_pool(connection, pool, libvirtd.console_dir)
        course = run_guest_of_probe(connection, pool, EMULATION, WAIT_LIMIT_S, WAIT_LIMIT_S)
        assert course.stage is Stage.DONE
        assert PROBE_NAME not in libvirtd.virsh("list", "--all", "--name")
        assert PROBE_NAME not in libvirtd.virsh("vol-list", pool)
    finally:
        connection.close()


async def test_the_test_guest_starts_and_leaves_nothing(world: LibvirtWorld) -> None:
    async def is_away() -> bool:
        return not world.driver.answers()

    assert await world.driver.try_guest() == ""
    assert await world.driver.domains() == ()
    world.libvirtd_dies()
    try:
        await until(is_away, "the end of the connection")
        with pytest.raises(HypervisorUnavailable):
            await world.driver.try_guest()
    finally:
        world.libvirtd_returns()
        await until(lambda: connected(world.driver), "the connection")


def test_a_refused_test_guest_is_told_from_a_test_that_cannot_be_made(
    libvirtd: LibvirtProcess,
) -> None:
    connection = libvirt.open(libvirtd.uri)
    pool = "novacron-console"
    try:
        ensure_pool(connection, pool, libvirtd.console_dir)
        assert refusal_of_guest(connection, pool, EMULATION) == ""
        assert "xen" in refusal_of_guest(connection, pool, "xen")
        with pytest.raises((libvirt.libvirtError, HypervisorError)):
            refusal_of_guest(connection, "no-such-pool", EMULATION)
        assert PROBE_NAME not in libvirtd.virsh("vol-list", pool)
    finally:
        connection.close()


async def test_pools_are_made_once_and_started_when_they_stand_still(
    libvirtd: LibvirtProcess,
) -> None:
    settings = libvirt_settings(libvirtd)
    async with libvirt_driver(settings) as driver:
        await driver.ensure_volume("default", "vm-1-root.qcow2", 1)
    libvirtd.virsh("pool-destroy", "default")
    async with libvirt_driver(settings) as driver:
        assert await driver.volumes("default") == ("vm-1-root.qcow2",)
        await driver.delete_volume("default", "vm-1-root.qcow2")


@pytest.fixture
def mounted(other_libvirtd: LibvirtProcess) -> Iterator[Path]:
    """Return a directory on a file system of its own."""
    directory = other_libvirtd.root / "disks"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "novacron-test", directory], check=True)
    yield directory
    subprocess.run(["umount", "--quiet", "--recursive", directory], check=False)


@pytest.mark.parametrize("is_nested", [False, True])
async def test_refuse_a_pool_whose_file_system_is_not_mounted(
    other_libvirtd: LibvirtProcess, mounted: Path, tmp_path: Path, is_nested: bool
) -> None:
    if is_nested:  # as below a /var of its own
        (mounted := mounted / "nested").mkdir()
        command = ["mount", "-t", "tmpfs", "novacron-test", mounted]
        await asyncio.to_thread(subprocess.run, command, check=True)
    settings = replace(
        libvirt_settings(other_libvirtd, shared_dir=mounted), mounts_file=tmp_path / "pools.json"
    )
    async with libvirt_driver(settings) as driver:
        assert (await driver.facts()).pool_faults == {}
    await asyncio.to_thread(subprocess.run, ["umount", mounted], check=True)
    async with libvirt_driver(settings) as driver:
        with pytest.raises(PoolSilent, match="is not mounted"):
            await driver.ensure_volume("shared", "vm-1-data.qcow2", 1)
        assert await asyncio.to_thread(os.listdir, mounted) == []
        facts = await driver.facts()
        assert [pool.name for pool in facts.pools if not pool.unavailable] == ["default"]
        assert "put a file into it" in facts.pool_faults["shared"]
        await driver.ensure_volume("default", "vm-1-data.qcow2", 1)
        await driver.delete_volume("default", "vm-1-data.qcow2")
        other_libvirtd.virsh("vol-create-as", "shared", "vm-1-data.qcow2", "1K")  # on purpose
        assert await driver.volumes("shared") == ("vm-1-data.qcow2",)
        assert (await driver.facts()).pool_faults == {}


@pytest.fixture
def other_libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    """One without the pools that other tests have made."""
    with libvirt_process(debian_root) as process:
        yield process


async def test_a_pool_whose_files_are_away_holds_up_only_who_needs_it(
    other_libvirtd: LibvirtProcess,
) -> None:
    directory = other_libvirtd.root / "shared"
    settings = libvirt_settings(other_libvirtd, shared_dir=directory)
    async with libvirt_driver(settings) as driver:
        await driver.ensure_volume("shared", "vm-1-data.qcow2", 1)
        roomy = {pool.name: pool.free_gib > 0 for pool in (await driver.facts()).pools}
        assert roomy == {"default": True, "shared": True}
        with files_hang(directory, other_libvirtd.inside):
            waiting = asyncio.ensure_future(driver.volumes("shared"))
            await run_guest(driver, definition())
            async with libvirt_driver(settings) as another:
                assert await power_of(another) is ObservedPower.RUNNING
                pools = (await another.facts()).pools
                assert [pool.name for pool in pools if not pool.unavailable] == ["default"]
                await another.stop(NAME, 1)

            async def is_without_room() -> bool:
                return [pool.free_gib > 0 for pool in (await driver.facts()).pools] == [True, False]

            await until(is_without_room, "a pool without room")
            with pytest.raises(PoolSilent, match="'shared' does not respond"):
                await driver.delete_volume("shared", "vm-1-data.qcow2")
            assert await driver.volumes("default") == ()
        # The waiting caller gets an error; libvirt stops the pool, which is started again.
        await asyncio.wait((waiting,))
        assert isinstance(waiting.exception(), HypervisorError)

        async def is_back() -> bool:
            with contextlib.suppress(HypervisorError):
                return await driver.volumes("shared") == ("vm-1-data.qcow2",)
            return False

        await until(is_back, "the pool's files")
        await driver.delete_volume("shared", "vm-1-data.qcow2")
        await remove_all(driver)
