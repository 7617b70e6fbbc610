"""Every feature of disks with a tenant's key: guests read what they wrote, and nobody else does."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.standby import VmCopiesView
from shared.records.backups import BackupMode
from shared.text.units import GIB
from tests.lab.ceph import POOL
from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.ceph_lab import IMAGE, RBD, CephLab, ceph_lab
from tests.lab.scenarios.cli_cluster import wait_for
from tests.lab.scenarios.encrypted_cell import (
    MARKER,
    PoolWatch,
    has_key,
    secret_of,
    stored_key,
    write_marker,
)
from tests.lab.state import agent_program, libvirtd_program

pytestmark = pytest.mark.lab

POOLS = pytest.mark.parametrize("pool", ["default", RBD])
VICTIMS = {"agent": agent_program, "libvirtd": libvirtd_program}
# Created before the tenant's key, each with its pool and what happens during its encryption.
OLD = {
    "old": ("default", ""),
    "old-stopped": ("default", "stopped"),
    "old-shared": ("shared", ""),
    "old-agent": ("default", "agent"),
    "old-libvirtd": ("default", "libvirtd"),
    "old-rbd": (RBD, ""),
    "old-rbd-stopped": (RBD, "stopped"),
    "old-rbd-agent": (RBD, "agent"),
}


class Cluster:
    """``expected`` is the checksum after the last write."""

    def __init__(self, lab: CephLab, watch: PoolWatch) -> None:
        self.lab, self.novacron, self._watch = lab, lab.novacron, watch
        self.expected, self._writes = "", 0

    def create(self, name: str, pool: str, options: str = f"--image {IMAGE}") -> None:
        self.lab.create_vm(name, pool, options)
        self.write(name)

    def write(self, name: str) -> str:
        self._writes += 1
        write_marker(self.lab.booted(name), self._writes % 6)
        self.expected = self.lab.checksum(name)
        return self.expected

    def in_clear(self) -> set[str]:
        found, dump = self._watch.in_clear(), self.lab.scratch / "objects"
        if self.lab.disk_images():
            self.lab.ceph.admin("rados", "--pool", POOL, "export", str(dump))
            found |= {RBD} if MARKER in dump.read_bytes() else set()
        return found

    def check(self, name: str, expected: str = "") -> None:
        assert self.lab.checksum(name) == (expected or self.expected)
        specs = self.lab.api.vm(name).spec.disks
        sectors = int(self.lab.guest(name).run("cat /sys/block/vda/size"))
        assert sectors * 512 == specs[0].size_gib * GIB, "the header takes nothing from the guest"
        disks = tuple(disk.name for disk in specs)
        wait_for(lambda: self.lab.api.vm(name).status.encrypted_disks == disks, "the headers")
        assert self.in_clear() == set()

    def vm(self, *commands: str) -> None:
        for command in commands:
            self.novacron(f"vm {command}")

    def kill(self, name: str, victim: str) -> None:
        node = self.lab.guest(name).node
        os.kill(self.lab.lab.link.pid_of(VICTIMS[victim](node.name)), signal.SIGKILL)


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """The VMs in ``OLD`` that the selected tests need exist, stopped, before the key does."""
    specs = (item.callspec for item in request.session.items if hasattr(item, "callspec"))
    with ceph_lab() as built, PoolWatch(built.lab).running() as watch:
        for name in sorted({spec.params.get("old") for spec in specs} & OLD.keys()):
            built.create_vm(name, OLD[name][0])
            built.novacron(f"vm stop {name}")
        built.novacron("tenant key create default")
        built.novacron(f"cluster backup {built.scratch / 'key.backup'}")
        built.secrets.append(secret_of(stored_key(built.lab)))
        yield Cluster(built, watch)


@pytest.fixture
def cluster(lab: Cluster) -> Iterator[Cluster]:
    yield lab
    if names := " ".join(vm.name for vm in lab.lab.api.vms() if vm.name not in OLD):
        lab.novacron(f"vm rm {names} --purge --yes")
    if names := " ".join(lab.novacron("volume ls -o name").split()):
        lab.novacron(f"volume rm {names} --purge --yes")
    lab.in_clear()


@pytest.mark.parametrize(
    "old", [pytest.param(name, marks=() if name == "old" else pytest.mark.long) for name in OLD]
)
def test_disk_in_clear_is_encrypted_under_its_guest(cluster: Cluster, old: str) -> None:
    lab, (pool, event) = cluster.lab, OLD[old]
    cluster.vm(f"start {old}")
    cluster.write(old)
    assert cluster.in_clear(), "the search finds the marker in a disk without a key"
    blocks, guest = lab.start_writing(old), lab.guest(old)
    qemu = qemu_pid(guest.node, guest.domain)
    if event == "stopped":
        cluster.vm(f"stop {old}")
    asked = lab.api.act(old, "encrypt", {"mib_per_s": 4 if event in VICTIMS else 0})
    if event in VICTIMS:
        wait_for(lambda: has_key(guest.node), "the node to get the key")
        blocks.wait_for_more(20)
        assert lab.api.operation(asked.id).state == "running"
        cluster.kill(old, event)
    succeeded(lab.api.wait(asked))

    if event == "stopped":
        cluster.vm(f"start {old}")
    else:
        blocks.wait_for_more()
        assert qemu_pid(guest.node, guest.domain) == qemu
    blocks.stop(lab.booted(old))
    blocks.check(lab.guest(old))
    cluster.in_clear()  # the old file, which is deleted now
    cluster.check(old)
    assert lab.api.vm(old).spec.disks[0].pool == pool
    cluster.vm(f"migrate {old}")
    cluster.check(old)
    cluster.vm(f"rm {old} --purge --yes")


@pytest.mark.long
@pytest.mark.parametrize("pool", ["default", "shared", RBD])
def test_key_follows_a_migrating_vm_with_a_snapshot(cluster: Cluster, pool: str) -> None:
    cluster.create("db", pool)
    home = cluster.lab.guest("db").node
    assert [node for node in cluster.lab.lab.nodes if has_key(node)] == [home]
    cluster.vm("snapshot take db before")
    cluster.write("db")

    cluster.vm("migrate db")

    cluster.check("db")
    wait_for(lambda: not has_key(home), "the source to forget the key")
    cluster.write("db")
    cluster.vm("stop db", "migrate db", "start db")
    assert cluster.lab.guest("db").node == home
    cluster.check("db")
    cluster.lab.require_no_leak()
    cluster.lab.require_no_key_on_nodes()


@pytest.mark.long
@POOLS
@pytest.mark.parametrize("victim", ["", *VICTIMS])
def test_snapshots_are_reverted_to_and_merged(cluster: Cluster, pool: str, victim: str) -> None:
    def files() -> int:
        guest = cluster.lab.guest("db")
        local = guest.node.inside("/var/lib/libvirt/images").glob(f"{guest.domain}*")
        return len([*local, *(n for n in cluster.lab.disk_images() if guest.domain in n)])

    cluster.create("db", pool)
    sums = []
    for number in range(3):
        sums.append(cluster.write("db"))
        cluster.vm(f"snapshot take db s{number}")
    cluster.vm("stop db", "snapshot revert db s2 --yes", "start db")
    cluster.check("db", sums[2])
    cluster.write("db")
    cluster.vm("snapshot rm db s0 --yes", "snapshot rm db s1 --yes")
    if victim:
        cluster.kill("db", victim)
    wait_for(lambda: files() == 2, "the merges under the guest")
    cluster.check("db")
    cluster.vm("grow-disk db root 2GiB", "stop db", "snapshot rm db s2 --yes")
    cluster.vm("grow-disk db root 3GiB", "start db")
    cluster.check("db")


@pytest.mark.long
@POOLS
def test_clones_and_moves(cluster: Cluster, pool: str) -> None:
    cluster.create("db", pool)
    cluster.vm("snapshot take db before")
    expected = cluster.write("db")
    for node in ("n1", "n2"):
        cluster.vm(f"clone db copy --to {node}")
        cluster.check("copy", expected)
        cluster.write("copy")
        cluster.vm("rm copy --purge --yes")
    for other in ("shared", RBD if pool == "default" else "default"):
        cluster.vm(f"move-disk db root --pool {other}")
        cluster.check("db", expected)
        expected = cluster.write("db")
    cluster.vm(
        "stop db", f"move-disk db root --pool {pool}", "start db", "snapshot rm db before --yes"
    )
    cluster.check("db", expected)


@pytest.mark.long
@POOLS
def test_volume_is_attached_migrated_and_attached_again(cluster: Cluster, pool: str) -> None:
    cluster.create("db", pool, "")  # without an image it has no seed disk, which would be vdb
    cluster.novacron(f"volume create orders --size 1GiB --pool {pool}")
    for command in ("", f"dd if=/dev/vdb bs=1M skip=1 count=1 | grep -q {MARKER.decode()}"):
        cluster.novacron("volume attach orders db")
        guest = cluster.lab.booted("db")
        guest.run(f"until [ -b /dev/vdb ]; do usleep 100000; done; {command}")
        write_marker(guest, 0, "vdb")
        cluster.vm("migrate db")
        cluster.check("db")
        cluster.novacron("volume detach orders")
    assert '"encrypted":true' in cluster.novacron("volume ls -o json").replace(" ", "")


@pytest.mark.long
@POOLS
def test_backups_are_incremental_and_restored_encrypted(cluster: Cluster, pool: str) -> None:
    lab = cluster.lab
    cluster.create("db", pool)
    lab.start_writing("db")
    lab.take_backup("db")
    for command in ("snapshot take db s", "stop db"):
        expected = cluster.write("db")
        cluster.vm(command)
        backup = lab.take_backup("db")
        assert lab.backups("db")[0].mode is BackupMode.INCREMENTAL

    for options in ("", "--at-once"):
        cluster.novacron(f"backup restore {backup} --name copy {options}")
        cluster.check("copy", expected)
        cluster.vm("rm copy --purge --yes")
    cluster.vm("start db")
    cluster.write("db")
    cluster.vm("stop db")
    cluster.novacron(f"backup restore {backup} --over db --yes")
    cluster.check("db", expected)
    cluster.novacron(f"backup restore {backup} --volume data --disk root --attach db")
    cluster.check("db", expected)


@pytest.mark.long
@pytest.mark.parametrize("options", ["", f"--pool {RBD}"], ids=["local", "in-ceph"])
def test_vm_starts_from_its_standby_and_is_salvaged(cluster: Cluster, options: str) -> None:
    def copies() -> set[str]:
        view = lab.api.client.get_as(VmCopiesView, path_of("vms", "db", "standby"))
        return {copy.id for copy in view.copies}

    lab = cluster.lab
    cluster.create("db", "default")
    lost = lab.guest("db").node.name
    cluster.novacron(f"standby create db --vm db --every 5s --keep 2 {options}")
    wait_for(lambda: bool(copies()), "the first copy")
    expected, earlier = cluster.write("db"), copies()
    wait_for(lambda: len(copies() - earlier) >= 2, "two more copies")
    wait_for(lambda: not copies() & earlier, "the first copy to be merged")

    lab.lose_node(lost)
    cluster.novacron("standby start db")

    cluster.check("db", expected)
    lab.lab.plug_in(lost)
    lab.wait_for_pool()
    (salvaged,) = cluster.novacron("volume ls -o name").split()
    wait_for(
        lambda: '"waits":false' in cluster.novacron("volume ls -o json").replace(" ", ""), "it"
    )
    cluster.novacron("standby rm db --yes")
    cluster.create("reader", "default", "")
    if lab.guest("reader").node.name != lost:
        cluster.vm("migrate reader")
    cluster.novacron(f"volume attach {salvaged} reader")
    read = f"dd if=/dev/vdb bs=1M count=8 | grep -q {MARKER.decode()}"
    lab.booted("reader").run(f"until [ -b /dev/vdb ]; do usleep 100000; done; {read}")
    cluster.check("reader")
    cluster.novacron(f"volume unprotect {salvaged}")


@pytest.mark.long
@pytest.mark.parametrize("power", ["running", "stopped"])
def test_overlay_of_another_tool_is_found_and_merged(cluster: Cluster, power: str) -> None:
    """The commands are those of docs/encryption.md."""
    lab = cluster.lab
    cluster.create("db", "default")
    node, domain = lab.guest("db").node, lab.guest("db").domain
    base = f"/var/lib/libvirt/images/{domain}-root.qcow2"
    virsh(node, "snapshot-create-as", domain, "other", "--disk-only", "--no-metadata")
    cluster.write("db")
    assert cluster.in_clear()
    wait_for(lambda: "is in clear" in cluster.novacron("doctor", check=False), "the finding")
    assert lab.api.vm("db").status.encrypted_disks == ()

    if power == "running":
        cluster.vm("merge db")
    else:
        cluster.vm("stop db", "start db --no-wait")
        wait_for(lambda: "disk_in_clear" in cluster.novacron("vm show db -o json"), "the refusal")
        cluster.vm("stop db")
        with lab.lab.link.stopped(agent_program(node.name)):
            virsh(node, "start", "--paused", domain)
            virsh(
                node,
                "blockcommit",
                domain,
                "vda",
                "--active",
                "--pivot",
                "--delete",
                "--base",
                base,
            )
            virsh(node, "destroy", domain)
        lab.lab.wait_for_nodes()
        cluster.vm("start db")
    cluster.in_clear()  # the overlay, which is deleted now
    cluster.check("db")
