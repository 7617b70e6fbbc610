"""Makes the sample of a node's pools and TPM with the agent's code, on libvirt and Ceph."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

from msgspec.structs import replace

from agent.hypervisor.image_pool import ImageDisk
from agent.hypervisor.pools import MARKER
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.settings import LibvirtSettings
from agent.pools.markers import PoolMarkers, Verdict
from shared.messages.pools import DesiredPool
from shared.records.images import ImageFormat
from shared.runtime.ids import domain_uuid
from tests.contract.disks.open_disks import BLOCK_BYTES, LibvirtAccess
from tests.contract.hypervisor_worlds import ceph_driver, libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.image_replicas import IMAGE
from tests.lab.ceph import POOL, shared_ceph
from tests.worlds.contract.guest_backups import SPEC
from tests.worlds.contract.guest_disks import ROOT, ROOT_1, snapshot
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest

CLUSTER = "cluster-1"
# This directory is private to each test's libvirtd.
SHARE = DesiredPool(id="pool-2", name="share", directory="/var/lib/libvirt/share", shared=True)
IN_CEPH = DesiredPool(id="pool-1", name="default", shared=True)
TPM_FILE = Path("var/lib/libvirt/swtpm") / domain_uuid(NAME) / "tpm2/tpm2-00.permall"
# The first block of the image, and the blocks that the guest writes before and after its snapshot.
BASE_CONTENT, BEFORE, AFTER = 7, {1: 1, 2: 1}, {2: 2, 3: 2}


def with_tpm() -> DomainDefinition:
    plain = definition()
    return replace(plain, spec=replace(plain.spec, hardware=replace(plain.spec.hardware, tpm=True)))


def share_of(process: LibvirtProcess) -> Path:
    """Return where ``SHARE`` is for programs outside libvirtd's mount namespace."""
    return process.root / SHARE.directory.removeprefix("/")


def settings_in(process: LibvirtProcess, directory: Path) -> LibvirtSettings:
    return replace(
        libvirt_settings(process),
        pools_file=directory / "recorded-pools.json",
        pool_roots=(Path(SHARE.directory),),
        disk_leases=True,
    )


async def verify_marker(driver: LibvirtDriver, pool: DesiredPool, *, for_disk: bool) -> Verdict:
    markers = PoolMarkers(driver, dict, lambda: None, random.Random())
    markers.cluster_id = CLUSTER
    markers.configure([pool])
    return await markers.verify(pool.name, for_disk=for_disk)


async def store_node(archive: Path) -> None:
    (directory := archive / "node").mkdir()
    with libvirt_process(None) as process:
        share_of(process).mkdir()
        async with libvirt_driver(settings_in(process, directory)) as driver:
            await driver.pools.configure([SHARE])
            assert (await verify_marker(driver, SHARE, for_disk=True)).marker
            shutil.copy(share_of(process) / MARKER, directory)
            await run_guest(driver, with_tpm())
            await driver.stop(NAME, 1)
            shutil.copy(process.root / TPM_FILE, directory)
            await remove_all(driver)
        await _store_ceph_pool(process, directory / "ceph-pool")


async def _store_ceph_pool(process: LibvirtProcess, file: Path) -> None:
    """Export all objects of a pool with a marker, a base image, and a disk with a snapshot."""
    async with ceph_driver(process) as driver:
        assert (await verify_marker(driver, IN_CEPH, for_disk=True)).marker
        await driver.images.make_copy(IMAGE, BLOCK_BYTES)
        await driver.images.write(IMAGE, 0, [bytes([BASE_CONTENT]) * BLOCK_BYTES])
        await driver.images.copy_into(
            ImageDisk(
                pool="default",
                volume=ROOT,
                size_gib=1,
                image=IMAGE,
                format=ImageFormat.RAW,
                attempt=1,
            )
        )
        await run_guest(driver, definition(disks=SPEC))
        _write(process, BEFORE)
        await snapshot(driver, ROOT_1)
        _write(process, AFTER)
        await driver.stop(NAME, 1)
        shared_ceph().admin("rados", "-p", POOL, "export", str(file))
        await remove_all(driver)


def _write(process: LibvirtProcess, blocks: dict[int, int]) -> None:
    for block, content in blocks.items():
        LibvirtAccess(process).write(NAME, "vda", block, content)
