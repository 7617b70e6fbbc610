"""Tests guests whose disks are on the kernel's NFS server: an outage, and a full export."""

from __future__ import annotations

import pytest

from tests.machines.cluster import Cluster
from tests.machines.emulator import M1, M2, wait_for
from tests.machines.snapshots import EXPORT, NFS_SERVER

pytestmark = pytest.mark.machines

ON_NFS = "--disk root=1@shared"


def test_guests_survive_an_nfs_outage(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M2, ON_NFS)
    boot_id = guest.boot_id()
    guest.keep_writing()

    NFS_SERVER.run("systemctl stop nfs-server")
    wait_for(lambda: "shared" in cluster.inventory(M2).pool_faults, "the pool's fault")
    cluster.create_guest("local", M2, "--disk root=1").write()
    NFS_SERVER.run("systemctl start nfs-server")

    for machine in (M1, M2):
        cluster.wait_for_node(machine)
    guest = cluster.guest("db")
    guest.require_blocks(guest.wait_for_writes())
    assert guest.boot_id() == boot_id


def test_guest_pauses_on_a_full_export_and_loses_no_write(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M2, ON_NFS)
    assert "cache='none'" in guest.domain_xml()
    checksum = guest.run("dd if=/dev/urandom of=/data bs=1M count=4; md5sum </data")

    # It fails, but keeps all the space that it got.
    NFS_SERVER.attempt(f"fallocate --length=20G {EXPORT}/filler")
    writer = guest.start("dd if=/data of=/dev/vda bs=1M oflag=direct conv=fsync")
    cluster.wait_for_phase("db", "Paused")
    assert "I/O error" in M2.run(f"virsh domstate --reason {guest.vm.domain_name}")
    NFS_SERVER.run(f"rm {EXPORT}/filler")

    cluster.guest("db").finish(writer)
    assert guest.run("dd if=/dev/vda bs=1M count=4 iflag=direct | md5sum") == checksum
