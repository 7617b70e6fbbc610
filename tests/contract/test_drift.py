"""Changes VMs' domains with virsh, as others do, and follows the agent on a real libvirt."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from lxml import etree
from msgspec.structs import replace

from shared.derived.vm_properties import volume_name
from shared.messages.protocol import Intent, VmReport
from shared.model import DiskSpec, ObservedPower, VmSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.guest_requests import GuestRequest, RequestKind
from tests.contract.agent_on_libvirt import ROOT, SPEC, VM, LibvirtNode, agent_on
from tests.contract.disks.disk_files import qemu_img
from tests.contract.libvirt_process import BRIDGE, LibvirtProcess, libvirt_process
from tests.worlds.contract.hypervisor import until

pytestmark = pytest.mark.libvirt

SNAPSHOT = ("snapshot-create-as", VM, "--disk-only", "--atomic", "--no-metadata", "--name")
VOLUME = f"volume-{'0' * 26}"
MORE = replace(SPEC, disks=(*SPEC.disks, DiskSpec(name="more", size_gib=1, volume=VOLUME)))


@pytest.fixture(scope="module")
def libvirtd() -> Iterator[LibvirtProcess]:
    with libvirt_process() as process:
        yield process


@pytest.fixture
async def node(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtNode]:
    async with agent_on(libvirtd) as it:
        it.want()
        await it.until(runs)
        yield it
    shutil.rmtree(libvirtd.root / "elsewhere", ignore_errors=True)


def runs(report: VmReport) -> bool:
    return report.power is ObservedPower.RUNNING


def rests(report: VmReport) -> bool:
    return report.power is ObservedPower.STOPPED


def is_held(report: VmReport) -> bool:
    return report.fault is not None


async def disk_boots(it: LibvirtNode, count: int) -> None:
    async def counted() -> bool:
        log = (await it.driver.console_log(VM, 0, 1 << 20)).decode(errors="replace")
        return re.findall(r"disk boots (\d+)", log)[-1:] == [str(count)]

    await until(counted, f"disk boots {count}")


async def held_start(it: LibvirtNode) -> str:
    """Start a VM that rests, and return why it does not."""
    it.want(generation=2, has_run=True)
    report = await it.until(is_held)
    assert report.fault is not None
    assert (report.fault.code, report.permit_used) == ("disk_elsewhere", False)
    return report.fault.detail


def written_by(it: LibvirtNode) -> str:
    return it.process.virsh("domblklist", VM).split()[-1]


async def test_no_guest_goes_back_behind_an_external_snapshot(node: LibvirtNode) -> None:
    node.process.virsh(*SNAPSHOT, "bak")
    await disk_boots(node, 1)
    node.want(spec=MORE, disks=DiskState(change=1), disks_change=True, has_run=True)
    report = await node.until(lambda report: report.disk_change == 1)
    assert report.disk_fault is not None
    assert "blockcommit" in report.disk_fault.detail
    assert written_by(node).endswith("root.bak")
    node.want(intent=Intent.STOP, has_run=True)
    await node.until(rests)
    node.want(generation=2, has_run=True)
    await node.until(runs)
    await disk_boots(node, 2)
    assert written_by(node).endswith("root.bak"), "nothing is merged by itself"
    request = GuestRequest(number=1, kind=RequestKind.MERGE, generation=2)
    node.want(generation=2, has_run=True, request=request)
    report = await node.until(lambda report: report.answered_request == 1)
    assert report.request_fault is None
    assert written_by(node) == str(node.process.pool_dir / ROOT)
    assert not [each for each in node.process.pool_dir.iterdir() if each.name.endswith(".bak")]


def io(file: str | Path, *arguments: str) -> str:
    """Read or write a disk's first 64 KiB."""
    done = subprocess.run(
        ["qemu-io", *arguments, file], capture_output=True, text=True, check=True, timeout=30
    )
    return done.stdout


def beside(it: LibvirtNode, name: str) -> str:
    """Return a path in a directory that is no pool, and that a link leads to."""
    directory, link = it.process.root / "elsewhere", it.process.root / "link"
    directory.mkdir(exist_ok=True)
    directory.chmod(0o777)
    if not link.exists():
        link.symlink_to(directory)
    return str(link / name)


def snapshot_beside(it: LibvirtNode, name: str) -> None:
    it.process.virsh(*SNAPSHOT, name, "--diskspec", f"vda,file={beside(it, name)}")


def running_chain(it: LibvirtNode) -> None:
    it.process.virsh(*SNAPSHOT, "one")
    snapshot_beside(it, "two")


def resting_chain(it: LibvirtNode) -> None:
    snapshot_beside(it, "three")
    snapshot_beside(it, "four")


def named_like_ours(it: LibvirtNode) -> None:
    path = it.process.pool_dir / ROOT.replace("-root", "-root-2")
    it.process.virsh(*SNAPSHOT, "five", "--diskspec", f"vda,file={path}")


def copied(it: LibvirtNode) -> None:
    copy = ("blockcopy", VM, "vda", beside(it, ROOT), "--transient-job", "--wait", "--pivot")
    it.process.virsh(*copy, "--format", "qcow2")


def nothing(it: LibvirtNode) -> None:
    pass


@pytest.mark.parametrize(
    ("while_it_runs", "while_it_rests"),
    [
        (running_chain, nothing),
        pytest.param(nothing, resting_chain, marks=pytest.mark.long),
        pytest.param(running_chain, resting_chain, marks=pytest.mark.long),
        pytest.param(copied, nothing, marks=pytest.mark.long),
    ],
)
async def test_recovery_advice_brings_a_disk_back_to_its_recorded_file(
    node: LibvirtNode,
    while_it_runs: Callable[[LibvirtNode], None],
    while_it_rests: Callable[[LibvirtNode], None],
) -> None:
    while_it_runs(node)
    node.want(intent=Intent.STOP, has_run=True)
    await node.until(rests)
    while_it_rests(node)
    io(written_by(node), "-c", "write -P 7 0 64k")
    node.run_as_told(await held_start(node))
    await node.until(runs)
    ours = node.process.pool_dir / ROOT
    assert written_by(node) == str(ours)
    assert "Pattern verification failed" not in io(ours, "-r", "-U", "-c", "read -P 7 0 64k")


@pytest.mark.long
async def test_vm_starts_with_a_foreign_file_that_is_named_like_its_own(node: LibvirtNode) -> None:
    named_like_ours(node)
    theirs = written_by(node)
    node.want(intent=Intent.STOP, has_run=True)
    await node.until(rests)
    node.want(generation=2, has_run=True)
    await node.until(runs)
    assert written_by(node) == theirs


async def test_a_running_guest_comes_back_without_a_pause(node: LibvirtNode) -> None:
    running_chain(node)
    node.want(has_run=True)
    report = await node.until(lambda report: report.differences)
    assert report.differences is not None
    assert [each.code for each in report.differences] == ["disk_elsewhere"]
    node.run_as_told(report.differences[0].message)
    report = await node.until(lambda report: report.differences == ())
    assert report.power is ObservedPower.RUNNING
    assert written_by(node) == str(node.process.pool_dir / ROOT)


async def change(it: LibvirtNode, number: int, spec: VmSpec, state: DiskState) -> VmReport:
    """Have disks changed; the record then has the files of each."""
    it.want(spec=spec, disks=state, disks_change=True, has_run=True)
    report = await it.until(lambda report: report.disk_change == number)
    it.want(spec=spec, disks=state, has_run=True)
    return report


def define_three_vcpus(it: LibvirtNode) -> None:
    """A higher maximum alone gives the guest no vCPU."""
    it.process.virsh("setvcpus", VM, "3", "--config", "--maximum")
    it.process.virsh("setvcpus", VM, "3", "--config")


async def test_changes_of_others_to_a_running_guest_are_reported(node: LibvirtNode) -> None:
    extra = beside(node, "extra.qcow2")
    qemu_img("create", "-f", "qcow2", extra, "1M")
    nic = ("attach-interface", VM, "bridge", BRIDGE, "--model", "virtio", "--live")
    node.process.virsh("attach-disk", VM, extra, "vdc", "--subdriver", "qcow2", "--live")
    node.process.virsh(*nic)
    define_three_vcpus(node)
    report = await node.until(lambda report: report.differences and len(report.differences) > 2)
    assert report.differences is not None
    assert [each.code for each in report.differences] == [
        "disk_added",
        "nic_added",
        "definition_edited",
    ]


async def test_a_resized_vm_starts_with_its_new_size(node: LibvirtNode) -> None:
    """Also when others have changed its domain while it was off; only their change is told."""
    node.want(intent=Intent.STOP, has_run=True)
    await node.until(rests)
    larger = replace(SPEC, vcpus=2, memory_mib=256)
    node.want(intent=Intent.STOP, spec=larger, has_run=True)
    report = await node.until(lambda report: report.differences is not None)
    assert report.differences == ()
    define_three_vcpus(node)
    node.want(intent=Intent.STOP, spec=larger, has_run=True)
    report = await node.until(lambda report: report.differences)
    assert report.differences is not None
    assert [each.code for each in report.differences] == ["definition_edited"]

    node.want(generation=2, spec=larger, name="shop-1", has_run=True)
    await node.until(runs)
    root = etree.fromstring(node.process.virsh("dumpxml", VM))
    found = [root.findtext(each) for each in ("title", "vcpu", "memory", "name")]
    assert found == ["shop-1", "2", str(256 * 1024), VM]


async def test_start_is_held_while_a_volume_attached_later_has_a_foreign_overlay(
    node: LibvirtNode,
) -> None:
    files = (DiskFiles(disk="more", files=(f"{VOLUME}.qcow2",)),)
    await change(node, 1, MORE, DiskState(change=1))
    path = beside(node, "more")
    node.process.virsh(
        *SNAPSHOT, "a", "--diskspec", "vda,snapshot=no", "--diskspec", f"vdb,file={path}"
    )
    wanted = {"spec": MORE, "disks": DiskState(change=1, files=files), "has_run": True}
    node.want(intent=Intent.STOP, **wanted)
    await node.until(rests)
    node.want(generation=2, **wanted)
    report = await node.until(is_held)
    assert report.fault is not None
    node.run_as_told(report.fault.detail)
    await node.until(runs)


async def test_a_backup_in_flight_is_named_where_it_is_in_the_way(node: LibvirtNode) -> None:
    job = node.process.root / "backup.xml"
    job.write_text(
        "<domainbackup mode='pull'><server transport='unix' socket='"
        f"{beside(node, 'socket')}'/></domainbackup>"
    )
    node.process.virsh("backup-begin", VM, str(job))
    more = replace(SPEC, disks=(replace(SPEC.disks[0], size_gib=2),))
    report = await change(node, 1, more, DiskState(change=1))
    assert report.disk_fault is not None
    assert "a backup of disk vda" in report.disk_fault.detail
    node.process.virsh("domjobabort", VM)


async def test_the_record_follows_where_others_have_merged_our_files(node: LibvirtNode) -> None:
    """As by a commit without a base, which goes down to the lowest file."""
    files = (DiskFiles(disk="root", files=(ROOT, ROOT.replace(".qcow2", "+1.qcow2"))),)
    report = await change(node, 1, SPEC, DiskState(change=1, files=files))
    assert report.disk_fault is None
    node.process.virsh(*SNAPSHOT, "bak")
    node.process.virsh("blockcommit", VM, "vda", "--active", "--pivot")
    report = await node.until(lambda report: report.disk_files)
    assert report.disk_files == ((ROOT,),)


def write_as_guest(it: LibvirtNode) -> None:
    for number in range(2):
        device = f"/machine/peripheral/virtio-disk{number}/virtio-backend"
        command = f'qemu-io -d {device} "write -P 5 512k 64k"'
        output = it.process.virsh("qemu-monitor-command", VM, "--hmp", command)
        assert "wrote" in output or not output.strip(), output


def merge_down(it: LibvirtNode, *more: str) -> None:
    for target in ("vda", "vdb"):
        it.process.virsh("blockcommit", VM, target, "--active", "--pivot", *more)


def merge_and_delete(it: LibvirtNode) -> None:
    merge_down(it, "--delete")


def merge_and_start_again(it: LibvirtNode) -> None:
    merge_down(it)
    it.process.virsh("destroy", VM)
    it.process.virsh("start", VM)


def pull_up(it: LibvirtNode) -> None:
    for target in ("vda", "vdb"):
        it.process.virsh("blockpull", VM, target, "--wait")


def all_written_by(it: LibvirtNode) -> list[str]:
    return re.findall(r"/\S+\.qcow2", it.process.virsh("domblklist", VM))


@pytest.mark.parametrize(
    ("how", "goes_down"),
    [
        (merge_down, True),
        pytest.param(merge_and_delete, True, marks=pytest.mark.long),
        pytest.param(merge_and_start_again, True, marks=pytest.mark.long),
        pytest.param(pull_up, False, marks=pytest.mark.long),
    ],
)
async def test_a_merge_while_the_agent_was_away_puts_no_guest_back(
    node: LibvirtNode, how: Callable[[LibvirtNode], None], goes_down: bool
) -> None:
    node.want(intent=Intent.STOP)
    await node.until(rests)
    two = replace(SPEC, disks=(*SPEC.disks, DiskSpec(name="more", size_gib=1)))
    node.want(generation=2, spec=two)
    await node.until(runs)
    lowest = (ROOT, volume_name(VM, "more"))
    chains = [(name, name.replace(".qcow2", "+2.qcow2")) for name in lowest]

    def made_of(*files: tuple[str, ...]) -> DiskState:
        recorded = zip(("root", "more"), files, strict=True)
        return DiskState(change=2, files=tuple(DiskFiles(disk=d, files=f) for d, f in recorded))

    begun = {"generation": 2, "spec": two, "has_run": True, "disks": made_of(*chains)}
    node.want(**begun, disks_change=True)
    report = await node.until(lambda report: report.disk_change == 2)
    assert report.disk_fault is None
    write_as_guest(node)
    await node.stop_agent()
    how(node)
    node.process.virsh("destroy", VM)
    last = all_written_by(node)
    for file in last:
        io(file, "-c", "write -P 7 512k 64k")
    await node.start_agent()
    await node.driver.wait_connected()
    wanted = begun | {"generation": 3}
    node.want(**wanted)
    report = await node.until(lambda report: is_held(report) or runs(report))
    if goes_down:
        assert report.fault is not None
        assert (report.fault.code, report.permit_used) == ("disk_elsewhere", False)
        assert report.disk_files == tuple((name,) for name in lowest)
        node.want(**wanted | {"disks": made_of(*report.disk_files)})
    await node.until(runs)
    assert all_written_by(node) == last


@pytest.mark.long
async def test_an_undefined_domain_does_not_hide_a_file_outside_all_pools(
    node: LibvirtNode,
) -> None:
    snapshot_beside(node, "bak")
    await node.until(lambda report: report.differences)
    last = written_by(node)
    node.want(intent=Intent.STOP, has_run=True)
    await node.until(rests)
    node.process.virsh("undefine", VM)
    advice = await held_start(node)
    assert last in advice
    command = re.search(r"qemu-img commit [^.]+\.qcow2 \S+(?=\. After that)", advice)
    assert command is not None
    node.run_as_told(f"{command[0]} && rm {last}")
    await node.until(runs)
    assert written_by(node) == str(node.process.pool_dir / ROOT)


@pytest.mark.long
async def test_a_vm_starts_after_its_pool_has_moved(node: LibvirtNode) -> None:
    """Its lasting definition names the old path until then."""
    node.want(intent=Intent.STOP, has_run=True)
    await node.until(rests)
    await node.stop_agent()
    old, new = node.process.pool_dir, node.process.root / "moved"

    def move(source: Path, target: Path) -> None:
        node.process.virsh("pool-destroy", "default")
        node.process.virsh("pool-undefine", "default")
        source.rename(target)
        node.process.virsh("pool-define-as", "default", "dir", "--target", str(target))
        node.process.virsh("pool-start", "default")

    move(old, new)
    try:
        await node.start_agent()
        await node.driver.wait_connected()
        node.want(generation=2, has_run=True)
        report = await node.until(lambda report: is_held(report) or runs(report))
        assert report.fault is None
        assert written_by(node) == str(new / ROOT)
        node.want(intent=Intent.STOP, generation=2, has_run=True)
        await node.until(rests)
    finally:
        await node.stop_agent()
        move(new, old)
        await node.start_agent()
        await node.driver.wait_connected()


async def test_removed_disk_is_deleted_and_is_no_change_of_others(
    libvirtd: LibvirtProcess,
) -> None:
    """A volume then takes its name, while the stopped domain still has the old file."""
    two = replace(SPEC, disks=(*SPEC.disks, DiskSpec(name="more", size_gib=1)))
    file = PoolFile(pool="default", name=volume_name(VM, "more"))
    changes = ((SPEC, DiskState(change=1, discarded=(file,))), (MORE, DiskState(change=2)))
    async with agent_on(libvirtd) as node:
        node.want(spec=two)
        await node.until(runs)
        node.want(intent=Intent.STOP, spec=two, has_run=True)
        await node.until(rests)
        assert file.name in libvirtd.virsh("dumpxml", VM)

        for spec, state in changes:
            node.want(intent=Intent.STOP, spec=spec, disks=state, disks_change=True, has_run=True)
            report = await node.until(lambda seen, state=state: seen.disk_change == state.change)
            assert (report.disk_fault, report.kept_files) == (None, ())
        assert file.name not in libvirtd.virsh("vol-list", "default")

        node.want(generation=2, spec=MORE, disks=DiskState(change=2), has_run=True)
        assert not (await node.until(runs)).differences
        assert file.name not in libvirtd.virsh("dumpxml", VM)
