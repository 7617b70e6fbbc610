"""Tests the directory pools of the control plane, and their markers, with real libvirt."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.pools import MARKER
from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import node_pools
from shared.errors import HypervisorError, PoolAtWork, PoolSilent
from shared.messages.pools import DesiredPool
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process

pytestmark = pytest.mark.libvirt


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
def root() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name:
        Path(name, "root/state").mkdir(parents=True)
        yield Path(name, "root")


@pytest.fixture
def settings(libvirtd: LibvirtProcess, root: Path) -> LibvirtSettings:
    file = root / "state/pools.json"
    return replace(
        libvirt_settings(libvirtd), pool_roots=(root,), disk_leases=True, pools_file=file
    )


@pytest.fixture
async def driver(settings: LibvirtSettings) -> AsyncIterator[LibvirtDriver]:
    async with libvirt_driver(settings) as running:
        yield running


def pool(name: str, directory: Path) -> DesiredPool:
    return DesiredPool(id="pool-1", name=name, directory=str(directory), shared=True, key="secret")


async def test_node_refuses_directories_outside_its_roots_or_in_use(
    driver: LibvirtDriver, libvirtd: LibvirtProcess, root: Path
) -> None:
    libvirtd.virsh("pool-define-as", "theirs", "dir", "--target", str(root / "a/b"))
    (root / "out").symlink_to(root.parent / "elsewhere")
    (root / "alias").symlink_to(root / "a")
    (root / "loop").symlink_to(root / "loop")
    (root / "file").touch()
    before = set(root.parent.rglob("*"))
    for name, code, paths in (
        ("new", "outside_roots", (f"{root}2", "../x", "out/x")),
        ("new", "overlaps", ("a", "a/b", "a/b/c", "alias/b", "state/x")),
        ("new", "unusable", ("file", "loop", "x" * 300)),
        ("theirs", "taken", ("free",)),
    ):
        for path in paths:
            trial = await driver.pools.try_pool(pool(name, root / path))
            assert [error.code for error in trial.errors] == [code], path
            await driver.pools.configure([pool(name, root / path)])
            with pytest.raises(PoolSilent, match="cannot be used"):
                await driver.ensure_volume(name, "disk.qcow2", 1)
    assert (await driver.pools.try_pool(pool("new", root / "a/bc"))).free_gib > 0
    assert set(root.parent.rglob("*")) == {*before, root / "state/pools.json"}


async def test_restarted_agent_reports_a_shared_pool_even_if_it_is_unusable(
    driver: LibvirtDriver, settings: LibvirtSettings, root: Path
) -> None:
    await driver.pools.configure([pool("kept", root / "kept")])
    assert "secret" not in (root / "state/pools.json").read_text()

    async with libvirt_driver(replace(settings, disk_leases=False)) as restarted:
        facts = await restarted.facts()

    assert [(p.shared, p.unavailable) for p in facts.pools if p.name == "kept"] == [(True, True)]
    assert "disk leases" in facts.pool_faults["kept"]


async def test_removed_pool_keeps_its_volumes_and_frees_its_name_once_empty(
    driver: LibvirtDriver, root: Path
) -> None:
    first, second = pool("fast", root / "über <1>/vms"), pool("fast", root / "second")
    await driver.pools.configure([first])
    await driver.ensure_volume("fast", "disk.qcow2", 1)
    await driver.pools.configure([])
    assert "fast" not in {found.name for found in (await driver.facts()).pools}
    await driver.pools.configure([second])
    assert "libvirt already has a pool" in (await driver.facts()).pool_faults["fast"]

    await driver.pools.configure([first])
    assert await driver.volumes("fast") == ("disk.qcow2",)
    await driver.delete_volume("fast", "disk.qcow2")
    await driver.pools.configure([second])
    await driver.pools.create_marker("fast", b"mine")
    await driver.pools.configure([])
    with pytest.raises(HypervisorError, match="no storage pool"):
        await driver.volumes("fast")
    assert (await driver.pools.try_pool(pool("renamed", root / "second"))).marker == b"mine"


async def test_removed_pool_with_only_subdirectories_makes_way_for_a_pool_in_one(
    driver: LibvirtDriver, root: Path
) -> None:
    (root / "tank/vms").mkdir(parents=True)
    await driver.pools.configure([pool("tank", root / "tank")])
    await driver.pools.create_marker("tank", b"mine")
    await driver.pools.configure([])
    with pytest.raises(HypervisorError, match="no storage pool"):
        await driver.volumes("tank")
    assert not (await driver.pools.try_pool(pool("tank", root / "tank/vms"))).errors


async def test_marker_is_never_replaced_unless_its_writer_died(
    driver: LibvirtDriver, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pools, file = driver.pools, root / "nfs" / MARKER
    await pools.configure([pool("nfs", file.parent)])
    assert await pools.read_marker("nfs") is None
    file.write_bytes(b"theirs")
    await pools.create_marker("nfs", b"mine")
    assert await pools.read_marker("nfs") == b"theirs"

    file.unlink()
    assert await pools.read_marker("nfs") is None
    file.write_bytes(bytes(20))
    with pytest.raises(PoolAtWork):
        await pools.read_marker("nfs")
    monkeypatch.setattr(node_pools, "BLANK_LIMIT_S", 0)
    assert await pools.read_marker("nfs") is None
    await pools.create_marker("nfs", b"mine")
    assert file.read_bytes() == b"mine"
