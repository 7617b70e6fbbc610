"""The hypervisor's contract for adopted domains: marked, started, released."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from agent.hypervisor.port import Caution, DomainDefinition, Hypervisor
from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.xml.domain import METADATA_NAMESPACE
from shared.errors import (
    DomainNotFound,
    GenerationMismatch,
    HypervisorError,
    HypervisorUnavailable,
)
from shared.messages.foreign_domains import ForeignDomain
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from tests.contract.disks.disk_files import qemu_img
from tests.contract.hypervisor_worlds import (
    FOREIGN_UUID,
    LibvirtWorld,
    World,
    libvirt_driver,
    libvirt_settings,
)
from tests.worlds.contract.hypervisor import (
    definition,
    libvirtd,
    power_of,
    until,
    until_power,
    world,
)

__all__ = ["libvirtd", "world"]

PET = "somebodys"
MASTER = PoolFile(pool="default", name="master.qcow2")
COPY_UUID = "0f0f0f0f-1111-4222-8333-666666666666"
LATER = f"<vm id='{PET}' generation='7' uuid='{FOREIGN_UUID}'/>"
RUNNING, STOPPED = ObservedPower.RUNNING, ObservedPower.STOPPED


def adopted(generation: int = 1) -> DomainDefinition:
    return replace(definition(generation, name=PET), uuid=FOREIGN_UUID, adopted=True)


@contextlib.contextmanager
def somebodys_domain(world: World) -> Iterator[None]:
    """Run a domain that NovaCron did not create, for the length of the block."""
    world.add_foreign(PET)
    try:
        yield
    finally:
        world.remove_foreign(PET)


async def foreign_domain(driver: Hypervisor) -> ForeignDomain:
    return next(each for each in await driver.foreign_domains() if each.name == PET)


async def test_marked_guest_runs_on_and_is_managed_until_it_is_unmarked(world: World) -> None:
    driver = world.driver
    with somebodys_domain(world):
        before = await foreign_domain(driver)
        assert (before.uuid, before.power, before.vm_id) == (FOREIGN_UUID, RUNNING, "")
        assert before.spec is not None
        assert before.ties == ()
        assert (before.spec.vcpus, before.spec.memory_mib) == (1, 64)
        await driver.mark(adopted())
        info = await driver.domain(PET)
        assert info is not None
        assert (info.vm_id, info.generation, info.power) == (PET, 1, RUNNING)

        async def is_sampled() -> bool:
            # On a busy machine the answer comes too late, and the agent asks again as well.
            with contextlib.suppress(HypervisorUnavailable):
                return [sample.object for sample in await driver.samples()] == [PET]
            return False

        # libvirt is still at work on one that has just started, and then it is left out.
        await until(is_sampled, "a sample of it")
        await driver.pause(PET, 1)
        await driver.resume(PET, 1)
        await driver.unmark(PET, "vm-another", autostart=False)
        await driver.mark(adopted(2))
        with pytest.raises(GenerationMismatch):
            await driver.stop(PET, 1)
        await driver.unmark(PET, PET, autostart=False)
        assert await foreign_domain(driver) == before


async def test_an_adopted_domain_is_started_as_it_is_and_its_last_end_is_forgotten(
    world: World,
) -> None:
    driver = world.driver
    with somebodys_domain(world):
        await driver.mark(adopted())
        with pytest.raises(HypervisorError, match="is running"):
            await driver.define(adopted(2))
        world.crash_guest(PET)
        await until_power(driver, ObservedPower.CRASHED, PET)
        await driver.define(adopted(2))
        assert await power_of(driver, PET) is STOPPED, "generation 2 has not run"
        await driver.start(PET, 2)
        assert await power_of(driver, PET) is RUNNING
        world.crash_guest(PET)
        await until_power(driver, ObservedPower.CRASHED, PET)
        await driver.define(adopted(3))
        await driver.start(PET, 3)
        await driver.unmark(PET, PET, autostart=False)


async def test_a_running_domain_that_was_undefined_is_defined_again(world: World) -> None:
    driver = world.driver
    with somebodys_domain(world):
        await driver.mark(adopted())
        assert not await driver.preserve(PET, 1)
        world.undefine(PET)
        with pytest.raises(GenerationMismatch):
            await driver.preserve(PET, 2)
        assert await driver.preserve(PET, 1)
        assert not await driver.preserve(PET, 1)
        await driver.stop(PET, 1)
        assert await power_of(driver, PET) is STOPPED, "it would have been gone"
        await driver.define(adopted(2))
        await driver.start(PET, 2)
        await driver.unmark(PET, PET, autostart=False)


async def test_only_the_domain_that_was_meant_is_marked(world: World) -> None:
    driver = world.driver
    with pytest.raises(DomainNotFound):
        await driver.mark(adopted())
    with somebodys_domain(world):
        with pytest.raises(DomainNotFound):
            await driver.mark(replace(adopted(), uuid="0f0f0f0f-1111-4222-8333-555555555555"))
        await driver.mark(adopted())
        with pytest.raises(HypervisorError, match="belongs to"):
            await driver.mark(replace(adopted(), vm_id="vm-another"))
        await driver.unmark(PET, PET, autostart=False)
        with pytest.raises(HypervisorError, match="not managed by"):
            await driver.define(adopted(2))


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_a_guest_whose_definition_is_gone_is_given_back(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    world.add_foreign(PET)
    try:
        await world.driver.mark(adopted())
        world.process.virsh("undefine", PET)
        await world.driver.unmark(PET, PET, autostart=True)
        assert (await foreign_domain(world.driver)).vm_id == ""
    finally:
        world.process.virsh("destroy", PET)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_domain_is_defined_again_as_it_was(world: World, restarts: bool) -> None:
    assert isinstance(world, LibvirtWorld)
    virsh = world.process.virsh

    async def answers() -> bool:
        with contextlib.suppress(HypervisorUnavailable):
            return await power_of(world.driver, PET) is RUNNING
        return False

    with somebodys_domain(world):
        await world.driver.mark(adopted())
        virsh("setmaxmem", PET, "96M", "--config")
        before = virsh("dumpxml", "--inactive", "--security-info", PET)
        virsh("undefine", PET)
        if restarts:
            # Then libvirt only knows what runs, without the change for the next start.
            world.libvirtd_dies()
            world.libvirtd_returns()
            await until(answers, "libvirtd")
        # A later mark is only in the running domain.
        virsh("metadata", PET, METADATA_NAMESPACE, "--live", "--key", "novacron", "--set", LATER)
        assert await world.driver.preserve(PET, 7)
        after = virsh("dumpxml", "--inactive", "--security-info", PET)
        assert 'generation="7"' in after
        if not restarts:
            assert without_mark(after) == without_mark(before)
        await world.driver.stop(PET, 7)
        virsh("start", PET)
        await world.driver.unmark(PET, PET, autostart=False)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_an_adopted_domain_gets_its_autostart_back_when_it_is_released(world: World) -> None:
    """Its node may boot while the VM runs on another one."""
    assert isinstance(world, LibvirtWorld)
    driver, virsh = world.driver, world.process.virsh
    with somebodys_domain(world):
        await driver.mark(adopted())
        virsh("autostart", PET)
        assert not await driver.preserve(PET, 1)
        assert "Autostart:      disable" in virsh("dominfo", PET)
        await driver.unmark(PET, PET, autostart=False)
        assert "Autostart:      enable" in virsh("dominfo", PET)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_the_definition_of_a_domain_that_is_gone_is_in_a_file(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    virsh, copies = world.process.virsh, world.process.root / "definitions"
    settings = replace(libvirt_settings(world.process), definition_dir=copies)
    world.add_foreign(PET)
    async with libvirt_driver(settings) as driver:
        await driver.mark(adopted())
        await driver.preserve(PET, 1)
        virsh("undefine", PET)
        virsh("destroy", PET)  # faster than the agent
        with pytest.raises(DomainNotFound, match=f"virsh define {copies}/{PET}.xml") as gone:
            await driver.define(adopted(2))
        virsh(*str(gone.value).rpartition("(virsh ")[2].rstrip(")").split())
        await driver.define(adopted(2))
        await driver.start(PET, 2)
        await driver.unmark(PET, PET, autostart=False)
        assert list(copies.iterdir()) == []
    world.remove_foreign(PET)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_a_copy_of_a_marked_definition_is_a_domain_of_its_own(world: World) -> None:
    """As virt-clone makes it: with all metadata, under another name and UUID."""
    assert isinstance(world, LibvirtWorld)
    driver, virsh = world.driver, world.process.virsh
    world.add_foreign(PET)
    path = world.process.root / "copy.xml"
    try:
        await driver.mark(adopted())
        xml = virsh("dumpxml", "--inactive", PET)
        path.write_text(xml.replace(PET, "copy", 1).replace(FOREIGN_UUID, COPY_UUID, 1))
        virsh("define", str(path))
        seen = {domain.name: domain.vm_id for domain in await driver.domains()}
        assert seen == {PET: PET, "copy": None}
        copy = next(each for each in await driver.foreign_domains() if each.name == "copy")
        assert (copy.vm_id, copy.refused) == ("", "")
    finally:
        virsh("undefine", "copy")
        world.remove_foreign(PET)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_a_drive_with_nothing_in_it_is_no_disk(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    driver, virsh = world.driver, world.process.virsh
    with somebodys_domain(world):
        virsh("destroy", PET)
        drive = ("", "sda", "--targetbus", "sata", "--type", "cdrom", "--mode", "readonly")
        virsh("attach-disk", PET, *drive, "--config")
        virsh("start", PET)
        await driver.mark(adopted())
        assert isinstance(driver, LibvirtDriver)
        assert await driver.disks.attached(PET, 1) == ()
        await driver.unmark(PET, PET, autostart=False)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_a_volume_stays_while_a_pool_does_not_say_what_lies_over_it(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    await world.driver.ensure_volume("default", "master.qcow2", 1)
    saved = world.process.root / "pool.xml"
    saved.write_text(world.process.virsh("pool-dumpxml", "shared"))
    world.process.virsh("pool-destroy", "shared")
    world.process.virsh("pool-undefine", "shared")
    with pytest.raises(HypervisorError):
        await world.driver.delete_unused((MASTER,), Caution.ALL_POOLS)
    assert await world.driver.volumes("default") == ("master.qcow2",)
    world.process.virsh("pool-define", str(saved))
    await world.driver.delete_unused((MASTER,), Caution.ALL_POOLS)
    assert await world.driver.volumes("default") == ()


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_a_volume_stays_while_a_disk_outside_the_pools_may_lie_over_it(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    await world.driver.ensure_volume("default", "master.qcow2", 1)
    base, clone = world.process.pool_dir / "master.qcow2", world.process.root / "clone.qcow2"
    qemu_img("create", "-f", "qcow2", "-b", base, "-F", "qcow2", clone)
    world.add_foreign(PET)
    world.process.virsh("destroy", PET)
    try:
        disk = (str(clone), "vda", "--subdriver", "qcow2")
        world.process.virsh("attach-disk", PET, *disk, "--config")
        await world.driver.delete_unused((MASTER,), Caution.ALL_POOLS)
        assert await world.driver.volumes("default") == ("master.qcow2",)
    finally:
        world.process.virsh("undefine", PET)
    await world.driver.delete_unused((MASTER,), Caution.ALL_POOLS)
    assert await world.driver.volumes("default") == ()


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_memory_that_was_saved_is_not_thrown_away(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    driver, virsh = world.driver, world.process.virsh
    with somebodys_domain(world):
        await driver.mark(adopted())
        virsh("managedsave", PET)
        with pytest.raises(HypervisorError, match="managedsave-remove"):
            await driver.define(adopted(2))
        await driver.unmark(PET, PET, autostart=False)
        with pytest.raises(HypervisorError, match="managedsave-remove"):
            await driver.mark(adopted())
        virsh("start", PET)
        assert "running" in virsh("domstate", PET)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_marking_a_domain_changes_only_its_metadata_and_autostart(
    world: World,
) -> None:
    assert isinstance(world, LibvirtWorld)
    driver, virsh = world.driver, world.process.virsh
    with somebodys_domain(world):
        virsh("autostart", PET)
        before = [virsh("dumpxml", PET), virsh("dumpxml", "--inactive", PET)]
        assert (await foreign_domain(driver)).autostart
        await driver.mark(adopted())
        await driver.mark(adopted())
        assert "Autostart:      disable" in virsh("dominfo", PET)
        marked = virsh("dumpxml", PET)
        start, end = marked.index("  <metadata>"), marked.index("</metadata>\n")
        assert marked[:start] + marked[end + len("</metadata>\n") :] == before[0]
        await driver.unmark(PET, PET, autostart=False)
        after = [virsh("dumpxml", PET), virsh("dumpxml", "--inactive", PET)]
        assert [_bare(each) for each in after] == [_bare(each) for each in before]
        assert "Autostart:      enable" in virsh("dominfo", PET)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_a_transient_domain_is_refused_with_what_to_do(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    world.add_foreign(PET)
    try:
        world.process.virsh("undefine", PET)
        assert "virsh define" in (await foreign_domain(world.driver)).refused
        with pytest.raises(HypervisorError, match="transient"):
            await world.driver.mark(adopted())
    finally:
        world.process.virsh("destroy", PET)
        with pytest.raises(subprocess.CalledProcessError):
            world.process.virsh("dominfo", PET)


def without_mark(xml: str) -> list[str]:
    return [line for line in xml.splitlines() if METADATA_NAMESPACE not in line]


def _bare(xml: str) -> str:
    """Return a domain's XML without the empty element that libvirt keeps once it had metadata."""
    return xml.replace("  <metadata/>\n", "")
