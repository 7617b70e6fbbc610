"""Blocks that a guest has zeroed or trimmed stay zero in every copy, and their neighbours stay.

In a qcow2 file such a block is only a flag. A copy that takes it for a hole shows the older data
of a backing file or an earlier backup again.
"""

from __future__ import annotations

import hashlib
import random
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.standby import VmCopiesView
from shared.records.backups import BackupMode
from shared.text.units import KIB, MIB
from tests.lab.guests.obeying_guest import FIRST_MIB
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.ceph_lab import COMPARED_MIB, RBD, CephLab, ceph_lab
from tests.lab.scenarios.cli_cluster import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.long]

POOLS = ("default", "shared", RBD)
DEVICE = "/machine/peripheral/virtio-disk0/virtio-backend"
CLUSTER = 64 * KIB
# A command of qemu-io, the size of its block, and the byte that it leaves there.
CHANGES = (
    ("write -z", CLUSTER, 0),
    ("write -z -u", CLUSTER, 0),
    ("discard", CLUSTER, 0),
    ("write -z", 4 * KIB, 0),
    ("write -P 7", 512, 7),
)


class Disk:
    """The disk of the VM `db`, over an image of random data, and what it must contain."""

    def __init__(self, cluster: CephLab, pool: str) -> None:
        self.cluster, self.pool = cluster, pool
        self._content = bytearray(cluster.content[: COMPARED_MIB * MIB])
        self._rng = random.Random(pool)
        cluster.create_vm("db", pool)

    def change(self) -> None:
        guest = self.cluster.guest("db")
        for command, size, byte in CHANGES:
            offset = self._rng.randrange(0, len(self._content), size)
            request = f'qemu-io -d {DEVICE} "{command} {FIRST_MIB * MIB + offset} {size}"'
            virsh(guest.node, "qemu-monitor-command", "--hmp", guest.domain, request)
            self._content[offset : offset + size] = bytes([byte]) * size

    def check(self, vm: str = "db") -> None:
        assert self.cluster.checksum(vm) == hashlib.md5(self._content).hexdigest()

    def vm(self, *commands: str) -> None:
        for command in commands:
            self.cluster.novacron(f"vm {command}")

    def snapshot(self, *names: str) -> None:
        """Change the disk before, between and after these snapshots."""
        self.change()
        for name in names:
            self.vm(f"snapshot take db {name}")
            self.change()

    def merge(self, snapshot: str) -> None:
        """Delete a snapshot of the running VM, and wait until a file has left its chain."""
        guest = self.cluster.guest("db")

        def files() -> set[str]:
            return set(re.findall(r"-root\S*\.qcow2", virsh(guest.node, "dumpxml", guest.domain)))

        before = files()
        self.vm(f"snapshot rm db {snapshot} --yes")
        wait_for(lambda: bool(before - files()), "the merge")


@pytest.fixture(scope="module")
def lab() -> Iterator[CephLab]:
    with ceph_lab() as built:
        yield built


@pytest.fixture(params=POOLS)
def disk(lab: CephLab, request: pytest.FixtureRequest) -> Iterator[Disk]:
    yield Disk(lab, request.param)
    lab.delete_vms()


def test_merges(disk: Disk) -> None:
    disk.snapshot("a", "b", "c")
    disk.merge("b")
    disk.check()
    disk.vm("stop db", "snapshot rm db c --yes", "start db")
    disk.check()
    disk.change()
    disk.merge("a")
    disk.check()


def test_migrations_and_a_clone(disk: Disk) -> None:
    disk.snapshot("a")
    disk.vm("migrate db")
    disk.check()
    disk.change()
    disk.vm("clone db copy")
    disk.check("copy")
    disk.change()
    disk.vm("stop db", "migrate db", "start db")
    disk.check()


def test_disk_moves(disk: Disk) -> None:
    one, other = (pool for pool in POOLS if pool != disk.pool)
    disk.snapshot("a")
    with ThreadPoolExecutor() as threads:
        move = threads.submit(disk.vm, f"move-disk db root --pool {one} --mib-per-s 4")
        for _ in range(10):
            disk.change()
            time.sleep(1)
        move.result()
    disk.check()
    disk.change()
    disk.vm("stop db", f"move-disk db root --pool {other}", "start db")
    disk.check()


def test_incremental_backups(disk: Disk) -> None:
    cluster = disk.cluster
    cluster.take_backup("db")
    disk.snapshot("a")
    cluster.take_backup("db")
    disk.change()
    disk.vm("stop db")
    backup = cluster.take_backup("db")
    assert [it.mode for it in cluster.backups("db")[:2]] == [BackupMode.INCREMENTAL] * 2

    cluster.novacron(f"backup restore {backup} --name copy --at-once")
    disk.check("copy")
    cluster.novacron(f"backup restore {backup} --over db --yes")
    disk.check()


@pytest.mark.parametrize("disk", ["default"], indirect=True)
def test_standby_copies(disk: Disk) -> None:
    def copies() -> set[str]:
        view = cluster.api.client.get_as(VmCopiesView, path_of("vms", "db", "standby"))
        return {copy.id for copy in view.copies}

    def wait_for_copies(count: int) -> None:
        earlier = copies()
        wait_for(lambda: len(copies() - earlier) >= count, "new copies")

    cluster = disk.cluster
    cluster.novacron("standby create db --vm db --every 5s --keep 2")
    wait_for_copies(1)
    for _ in range(2):
        disk.change()
        wait_for_copies(2)

    disk.vm("stop db")
    cluster.novacron("standby start db")
    disk.check()
    cluster.novacron("standby rm db --yes")


@pytest.mark.parametrize("disk", ["default"], indirect=True)
def test_encryption(disk: Disk) -> None:
    """The last test: from now on, all new disks are encrypted."""
    disk.change()
    disk.cluster.novacron("tenant key create default --without-backup")
    disk.vm("encrypt db")
    disk.check()
    disk.snapshot("a")
    disk.merge("a")
    disk.check()
