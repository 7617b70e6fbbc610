"""Shares the fixtures of ``tests/contract/disks/test_standby_disks.py``."""

from __future__ import annotations

import asyncio
import subprocess

import pytest
from msgspec.structs import replace

from agent.hypervisor.standbys import CAPTURE_PREFIX, CaptureSource
from shared.messages.standby_orders import CapturedDisk
from shared.parts.attachments import PoolFile
from tests.contract.disks.disk_files import rbd_copy
from tests.contract.disks.open_disks import written_blocks
from tests.contract.hypervisor_worlds import LibvirtWorld, SimulatedWorld
from tests.worlds.contract.guest_backups import DISK, Node
from tests.worlds.contract.hypervisor import NAME

only_on_libvirt = pytest.mark.parametrize(
    "node", [pytest.param("libvirt", marks=pytest.mark.libvirt)], indirect=True
)


def file(name: str) -> PoolFile:
    return PoolFile(pool="default", name=name)


def source(copy: int, base: int = 0, generation: int = 1) -> CaptureSource:
    return CaptureSource(
        name=NAME,
        generation=generation,
        disks=(DISK,),
        copy=f"copy-{copy}",
        base=f"copy-{base}" if base else "",
        based=("root", "data") if base else (),
    )


def staging_pool(node: Node) -> str:
    """Return the directory for captures: on RBD, the pool ``default`` is none."""
    return "shared" if "default" in node.driver.pools.shared else "default"


async def begin(node: Node, what: CaptureSource) -> tuple[CapturedDisk, ...]:
    needs = await node.driver.standbys.prepare_capture(what)
    pool = staging_pool(node)
    files = tuple(
        CapturedDisk(
            disk=disk,
            file=PoolFile(pool=pool, name=f"{CAPTURE_PREFIX}{disk}.{what.copy}"),
            why_whole=need.why_whole,
        )
        for disk, need in needs.items()
    )
    await node.driver.standbys.begin_capture(what, files)
    return files


async def complete(node: Node, what: CaptureSource) -> None:
    async with asyncio.timeout(30):
        while not (await node.driver.standbys.capture_progress(what)).is_complete:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    await node.driver.standbys.end_capture(NAME)


async def capture(node: Node, what: CaptureSource) -> tuple[CapturedDisk, ...]:
    files = await begin(node, what)
    await complete(node, what)
    return files


async def shows(node: Node, name: str) -> dict[int, int]:
    if isinstance(node.world, SimulatedWorld):
        assert node.world.state.storage.is_whole(file(name))
        return node.world.state.storage.read(file(name))
    assert isinstance(node.world, LibvirtWorld)
    raw, pool = node.world.process.root / "read", staging_pool(node)
    if pool == "default":
        path = node.world.process.pool_dir / name
    elif name.startswith(CAPTURE_PREFIX):
        path = node.world.process.root / "var/lib/libvirt/shared" / name
    else:
        path = await asyncio.to_thread(rbd_copy, name, raw.parent)
    for command in (("check", "-q"), ("convert", "-O", "raw")):
        arguments = (path, raw)[: len(command) - 1]
        await asyncio.to_thread(subprocess.run, ("qemu-img", *command, *arguments), check=True)
    return dict(written_blocks(raw))


@pytest.fixture(autouse=True)
def quick_simulation(node: Node) -> None:
    if isinstance(node.world, SimulatedWorld):
        fabric = node.world.state.fabric
        fabric.times = replace(fabric.times, fetch_s=0.0, capture_s=0.02, commit_s=0.02)
