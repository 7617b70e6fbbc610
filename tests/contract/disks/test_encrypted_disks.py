"""The contract of encrypted disks: on libvirt in a directory and in Ceph, and simulated."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import CopyMode, Merge, WantedDisk
from agent.hypervisor.image_pool import ImageDisk
from agent.libvirt.storage import encrypted_files
from shared.errors import HypervisorError
from shared.model import BootSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.encryption.disk_keys import DesiredKey, DiskInClear, DiskKey, KeyMissing
from shared.records.images import ImageFormat
from shared.text.units import GIB
from tests.contract.disks.disk_files import qemu_img
from tests.contract.disks.exported_disk import Exported
from tests.contract.disks.open_disks import BLOCK_BYTES, LibvirtAccess, SimulatedAccess
from tests.contract.hypervisor_worlds import (
    STORAGE_WORLDS,
    LibvirtWorld,
    SimulatedWorld,
    storage_driver,
)
from tests.image_replicas import IMAGE
from tests.lab.ceph import POOL, shared_ceph
from tests.worlds.contract.guest_backups import DISK, SPEC, Node, libvirtd
from tests.worlds.contract.guest_disks import ROOT, attached, snapshot, until_merged
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest, until
from tests.worlds.contract.standby_disks import (
    capture,
    file,
    only_on_libvirt,
    quick_simulation,
    source,
)

__all__ = ["libvirtd", "quick_simulation"]

KEY = "disk-key-" + "0123456789abcdefghijklmnop"
PASSPHRASE = "5ecre7" * 10
A, B, C, D, E = ROOT, *(ROOT.replace(".qcow2", f"+{number}.qcow2") for number in range(1, 5))
# Every block that these tests write has one of these bytes.
MARKS = (0x41, 0x42, 0x43)
REAL = pytest.mark.parametrize("node", STORAGE_WORLDS[1:], indirect=True)
IN_DIRECTORIES = pytest.mark.parametrize("node", STORAGE_WORLDS[:2], indirect=True)


@pytest.fixture(params=STORAGE_WORLDS)
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    """Return a node that has the key, and no guest yet."""
    async with contextlib.AsyncExitStack() as stack:
        if request.param == "simulated":
            world = SimulatedWorld()
            made = Node(world, world.driver, SimulatedAccess(world.state))
        else:
            process = request.getfixturevalue("libvirtd")
            driver = await stack.enter_async_context(storage_driver(request.param, process))
            made = Node(LibvirtWorld(process, driver), driver, LibvirtAccess(process))
        await made.driver.keys.configure([DesiredKey(id=KEY, passphrase=PASSPHRASE)], ())
        yield made
        await remove_all(made.driver)
        for image in (await made.driver.images.content()).copies:
            await made.driver.images.delete_copy(image)


def disk(*files: str, key: str = KEY) -> WantedDisk:
    return replace(DISK, files=files, key=key)


async def start(node: Node, *files: str, key: str = KEY) -> None:
    """Start a guest that writes nothing by itself; without ``files``, on a new disk."""
    if not files:
        await node.driver.ensure_volume("default", A, 1, key=key)
    state = DiskState(
        files=(DiskFiles(disk="root", files=files or (A,)),),
        keys=(DiskKey("root", key),) if key else (),
    )
    wanted = definition(disks=SPEC)
    spec = replace(wanted.spec, boot=BootSpec())
    await run_guest(node.driver, replace(wanted, spec=spec, disks=state))


async def read(node: Node, top: str, generation: int = 1) -> dict[int, int]:
    """Return what the guest sees, through a backup."""
    opened = await node.begin(9, generation=generation, disks=(disk(top),))
    try:
        return {block: n for block, n in node.disks.read(opened, "root").items() if n}
    finally:
        await node.end()


async def in_clear(node: Node) -> set[str]:
    """Return the volumes in which a written block can be found."""
    found = set()
    for pool in ("default", "shared"):
        for name in await node.driver.volumes(pool):
            if isinstance(node.world, SimulatedWorld):
                content = node.world.state.storage.content(pool, name)
                found |= {name} if content.blocks and not content.key else set()
            elif any(bytes([mark]) * 512 in _stored(node, pool, name) for mark in MARKS):
                found.add(name)
    return {name for name in found if not name.startswith("image-")}


def _stored(node: Node, pool: str, name: str) -> bytes:
    process = node.world.process
    if node.driver.pools.is_ceph(pool):
        exported = process.root / "exported"
        exported.unlink(missing_ok=True)
        shared_ceph().admin("rbd", "export", f"{POOL}/{name}", str(exported))
        with exported.open("rb") as copy:
            return copy.read(64 << 20)
    directory = process.pool_dir if pool == "default" else process.root / "var/lib/libvirt/shared"
    return (directory / name).read_bytes()


def files_with(text: str, directory: object) -> bytes:
    search = ("grep", "-rlF", "-D", "skip", text, directory)
    return subprocess.run(search, capture_output=True, check=False).stdout


def checked_info(path: object) -> dict:
    """Return what ``qemu-img`` says about an encrypted file that passes its check."""
    secret = ("--object", f"secret,id=key,data={PASSPHRASE}")
    qemu_img("check", "-q", *secret, "--image-opts", f"file.filename={path},encrypt.key-secret=key")
    return json.loads(subprocess.check_output(("qemu-img", "info", "--output=json", path)))


async def pivot(node: Node, new: str, mode: CopyMode) -> None:
    disks = node.driver.disks
    await disks.begin_copy(NAME, 1, "vda", file(new), mode)

    async def is_ready() -> bool:
        copy = await disks.copy_of(NAME, 1, "vda")
        return copy is not None and copy.has_all

    await until(is_ready, "the disk is copied")
    await disks.switch_to_copy(NAME, 1, "vda")


async def write_three_files(node: Node) -> None:
    await start(node)
    for block, top in enumerate((B, C, None)):
        node.write(block, MARKS[block])
        if top:
            await snapshot(node.driver, top)


WRITTEN = dict(enumerate(MARKS))


async def test_a_disk_without_a_key_is_found_in_clear_until_a_copy_encrypts_it(node: Node) -> None:
    await start(node, key="")
    node.write(0, MARKS[0])
    assert await node.driver.disks.key_of("default", A) == ""
    assert await in_clear(node) == {A}
    await pivot(node, B, CopyMode(key=KEY))
    await node.driver.delete_volume("default", A)
    node.write(1, MARKS[1])
    assert await node.driver.disks.key_of("default", B) == KEY
    assert await read(node, B) == {0: MARKS[0], 1: MARKS[1]}
    assert await in_clear(node) == set()


@pytest.mark.both_debians
async def test_overlays_scratch_files_and_captures_are_encrypted(node: Node) -> None:
    await write_three_files(node)
    assert (await node.driver.disks.content("default")).encrypted == {A, B, C}
    opened = await node.begin(1, disks=(disk(C),))
    node.write(0, MARKS[2], "vda")  # the old block goes into the scratch file
    assert node.disks.read(opened, "root") == WRITTEN
    assert await in_clear(node) == set()
    await node.end(1)
    opened = await node.begin(2, 1, disks=(disk(C),))
    assert node.disks.marked(opened, "root") == {0}
    await node.end(2)
    for copy in (1, 2):
        (captured,) = await capture(node, replace(source(copy, copy - 1), disks=(disk(C),)))
        assert bool(captured.why_whole) == (copy == 1)
        assert await node.driver.disks.key_of(captured.file.pool, captured.file.name) == KEY
    assert await in_clear(node) == set()


async def test_a_stopped_vm_gets_overlays_merges_and_grows(node: Node) -> None:
    await write_three_files(node)
    disks = node.driver.disks
    await node.driver.stop(NAME, 1)
    await disks.create_overlay(disk(C, D))
    assert await disks.is_blank("default", D)
    await disks.merge_stopped(NAME, disk(A, B, C, D), Merge("vda", B, A))
    await node.driver.delete_volume("default", B)
    await disks.resize_volume("default", D, 2)
    assert (await disks.content("default")).sizes_bytes[D] == 2 * GIB
    assert await read(node, D, generation=0) == WRITTEN
    await node.driver.restores.copy(file(D), file(E), 2, lambda *_: None)
    await start(node, E)
    assert await read(node, E) == WRITTEN
    assert await in_clear(node) == set()


@IN_DIRECTORIES
@pytest.mark.both_debians
async def test_a_helper_merges_under_the_running_guest(node: Node) -> None:
    await write_three_files(node)
    await snapshot(node.driver, D)
    disks = node.driver.disks
    await disks.commit_live(NAME, 1, "default", Merge("vda", B, A), lambda *_: None)
    await disks.set_backing_live(NAME, "default", C, A)
    await pivot(node, E, CopyMode(shallow=True, below=C))
    for name in (D, B):
        await node.driver.delete_volume("default", name)
    assert (await attached(node.driver))["vda"].files == (A, C, E)
    await node.driver.stop(NAME, 1)
    await start(node, A, C, E)
    assert await read(node, E) == WRITTEN
    assert await in_clear(node) == set()


@pytest.mark.parametrize("node", STORAGE_WORLDS[2:], indirect=True)
async def test_the_guest_merges_its_own_images_in_ceph(node: Node) -> None:
    await write_three_files(node)
    await node.driver.disks.merge(NAME, 1, Merge("vda", B, A))
    await until_merged(node.driver)
    await node.driver.stop(NAME, 1)
    await node.driver.delete_volume("default", B)
    await start(node, A, C)
    assert await read(node, C) == WRITTEN
    assert await in_clear(node) == set()


@REAL
@pytest.mark.parametrize("copied", [False, True])
async def test_a_disk_from_an_image_is_encrypted(node: Node, tmp_path, copied: bool) -> None:
    (tmp_path / "raw").write_bytes(bytes([MARKS[0]]) * 2 * BLOCK_BYTES)
    qemu_img("convert", "-O", "qcow2", tmp_path / "raw", tmp_path / "image")
    content, images = (tmp_path / "image").read_bytes(), node.driver.images
    await images.make_copy(IMAGE, len(content))
    await images.write(IMAGE, 0, [content])
    wanted = ImageDisk(
        pool="default", volume=A, size_gib=1, image=IMAGE, format=ImageFormat.QCOW2, attempt=1
    )
    is_overlay = not copied and not node.driver.pools.is_ceph("default")
    create = images.create_overlay if is_overlay else images.copy_into
    await create(replace(wanted, copied=copied, key=KEY))
    assert not (await images.disk("default", A)).unfinished
    assert await node.driver.disks.key_of("default", A) == KEY
    await start(node, A)
    node.write(1, MARKS[1])
    assert await read(node, A) == {0: MARKS[0], 1: MARKS[1]}
    assert await in_clear(node) == set()


@REAL
async def test_restored_disks_are_encrypted(node: Node) -> None:
    exported, restores = Exported(node.world.process.root), node.driver.restores
    with exported.raw.open("wb") as raw:
        raw.write(bytes([MARKS[0]]) * BLOCK_BYTES)
        raw.truncate(GIB)
    exported.start()
    try:
        await restores.copy(exported.source, file(E), 1, lambda *_: None, key=KEY)
        await restores.create_overlay(exported.source, file(A), 1, KEY)
        await start(node, A)
        node.write(1, MARKS[1])
        await pivot(node, B, CopyMode())
    finally:
        exported.stop()
    assert await read(node, B) == {0: MARKS[0], 1: MARKS[1]}
    assert (await node.driver.disks.content("default")).encrypted == {A, B, E}
    assert await in_clear(node) == set()


async def test_a_guest_runs_on_without_its_key_and_nothing_is_created(node: Node) -> None:
    await start(node)
    await node.driver.keys.configure((), [KEY])

    async def is_forgotten() -> bool:
        return not await node.driver.keys.held()

    await until(is_forgotten, "libvirt has no secret")
    node.write(0, MARKS[0])
    with pytest.raises(KeyMissing):
        await snapshot(node.driver, B)
    with pytest.raises(KeyMissing):
        await node.driver.ensure_volume("default", C, 1, key=KEY)
    assert await node.driver.volumes("default") == (A,)
    await node.driver.keys.configure([DesiredKey(id=KEY, passphrase=PASSPHRASE)], ())
    assert await read(node, A) == {0: MARKS[0]}


@only_on_libvirt
async def test_libvirt_stores_no_key_and_a_later_agent_finds_its_secret(node: Node) -> None:
    await start(node)
    process = node.world.process
    assert not files_with(PASSPHRASE, process.root)
    (uuid,) = (line.split()[0] for line in process.virsh("secret-list").splitlines() if KEY in line)
    with pytest.raises(Exception, match=r"private|non-zero"):
        process.virsh("secret-get-value", uuid)
    async with node.world.new_driver() as later:
        assert await later.keys.held() == {KEY: b""}


@only_on_libvirt
async def test_a_wrong_key_or_a_file_in_clear_starts_no_guest(node: Node) -> None:
    driver = node.driver
    await driver.ensure_volume("default", A, 1, key=KEY)
    await driver.keys.configure([DesiredKey(id=KEY, passphrase="another")], ())
    with pytest.raises(HypervisorError, match="Invalid password"):
        await start(node, A)
    await driver.ensure_volume("default", B, 1)
    await driver.disks.create_overlay(disk(B, C))
    assert await driver.disks.key_of("default", C) == ""
    with pytest.raises(DiskInClear, match=r"root\+1"):
        await driver.disks.merge_stopped(NAME, disk(B, C, D), Merge("vda", C, B))


@only_on_libvirt
async def test_an_interrupted_creation_is_repeated_and_a_complete_one_is_not(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def die_before_the_header(connection, volume, offset, pieces) -> None:
        if not offset:
            raise HypervisorError("the agent has died")
        upload(connection, volume, offset, pieces)

    driver, upload = node.driver, encrypted_files.upload
    with monkeypatch.context() as patch:
        patch.setattr(encrypted_files, "upload", die_before_the_header)
        with pytest.raises(HypervisorError, match="has died"):
            await driver.ensure_volume("default", A, 1, key=KEY)
    assert (await driver.images.disk("default", A)).unfinished
    assert await driver.disks.is_blank("default", A)
    await start(node)
    node.write(0, MARKS[0])
    await driver.stop(NAME, 1)
    await driver.ensure_volume("default", A, 1, key=KEY)
    with pytest.raises(HypervisorError, match="already has a volume"):
        await driver.disks.create_overlay(disk(B, A))
    assert await read(node, A, generation=0) == {0: MARKS[0]}


@only_on_libvirt
async def test_qemu_img_checks_a_new_file_and_each_has_its_own_data_key(node: Node) -> None:
    digests = set()
    for name, size_gib in ((A, 1), (B, 20_000)):
        await node.driver.ensure_volume("default", name, size_gib, key=KEY)
        path = node.world.process.pool_dir / name
        info = checked_info(path)
        encrypt = info["format-specific"]["data"]["encrypt"]
        assert (info["virtual-size"], encrypt["uuid"]) == (size_gib * GIB, KEY)
        assert (encrypt["cipher-alg"], encrypt["cipher-mode"]) == ("aes-256", "xts")
        stored = path.read_bytes()
        digests.add(stored[stored.index(b"LUKS\xba\xbe") :][112:132])
    assert len(digests) == 2


async def test_an_encrypted_volume_is_attached_to_a_guest_in_clear(node: Node) -> None:
    data = WantedDisk(name="data", pool="default", size_gib=1, files=("volume-1.qcow2",), key=KEY)
    await start(node, key="")
    await node.driver.ensure_volume("default", data.files[0], 1, key=KEY)
    await node.driver.disks.attach(NAME, 1, data)
    overlays = {"vda": file(B), "vdb": PoolFile(pool="default", name="volume-1+1.qcow2")}
    await node.driver.disks.switch_to_overlays(NAME, 1, overlays, quiesced=False)
    node.write(0, MARKS[0], "vda")
    node.write(0, MARKS[1], "vdb")
    assert await in_clear(node) == {B}
