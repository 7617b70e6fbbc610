"""Tests snapshots with AppArmor and disk leases, in a local pool and on NFS."""

from __future__ import annotations

import json
from collections import deque
from pathlib import PurePath

import pytest
from lxml import etree

from controlplane.cli.core.client import path_of
from sdk.views.vm import SnapshotList
from tests.machines.cluster import BACKUP_TARGET, IMAGE, Cluster, files_of
from tests.machines.emulator import M1, M2, wait_for
from tests.machines.guests import COMPARED_MIB, IMAGE_MIB, Guest
from tests.machines.shortcuts import profiles_compiled_outside, without_ovn

pytestmark = pytest.mark.machines

KEEP = 3
POOLS = ("default", "shared")
# Besides the snapshots' files: the one that the guest writes to, and one that waits below it.
FILES_MAX = KEEP + 2


@pytest.mark.parametrize("pool", ["default", "shared"])
def test_guest_resumes_from_its_memory_on_both_nodes(cluster: Cluster, pool: str) -> None:
    guest = cluster.create_guest("db", M2, f"--image {IMAGE} --disk root=1@{pool} --disk data=1")
    then = (guest.boot_id(), guest.write(0))
    cluster.novacron("vm snapshot take db then --memory")
    for machine in (M2, M1):
        assert cluster.guest("db").write(1) != then[1]
        if machine is M1:
            cluster.novacron(f"vm migrate db --to {M1.name}")
        cluster.novacron("vm snapshot revert db then --restart --yes")
        guest = cluster.guest("db")
        assert (guest.boot_id(), guest.checksums()) == then
    cluster.novacron("vm snapshot rm db then --yes")


def test_snapshots_rotate_while_the_guest_writes(
    cluster: Cluster, pytestconfig: pytest.Config
) -> None:
    disks = f"--image {IMAGE} --disk root=1 --disk data=1@shared --cdrom {IMAGE}"
    with without_ovn():
        guest = cluster.create_guest("db", M2, disks)
        boot_id = guest.boot_id()
        guest.keep_writing(period_s=12)
        cluster.novacron(f"backup run db --target {BACKUP_TARGET}")
        with profiles_compiled_outside(M2, cluster.debian):
            kept = rotate(cluster, guest, pytestconfig.getoption("rotations"))

        assert (guest.boot_id(), guest.checksums()) == (boot_id, kept[-1][1])
        guest.require_blocks(guest.wait_for_writes())
        cluster.novacron(f"backup run db --target {BACKUP_TARGET}")
        backups = json.loads(cluster.novacron("backup ls --vm db -o json"))["items"]
        assert [backup["mode"] for backup in backups].count("full") == 1
        name, checksums = kept[0]
        cluster.novacron(f"vm snapshot revert db {name} --restart --yes")
        assert cluster.guest("db").checksums() == checksums


def rotate(cluster: Cluster, guest: Guest, rotations: int) -> deque[tuple[str, list[str]]]:
    """Return the remaining snapshots' names and checksums, oldest first."""
    kept: deque[tuple[str, list[str]]] = deque()
    profiles = set()
    for number in range(KEEP + rotations):
        kept.append((f"s{number}", guest.write(number % (COMPARED_MIB - IMAGE_MIB))))
        cluster.novacron(f"vm snapshot take db s{number}")
        if len(kept) <= KEEP:
            continue
        cluster.novacron(f"vm snapshot rm db {kept.popleft()[0]} --yes")
        # Both make libvirt rewrite the guest's AppArmor profile during the merges.
        if number % 2:
            cluster.novacron(f"vm cdrom eject db {IMAGE}")
            cluster.novacron(f"vm cdrom insert db {IMAGE}")
        else:
            cluster.novacron(f"backup run db --target {BACKUP_TARGET}")
        wait_for(lambda: is_merged(cluster, guest), "the merges")
        assert snapshot_checksums(guest) == [checksums for _, checksums in kept]
        profiles.add(guest.machine.run("ls -I '*.files' /etc/apparmor.d/libvirt"))
        assert len(profiles) == 1, "the helpers' AppArmor profiles accumulate"
    return kept


def is_merged(cluster: Cluster, guest: Guest) -> bool:
    if cluster.api.client.get_as(SnapshotList, path_of("vms", "db", "snapshots")).merge:
        return False
    return all(len(files_of(guest, pool)) <= FILES_MAX for pool in POOLS)


def snapshot_checksums(guest: Guest) -> list[list[str]]:
    """Return ``Guest.checksums`` for each snapshot, read from its files by another process."""
    disks = etree.fromstring(guest.domain_xml()).findall("./devices/disk[@device='disk']")
    chains = [own_files(guest, disk)[:KEEP] for disk in disks[: len(POOLS)]]
    read = f"qemu-img dd -U -f qcow2 -O raw bs=1M count={COMPARED_MIB} of=/tmp/part"
    script = "set -e; for file in {}; do {} if=$file; md5sum </tmp/part; done"
    found = [guest.machine.run(script.format(" ".join(chain), read)) for chain in chains]
    return [list(each) for each in zip(*(text.split()[::2] for text in found), strict=True)]


def own_files(guest: Guest, disk: etree._Element) -> list[str]:
    """Return the paths of a disk's backing chain, lowest first and without the image."""
    paths = [str(source.get("file")) for source in disk.iter("source")]
    return [path for path in reversed(paths) if PurePath(path).name.startswith(guest.vm.id)]
