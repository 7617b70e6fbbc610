"""Tests that VMs of a node without power start on the other one, from NFS or from a standby."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.standby import StandbyCopyView, VmCopiesView
from tests.machines.cluster import TWO_DISKS, Cluster
from tests.machines.emulator import M1, M2, wait_for

pytestmark = pytest.mark.machines


def next_copy(cluster: Cluster, vm: str) -> StandbyCopyView:
    """Return the first standby copy that is captured after this call."""
    now = datetime.now(UTC)

    def later_copies() -> list[StandbyCopyView]:
        view = cluster.api.client.get_as(VmCopiesView, path_of("vms", vm, "standby"))
        assert view.standby is None or view.standby.state != "failing", view.standby
        return [copy for copy in view.copies if copy.at and copy.at > now]

    return wait_for(later_copies, f"a copy of {vm}")[-1]


def test_vm_starts_from_its_standby(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M2, TWO_DISKS)
    guest.write(0)
    cluster.novacron("standby create db --vm db --every 90s --keep 1")
    first = next_copy(cluster, "db")
    first_file = f"{first.id}.qcow2"
    assert first_file in M1.run("ls /var/lib/libvirt/images")
    checksums = guest.write(1)
    assert not next_copy(cluster, "db").why_whole
    wait_for(lambda: first_file not in M1.run("ls /var/lib/libvirt/images"), "the copies' merge")

    cluster.lose_node(M2)
    cluster.novacron("standby start db")

    guest = cluster.guest("db")
    assert (guest.machine, guest.checksums()) == (M1, checksums)


def test_vm_on_nfs_migrates_live_and_restarts_on_the_other_node(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M1, "--disk root=1@shared")
    checksums, boot_id = guest.write(), guest.boot_id()
    guest.keep_writing()

    cluster.novacron("vm migrate db --to m2")

    guest = cluster.guest("db")
    assert (guest.machine, guest.boot_id()) == (M2, boot_id)
    written = guest.wait_for_writes()

    cluster.lose_node(M2)

    wait_for(lambda: cluster.api.vm("db").status.node_name == M1.name, "the HA restart")
    guest = cluster.guest("db")
    guest.require_blocks(written)
    assert guest.checksums() == checksums
