"""The contract of guest agents: reports, the clock, and freezing of file systems."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import libvirt_qemu
import pytest
from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.backups import BackupSource
from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.guest_agents import GuestAgents, frozen
from agent.hypervisor.port import DomainDefinition, Hypervisor
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.guest_agents import SimulatedGuestAgents
from shared.derived.vm_properties import volume_name
from shared.errors import DomainNotFound, GenerationMismatch, GuestSilent, HypervisorError
from shared.model import DiskSpec, NicSpec, ObservedPower
from shared.parts.attachments import PoolFile
from tests.contract.agent_guest import AGENT_CMDLINE, ensure_agent_guest
from tests.contract.hypervisor_worlds import SimulatedWorld, libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.worlds.contract.hypervisor import (
    NAME,
    definition,
    remove_all,
    run_guest,
    until,
    until_power,
)

ADDRESS = "192.0.2.7"
ROOT = volume_name(NAME, "root")
# More than the 3 s that other questions may take.
SLOW_FREEZE_S = 4


class Node(Struct, frozen=True):
    driver: Hypervisor
    agents: GuestAgents


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture(scope="module")
def artefacts(libvirtd: LibvirtProcess) -> Path:
    directory = libvirtd.root / "artefacts"
    directory.mkdir()
    return ensure_agent_guest(directory)


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    if request.param == "simulated":
        world = SimulatedWorld()
        yield Node(world.driver, SimulatedGuestAgents(world.state))
        return
    process: LibvirtProcess = request.getfixturevalue("libvirtd")
    artefact_dir: Path = request.getfixturevalue("artefacts")
    settings = replace(libvirt_settings(process), artefact_dir=artefact_dir)
    async with libvirt_driver(settings) as driver:
        yield Node(driver, driver.guest_agents)
        await remove_all(driver)


def with_agent(more: str = "") -> DomainDefinition:
    cmdline = f"{AGENT_CMDLINE} nova.address={ADDRESS}/24 {more}"
    return definition(cmdline=cmdline, nics=(NicSpec(network="lan"),))


async def until_it_answers(node: Node) -> None:
    async def answers() -> bool:
        try:
            return bool(await node.agents.addresses(NAME, 1))
        except GuestSilent:
            return False

    await until(answers, "an agent in the guest")


async def until_its_clock_is_right(node: Node) -> None:
    """Set it until it was right; by as much as the order takes to the guest it is late."""

    async def is_right() -> bool:
        return not await node.agents.set_clock(NAME, 1)

    await until(is_right, "a clock that needs not be set")


@pytest.mark.both_debians
async def test_a_guest_says_what_it_is(node: Node) -> None:
    await run_guest(node.driver, with_agent())
    await until_it_answers(node)
    await node.agents.ping(NAME, 1)
    assert await node.agents.addresses(NAME, 1) == (ADDRESS,)
    facts = await node.agents.facts(NAME, 1)
    assert facts.hostname
    addresses = {address for interface in facts.interfaces for address in interface.addresses}
    assert f"{ADDRESS}/24" in addresses


async def test_the_clock_of_a_guest_that_stood_still_is_set(node: Node) -> None:
    await run_guest(node.driver, with_agent())
    await until_it_answers(node)
    await until_its_clock_is_right(node)
    await node.driver.pause(NAME, 1)
    await asyncio.sleep(1)
    with pytest.raises(GuestSilent):
        await node.agents.set_clock(NAME, 1)
    await node.driver.resume(NAME, 1)
    await until_it_answers(node)
    assert await node.agents.set_clock(NAME, 1)
    await until_its_clock_is_right(node)


async def test_a_guest_is_frozen_for_as_long_as_it_is_needed(node: Node) -> None:
    await run_guest(node.driver, with_agent())
    await until_it_answers(node)
    with pytest.raises(ZeroDivisionError):
        async with frozen(node.agents, NAME, 1):
            raise ZeroDivisionError
    assert await node.agents.thaw(NAME, 1) == 0, "it was thawed, whatever happened"
    await node.agents.freeze(NAME, 1)
    await node.agents.thaw(NAME, 1)
    assert await node.agents.addresses(NAME, 1) == (ADDRESS,)


async def test_a_guest_that_ignores_its_power_button_follows_its_agent(node: Node) -> None:
    await run_guest(node.driver, with_agent("nova.deaf"))
    await until_it_answers(node)
    await node.driver.shutdown(NAME, 1, insist=True)
    await until_power(node.driver, ObservedPower.SHUT_OFF)


async def test_a_guest_without_an_agent_is_silent(node: Node) -> None:
    await run_guest(node.driver, definition())
    agents = node.agents
    for ask in (agents.ping, agents.facts, agents.addresses, agents.set_clock, agents.thaw):
        with pytest.raises(GuestSilent):
            await ask(NAME, 1)
    with pytest.raises(GuestSilent):
        async with frozen(node.agents, NAME, 1):
            pytest.fail("nothing stands still")


@pytest.mark.libvirt
@pytest.mark.parametrize("node", ["libvirt"], indirect=True)
@pytest.mark.parametrize("nonsense", ['{"return": %s}' % ("1" * 5000), "[" * 100_000, "{}x"])
async def test_a_guest_that_answers_nonsense_is_silent(
    node: Node, nonsense: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Root in a guest can say anything; libvirt passes on numbers of any length."""
    await run_guest(node.driver, definition())
    monkeypatch.setattr(libvirt_qemu, "qemuAgentCommand", lambda *arguments: nonsense)
    with pytest.raises(GuestSilent):
        await node.agents.thaw(NAME, 1)


async def test_only_the_guest_that_is_meant_is_asked(node: Node) -> None:
    with pytest.raises(DomainNotFound):
        await node.agents.addresses(NAME, 1)
    await node.driver.define(definition())
    with pytest.raises(DomainNotFound):
        await node.agents.thaw(NAME, 1)
    await run_guest(node.driver, definition())
    with pytest.raises(GenerationMismatch):
        await node.agents.addresses(NAME, 2)


@pytest.mark.libvirt
@pytest.mark.parametrize("node", ["libvirt"], indirect=True)
async def test_a_guest_stands_still_for_a_snapshot_and_no_longer(
    node: Node, libvirtd: LibvirtProcess
) -> None:
    """Also one that takes longer to come to rest than other questions may take."""
    driver = node.driver
    assert isinstance(driver, LibvirtDriver)
    await driver.ensure_volume("default", ROOT, 1)
    make_file_system(libvirtd)
    cmdline = f"{AGENT_CMDLINE} nova.mount nova.freeze={SLOW_FREEZE_S}"
    disks = (DiskSpec(name="root", size_gib=1),)
    await run_guest(driver, definition(cmdline=cmdline, disks=disks))
    await until(lambda: has_mounted(node), "a guest with its file system")

    async def take_snapshot(number: int) -> None:
        file = PoolFile(pool="default", name=ROOT.replace(".qcow2", f"+{number}.qcow2"))
        await driver.disks.switch_to_overlays(NAME, 1, {"vda": file}, quiesced=True)

    # Another tool freezes it: with a time limit of ours, libvirt would give up on it.
    libvirtd.virsh("domfsfreeze", NAME)
    assert await node.agents.thaw(NAME, 1) == 0, "another tool needs it frozen"
    with pytest.raises(HypervisorError, match="already frozen"):
        await take_snapshot(1)
    assert is_frozen(libvirtd)
    libvirtd.virsh("domfsthaw", NAME)

    await take_snapshot(1)
    assert not is_frozen(libvirtd)

    disk = WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT,))
    source = BackupSource(name=NAME, generation=1, disks=(disk,), checkpoint="novacron-backup-1")
    assert (await driver.backups.begin(source)).quiesced
    assert not is_frozen(libvirtd)
    await driver.backups.end(NAME, ())

    await node.agents.freeze(NAME, 1)
    async with libvirt_driver(libvirt_settings(libvirtd)) as successor:
        assert is_frozen(libvirtd), "an agent has died"
        assert await successor.guest_agents.thaw(NAME, 1) == 1
    assert not is_frozen(libvirtd)


def make_file_system(process: LibvirtProcess) -> None:
    raw = process.root / "raw"
    with raw.open("xb") as file:
        file.truncate(1 << 30)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-F", raw], check=True)
    convert = ["qemu-img", "convert", "-n", "-f", "raw", "-O", "qcow2"]
    subprocess.run([*convert, raw, process.pool_dir / ROOT], check=True)
    raw.unlink()


async def has_mounted(node: Node) -> bool:
    try:
        facts = await node.agents.facts(NAME, 1)
    except GuestSilent:
        return False
    return "/mnt" in {each.mountpoint for each in facts.filesystems}


def is_frozen(process: LibvirtProcess) -> bool:
    status = process.virsh("qemu-agent-command", NAME, '{"execute":"guest-fsfreeze-status"}')
    return "frozen" in status
