"""Tests what a Ceph pool does differently from a directory, with real Ceph, libvirt and QEMU."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import signal
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import CopyMode, Merge
from agent.hypervisor.image_pool import ImageDisk
from agent.hypervisor.port import Caution
from agent.libvirt.storage import ceph_client
from agent.libvirt.storage.rbd_store import image_bytes
from shared.errors import DiskLocked, HypervisorError, PoolAtWork, PoolSilent
from shared.messages.file_orders import FileCopy
from shared.messages.pools import DesiredPool
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.records.images import ImageFormat
from shared.text.units import GIB, MIB
from tests.contract.disks.disk_files import qemu_img, rbd_copy, shows
from tests.contract.disks.open_disks import LibvirtAccess
from tests.contract.hypervisor_worlds import LibvirtWorld, ceph_driver
from tests.image_replicas import IMAGE
from tests.worlds.contract import standby_disks
from tests.worlds.contract.guest_backups import DISK, SPEC, Node, libvirtd, start
from tests.worlds.contract.guest_disks import ROOT, ROOT_1, ROOT_2, snapshot, until_merged
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest, until

__all__ = ["libvirtd"]
pytestmark = [pytest.mark.libvirt, pytest.mark.long]

BASE = f"{IMAGE}.img"
FROM_IMAGE = ImageDisk(
    pool="default", volume=ROOT, size_gib=1, image=IMAGE, format=ImageFormat.RAW, attempt=1
)


@pytest.fixture
async def node(libvirtd):
    """Return a node whose pool ``default`` is in Ceph, and whose pool ``shared`` is a directory."""
    async with ceph_driver(libvirtd) as driver:
        yield Node(LibvirtWorld(libvirtd, driver), driver, LibvirtAccess(libvirtd))
        await remove_all(driver)
        await driver.images.delete_copy(IMAGE)


def in_ceph(name):
    return PoolFile(pool="default", name=name)


def in_directory(name):
    return PoolFile(pool="shared", name=name)


def rbd_bytes(ceph, name):
    return json.loads(ceph.admin("rbd", "info", f"vms/{name}", "--format", "json"))["size"]


async def add_image(driver, content):
    await driver.images.make_copy(IMAGE, len(content))
    await driver.images.write(IMAGE, 0, [content])


async def fetch(driver, original, copy):
    await driver.disks.fetch(None, (FileCopy(original=original, copy=copy),), lambda *_: None)


async def succeeds(call, error):
    async def attempt():
        try:
            await call()
        except error:
            await asyncio.sleep(1)
            return False
        return True

    await until(attempt, f"the end of {error.__name__}")


async def test_base_image_is_uploaded_once_and_outlives_its_overlays(node, libvirtd):
    driver, content = node.driver, random.Random(1).randbytes(5 * MIB + 100)
    await add_image(driver, content)
    assert not await driver.images.overlay_base_image(FROM_IMAGE)
    second, whole = (replace(FROM_IMAGE, volume=f"{name}.qcow2") for name in ("second", "whole"))
    await asyncio.gather(*map(driver.images.copy_into, (FROM_IMAGE, replace(whole, copied=True))))
    await driver.images.delete_copy(IMAGE)
    assert await driver.images.overlay_base_image(second)
    await fetch(driver, in_ceph(ROOT), in_ceph("clone.qcow2"))
    await fetch(driver, in_ceph(ROOT), in_directory("flat.qcow2"))
    await fetch(driver, in_directory("flat.qcow2"), in_ceph("back.qcow2"))

    found = await driver.disks.content("default")
    overlays = (ROOT, "second.qcow2", "clone.qcow2")
    assert found.below == dict.fromkeys(overlays, BASE)
    assert found.sizes_bytes.keys() == {BASE, *overlays, "whole.qcow2", "back.qcow2"}
    for name in found.sizes_bytes.keys() - {BASE}:
        assert shows(rbd_copy(name, libvirtd.root), content), name
    assert (await driver.disks.content("default", [ROOT])).sizes_bytes.keys() == {ROOT}
    for name in overlays:
        assert await driver.delete_unused([in_ceph(BASE)], Caution.KNOWN)
        await driver.delete_volume("default", name)
    assert not await driver.delete_unused([in_ceph(BASE)], Caution.KNOWN)
    assert BASE not in await driver.volumes("default")


async def test_header_of_a_users_image_leads_to_no_other_disk(node, tmp_path):
    image = tmp_path / "image"
    qemu_img("create", "-f", "qcow2", "-u", "-b", "rbd:vms/other.qcow2", "-F", "raw", image, "1M")
    await node.driver.ensure_volume("default", "other.qcow2", 1)
    await add_image(node.driver, image.read_bytes())
    await node.driver.images.copy_into(replace(FROM_IMAGE, format=ImageFormat.QCOW2))
    await run_guest(node.driver, definition(disks=SPEC))
    assert node.disks.read(await node.begin(1), "root") == {}
    await node.end()


async def test_overlay_with_another_name_protects_its_backing_volume(node):
    driver = node.driver
    await driver.ensure_volume("default", ROOT, 1)
    await driver.disks.create_overlay(replace(DISK, files=(ROOT, ROOT_1)))
    await driver.disks.create_overlay(replace(DISK, files=(ROOT_1, "volume-1.qcow2")))
    assert len(await driver.delete_unused([in_ceph(ROOT), in_ceph(ROOT_1)], Caution.KNOWN)) == 2
    assert len((await driver.disks.content("default", ["volume-1.qcow2"])).sizes_bytes) == 3


async def test_half_created_overlay_is_deleted_with_its_backing_volume(node):
    driver = node.driver
    await driver.ensure_volume("default", ROOT, 1)
    await driver.disks.create_overlay(replace(DISK, files=(ROOT, f"{ROOT_1}.new")))
    assert await driver.delete_unused([in_ceph(ROOT)], Caution.KNOWN)
    assert not await driver.delete_unused([in_ceph(ROOT), in_ceph(ROOT_1)], Caution.KNOWN)
    assert not (await driver.disks.content("default")).sizes_bytes


async def test_interrupted_rename_does_not_block_a_name(node, ceph):
    await node.driver.ensure_volume("default", f"{ROOT}.new", 1)
    ceph.admin("rados", "-p", "vms", "cp", f"rbd_id.{ROOT}.new", f"rbd_id.{ROOT}")
    await node.driver.ensure_volume("default", ROOT, 2)
    assert (await node.driver.disks.content("default")).sizes_bytes == {ROOT: 2 * GIB}


async def test_helper_reads_a_backing_volume_without_taking_the_guests_lock(node, ceph):
    await start(node)
    await snapshot(node.driver, ROOT_1)
    locks = ceph.admin("rbd", "lock", "ls", f"vms/{ROOT}")
    await node.driver.restores.copy(in_ceph(ROOT), in_directory(ROOT), 1, lambda *_: None)
    assert "exclusive lock" in locks
    assert ceph.admin("rbd", "lock", "ls", f"vms/{ROOT}") == locks


async def test_running_disk_moves_out_and_back_with_its_snapshot_and_checkpoint(node):
    driver, (lower, top) = node.driver, (in_ceph(ROOT), in_ceph(ROOT_1))
    await start(node)
    await node.begin(1)
    await node.end(1)
    node.write(1, 1)
    await snapshot(driver, ROOT_1)

    async def is_ready():
        return (await driver.disks.copy_of(NAME, 1, "vda")).has_all

    for number, place in ((2, in_directory), (4, in_ceph)):
        copy, top = (place(ROOT_1.replace("+1", f"+{n}")) for n in (number, number + 1))
        await fetch(driver, lower, copy)
        await driver.disks.begin_copy(NAME, 1, "vda", top, CopyMode(shallow=True, below=copy.name))
        node.write(number, number)
        await until(is_ready, "the copy")
        await driver.disks.switch_to_copy(NAME, 1, "vda")
        lower = copy
    opened = await node.begin(2, 1, disks=(replace(DISK, files=(lower.name, top.name)),))
    assert node.disks.read(opened, "root") == {1: 1, 2: 2, 4: 4}
    assert node.disks.marked(opened, "root") == {1, 2, 4}
    await node.end()


async def test_images_have_their_full_size_before_anything_writes_to_them(node, ceph):
    driver, merge = node.driver, Merge("vda", ROOT_1, ROOT)
    await start(node)
    overlay = {"vda": in_ceph(ROOT_1)}
    await driver.disks.switch_to_overlays(NAME, 1, overlay, quiesced=False, sizes_gib={ROOT_1: 3})
    await driver.disks.resize(NAME, 1, "vda", 3)
    node.write(40_000, 7)
    await snapshot(driver, ROOT_2)
    assert rbd_bytes(ceph, ROOT_1) == rbd_bytes(ceph, ROOT_2) > 3 * GIB
    with pytest.raises(HypervisorError, match="outgrown"):
        await driver.disks.merge(NAME, 1, merge)
    assert rbd_bytes(ceph, ROOT) == image_bytes(GIB)

    await driver.stop(NAME, 1)
    state = DiskState(files=(DiskFiles(disk="root", files=(ROOT, ROOT_1, ROOT_2)),))
    await run_guest(driver, replace(definition(disks=SPEC), disks=state))
    assert rbd_bytes(ceph, ROOT) == image_bytes(3 * GIB)
    await driver.disks.merge(NAME, 1, merge)
    await until_merged(driver)
    await driver.stop(NAME, 1)
    assert await standby_disks.shows(node, ROOT) == {40_000: 7}


async def test_used_space_of_the_largest_disk_is_read_quickly(node, monkeypatch):
    await start(node)
    node.disks.write(NAME, "vda", 0, 1, blocks=300)
    await node.driver.stop(NAME, 1)
    await node.driver.ensure_volume("default", "large.qcow2", 65536)
    monkeypatch.setattr(ceph_client, "REPLY_LIMIT_S", ceph_client.REPLY_LIMIT_S / 5)
    found = await node.driver.disks.content("default")
    assert found.allocated_bytes == {ROOT: 20 * MIB, "large.qcow2": 4 * MIB}


async def test_second_writer_is_refused_and_a_frozen_idle_one_is_fenced(node, libvirtd, ceph):
    driver, other = node.driver, NAME[:-1] + "z"
    await start(node)
    state = DiskState(files=(DiskFiles(disk="root", files=(ROOT,)),))
    second = replace(definition(name=other, disks=SPEC), disks=state)
    await driver.define(replace(second, uuid="0f0f0f0f-1111-4222-8333-555555555555"))
    with pytest.raises(DiskLocked):
        await driver.start(other, 1)
    with pytest.raises(PoolAtWork):
        await driver.delete_volume("default", ROOT)

    libvirtd.signal_qemu(NAME, signal.SIGSTOP)
    try:
        await succeeds(lambda: driver.start(other, 1), DiskLocked)
        node.disks.write(other, "vda", 1, 2)
    finally:
        libvirtd.signal_qemu(NAME, signal.SIGCONT)
    await driver.stop(other, 1)
    node.write(1, 9)
    await driver.stop(NAME, 1)
    assert await standby_disks.shows(node, ROOT) == {1: 2}
    # The entry must outlast any freeze.
    later = (datetime.now(UTC) + timedelta(days=300)).isoformat()
    assert max(ceph.query("osd", "dump")["blocklist"].values()) > later


async def test_calls_fail_and_metrics_continue_while_ceph_hangs(node, ceph):
    driver = node.driver
    await start(node)
    node.write(1, 1)
    with ceph.frozen("osd"):
        with pytest.raises(PoolSilent):
            await driver.pause(NAME, 1)
        assert (await driver.disks.attached(NAME, 1))[0].files == (ROOT,)
        assert (await driver.check_source(NAME, 1)).blockers[0].code == "pool_silent"
        facts = await driver.facts()
        assert list(facts.pool_faults) == ["default"]
        assert [(pool.shared, pool.free_gib > 0) for pool in facts.pools] == [
            (True, False),
            (False, True),
        ]
        assert [sample.object for sample in await driver.samples()] == [NAME]
        await driver.ensure_volume("shared", ROOT, 1)
        assert not await driver.delete_unused([in_directory(ROOT)], Caution.ALL_POOLS)
    await succeeds(lambda: driver.pause(NAME, 1), PoolSilent)


async def test_guest_continues_if_its_copy_into_a_hung_ceph_is_aborted(node, ceph):
    driver = node.driver
    await driver.ensure_volume("shared", ROOT, 1)
    await run_guest(driver, definition(disks=(replace(SPEC[0], pool="shared"),)))
    await driver.disks.begin_copy(NAME, 1, "vda", in_ceph(ROOT_1))

    async def is_ready():
        return (await driver.disks.copy_of(NAME, 1, "vda")).has_all

    await until(is_ready, "the copy")
    with ceph.frozen("osd"):
        with contextlib.suppress(PoolSilent):
            await driver.disks.end_copy(NAME, 1, "vda")
        await asyncio.sleep(1)
        assert [sample.object for sample in await driver.samples()] == [NAME], "QEMU answers"
    await succeeds(lambda: driver.disks.end_copy(NAME, 1, "vda"), PoolSilent)
    assert await driver.disks.copy_of(NAME, 1, "vda") is None


async def test_full_pool_refuses_a_start_and_allows_a_deletion(node, ceph):
    driver = node.driver
    await driver.ensure_volume("default", ROOT, 1)
    await driver.define(definition(disks=SPEC))
    with ceph.full():
        with pytest.raises(DiskLocked, match="is full"):
            await driver.start(NAME, 1)
        await driver.delete_volume("default", ROOT)

        async def is_deleted():
            return not ceph.images()

        await until(is_deleted, "the deletion")


async def test_facts_name_the_osds_but_no_blocklisted_client(node, ceph):
    # This OSD has never booted, and has the address 0.0.0.0.
    unborn = ceph.admin("ceph", "osd", "create").strip()
    ceph.admin("ceph", "osd", "blocklist", "add", "192.0.2.77:0/1", "60")
    try:
        # The one monitor and the one OSD have the same address.
        for daemon in ("mon", "osd"):
            found = await node.driver._pools.ceph["default"].client.call("addresses", daemon)
            assert tuple(found) == ceph.source.monitors
        pools = {pool.name: pool for pool in (await node.driver.facts()).pools}
        assert pools["default"].servers == ceph.source.monitors
    finally:
        ceph.admin("ceph", "osd", "rm", unborn)


async def test_trial_names_the_wrong_setting(node, ceph):
    good = DesiredPool(id="pool-2", name="new", ceph=ceph.source, key=ceph.key)
    other_key = ceph.create_user("other", "elsewhere")
    no_blocklist = ("client.old", "mon", "allow r", "osd", "allow rwx")
    old_key = ceph.admin("ceph", "auth", "get-or-create-key", *no_blocklist).strip()
    cases = (
        ("/key", other_key, {}),
        ("/ceph/user", other_key, {"user": "other"}),
        ("/ceph/user", old_key, {"user": "old"}),
        ("/ceph/pool", ceph.key, {"pool": "none"}),
        ("/ceph/monitors", ceph.key, {"monitors": (f"{ceph.source.monitors[0]}:9",)}),
    )
    for pointer, key, changes in cases:
        pool = replace(good, key=key, ceph=replace(ceph.source, **changes))
        (error,) = (await node.driver.pools.try_pool(pool)).errors
        assert error.pointer == pointer, error
        assert pool.key not in error.message
    assert (await node.driver.pools.try_pool(good)).free_gib > 0


async def test_trial_reports_a_monitor_name_that_does_not_resolve(node, ceph):
    source = replace(ceph.source, monitors=(*ceph.source.monitors, "typo.invalid"))
    pool = DesiredPool(id="pool-2", name="new", ceph=source, key=ceph.key)
    (error,) = (await node.driver.pools.try_pool(pool)).errors
    assert error.pointer == "/ceph/monitors"
    assert "resolve" in error.message


@pytest.mark.parametrize("port", [3300, 6789])
async def test_guest_starts_by_either_protocol_with_one_monitor_down(node, ceph, port):
    (address,) = ceph.source.monitors
    source = replace(ceph.source, monitors=(f"{address}:9", f"{address}:{port}"))
    await node.driver.pools.configure([DesiredPool(id="pool-1", name="default", ceph=source)])
    await start(node)
    assert (await node.driver.disks.attached(NAME, 1))[0].files == (ROOT,)
