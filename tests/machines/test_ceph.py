"""Tests a Ceph pool with AppArmor, and with librbd's process inside the agent's sandbox."""

from __future__ import annotations

import pytest

from tests.lab.ceph import ADDRESS, POOL, USER, shared_ceph
from tests.lab.commands import run
from tests.machines.cluster import BACKUP_TARGET, IMAGE, Cluster
from tests.machines.emulator import M1, M2, NODES, SUBNET

pytestmark = pytest.mark.machines


def test_guest_on_ceph_keeps_its_data_through_disk_changes_and_a_migration(
    cluster: Cluster, tmp_path
) -> None:
    ceph, router, key = shared_ceph(), f"{SUBNET}.254", tmp_path / "key"
    ceph.connect_lab()
    run(*ceph.inside, "ip", "address", "add", f"{router}/24", "dev", "switch")
    for machine in NODES:
        machine.run(f"ip route replace {ADDRESS} via {router}")
    key.write_text(ceph.key)
    cluster.novacron(
        f"pool create fast --ceph {ADDRESS} --ceph-pool {POOL} --ceph-user {USER} --key-file {key}"
    )
    cluster.defer("pool rm fast --yes")

    guest = cluster.create_guest("db", M1, f"--image {IMAGE} --disk root=1@fast --disk data=1")
    boot_id = guest.boot_id()
    guest.write()
    cluster.novacron("vm snapshot take db before")
    checksums = guest.write(1)
    guest.keep_writing()
    cluster.novacron("vm move-disk db data --pool fast")
    cluster.novacron(f"backup run db --target {BACKUP_TARGET}")
    cluster.novacron("vm migrate db --to m2")

    guest = cluster.guest("db")
    guest.require_blocks(guest.wait_for_writes())
    assert (guest.machine, guest.boot_id(), guest.checksums()) == (M2, boot_id, checksums)
