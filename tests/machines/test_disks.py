"""Tests operations on the disks of running guests, with AppArmor and disk leases."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from controlplane.cli.core.client import path_of
from shared.derived.vm_properties import change_of_file
from tests.lab.containers.full_node import SHARED_POOL
from tests.lab.own_network import network_of
from tests.lab.radosgw import VAULT_KEY
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.state import anchor_program
from tests.machines.cluster import BACKUP_TARGET, IMAGE, TWO_DISKS, Cluster, files_of
from tests.machines.emulator import CONTROL, M1, M2, wait_for
from tests.machines.guests import IMAGE_MIB
from tests.machines.shortcuts import without_ovn
from tests.machines.standbys import next_copy
from tests.worlds.vault.bucket_server import bucket_server

pytestmark = pytest.mark.machines


def test_files_of_deleted_snapshots_are_merged(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M2, TWO_DISKS)
    checksums = []
    for number in range(3):
        checksums.append(guest.write(number))
        cluster.novacron(f"vm snapshot take db s{number}")
    newest = guest.write(3)
    assert len(files_of(guest)) == 2 * 4

    cluster.novacron("vm snapshot rm db s1 --yes")
    wait_for(lambda: "Merging" not in cluster.novacron("vm show db"), "the merges of both disks")
    assert (guest.checksums(), len(files_of(guest))) == (newest, 2 * 3)
    cluster.novacron("vm stop db")

    cluster.novacron("vm snapshot revert db s2 --yes")
    cluster.novacron("vm start db")
    assert cluster.guest("db").checksums() == checksums[2]

    cluster.novacron("vm stop db")
    for name in ("s0", "s2"):
        cluster.novacron(f"vm snapshot rm db {name} --yes")
    wait_for(lambda: len(files_of(guest)) <= 2 * 2, "the merges of the stopped VM")
    cluster.novacron("vm start db")
    assert cluster.guest("db").checksums() == checksums[2]


def test_interrupted_merge_is_repaired_before_a_start(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M2, TWO_DISKS)
    for number in range(2):
        checksums = guest.write(number)
        cluster.novacron(f"vm snapshot take db s{number}")
    cluster.novacron("vm stop db")
    # The header that a QEMU leaves if it dies as a merge ends.
    for disk in ("root", "data"):
        names = sorted((name for name in files_of(guest) if f"-{disk}" in name), key=change_of_file)
        lower, _, overlay = (f"/var/lib/libvirt/images/{name}" for name in names)
        M2.run(f"qemu-img rebase -u -F qcow2 -b {lower} {overlay}")
    cluster.novacron("vm start db")
    assert cluster.guest("db").checksums() == checksums

    # AppArmor denies a guest's QEMU writes to the backing files that it was started with.
    cluster.novacron("vm stop db")
    cluster.novacron("vm snapshot rm db s0 --yes")
    wait_for(lambda: len(files_of(guest)) == 2 * 2, "the merges of the stopped VM")
    # The domain's definition still names the files that the revert deletes.
    cluster.novacron("vm snapshot revert db s1 --yes")
    cluster.novacron("vm move-disk db root --pool shared")
    cluster.novacron("vm start db")
    assert cluster.guest("db").checksums() == checksums


def test_disk_moves_to_nfs_while_its_guest_writes(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M2, TWO_DISKS)
    checksums, boot_id = guest.write(), guest.boot_id()
    guest.keep_writing()

    cluster.novacron("vm move-disk db root --pool shared")

    guest.require_blocks(guest.wait_for_writes())
    assert (guest.checksums(), guest.boot_id()) == (checksums, boot_id)
    assert len(files_of(guest, "shared")) == 1
    wait_for(lambda: len(files_of(guest)) == 1, "the old file to be deleted")


def test_clone_of_a_running_vm_has_its_data(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M1, TWO_DISKS)
    checksums = guest.write()

    cluster.novacron("vm clone db copy --to m2")

    assert guest.write() != checksums
    assert cluster.guest("copy").checksums() == checksums


def test_vm_with_local_disks_migrates_live(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M1, TWO_DISKS)
    checksums, boot_id = guest.write(), guest.boot_id()
    guest.keep_writing()

    cluster.novacron("vm migrate db --to m2")

    guest = cluster.guest("db")
    assert (guest.machine, guest.boot_id()) == (M2, boot_id)
    guest.require_blocks(guest.wait_for_writes())
    assert guest.checksums() == checksums
    wait_for(lambda: not files_of(guest, machine=M1), "the old files to be deleted")


def test_deleted_vm_comes_back_with_its_snapshot_and_is_purged(cluster: Cluster) -> None:
    disks = f"--image {IMAGE} --disk root=1 --disk data=1@shared"
    guest = cluster.create_guest("db", M2, disks)
    older = guest.write()
    cluster.novacron("vm snapshot take db before")
    newer = guest.write(1)

    for command in ("rm db --yes", "undelete db", "start db"):
        cluster.novacron(f"vm {command}")
    assert cluster.guest("db").checksums() == newer
    for command in ("stop db", "snapshot revert db before --yes", "start db"):
        cluster.novacron(f"vm {command}")
    assert cluster.guest("db").checksums() == older

    cluster.novacron("vm rm db --yes")
    assert (len(files_of(guest)), len(files_of(guest, "shared"))) == (2, 2)
    cluster.novacron("vm purge db --yes")
    wait_for(lambda: not files_of(guest) + files_of(guest, "shared"), "the purge")


def test_backups_are_restored_in_full_and_at_once(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M1, TWO_DISKS)
    backups = []
    for number in range(2):
        checksums = guest.write(number)
        cluster.novacron(f"backup run db --target {BACKUP_TARGET}")
        backups.append((cluster.novacron("backup ls --vm db -o name").split()[0], checksums))
    cluster.novacron("vm rm db --yes")

    for (backup, checksums), option in zip(backups, ("", "--at-once"), strict=True):
        cluster.novacron(f"backup restore {backup} --name restored {option}")
        assert cluster.guest("restored").checksums() == checksums
        cluster.novacron("vm rm restored --yes")


def test_vault_in_its_unit_copies_a_target_to_a_bucket(cluster: Cluster, tmp_path: Path) -> None:
    target = f"{BACKUP_TARGET}-copied"
    cluster.novacron(f"backup target create {target} /srv/backups/{target}")
    cluster.create_guest("db", M1, TWO_DISKS)
    cluster.novacron(f"backup run db --target {target}")
    (tmp_path / "key").write_text("\n".join(VAULT_KEY))
    with contextlib.ExitStack() as stack:
        # Plain HTTP is accepted only on the vault's own loopback.
        with network_of(cluster.slot.link.pid_of(anchor_program(CONTROL.name))):
            server = stack.enter_context(bucket_server())
        place = f"{server.place.url} --endpoint {server.place.endpoint}"

        cluster.novacron(f"backup target copy {target} {place} --key-file {tmp_path}/key")

        wait_for(lambda: "off-site" in cluster.novacron(f"backup ls --target {target}"), "the copy")
        assert sum(found.size for found in server.bucket.objects("")) > IMAGE_MIB << 20
        cluster.novacron(f"backup target copy {target} --stop")


def test_encrypted_disks_in_every_operation(cluster: Cluster) -> None:
    """The key stays with the tenant, so the story ends with a lost node, and nobody inherits it."""

    def check(name: str, expected: list[str]) -> None:
        guest = cluster.guest(name)
        assert guest.checksums() == expected
        files = f"$(find /var/lib/libvirt/images {SHARED_POOL} -name '{guest.vm.id}-*')"
        heads = guest.machine.run(f"for f in {files}; do od -An -v -tx1 -w36 -N36 $f; done")
        # A merge may be creating a file, whose first page is written last.
        written = [head.split() for head in heads.splitlines() if head.strip("0 ")]
        assert {head[-1] for head in written} == {"02"}, f"each header names LUKS: {heads}"

    with without_ovn():
        guest = cluster.create_guest(
            "db", M2, f"--image {IMAGE} --disk root=1 --disk data=1@shared"
        )
        expected = guest.write(0)
        cluster.api.client.post(path_of("tenants", "default", "key"), {"without_backup": True})
        succeeded(cluster.api.wait(cluster.api.act("db", "encrypt", {}), 1800))
        check("db", expected)
        for number in range(2):
            cluster.novacron(f"vm snapshot take db s{number}")
            expected = guest.write(1 + number)
        cluster.novacron("vm snapshot rm db s0 --yes")
        wait_for(lambda: "Merging" not in cluster.novacron("vm show db"), "the merges")
        cluster.novacron(f"backup run db --target {BACKUP_TARGET}")
        cluster.novacron(f"vm migrate db --to {M1.name}")
        check("db", expected)
        for command in ("stop db", "snapshot rm db s1 --yes", "grow-disk db root 2GiB", "start db"):
            cluster.novacron(f"vm {command}")
        check("db", expected)
        backup = cluster.novacron("backup ls --vm db -o name").split()[0]
        cluster.novacron("vm rm db --purge --yes")
        cluster.novacron(f"backup restore {backup} --name db --at-once")
        check("db", expected)
        cluster.novacron("vm rm db --purge --yes")

        expected = cluster.create_guest("web", M2, TWO_DISKS).write(0)
        cluster.novacron("standby create web --vm web --every 1m")
        next_copy(cluster, "web")
        cluster.lose_node(M2)
        cluster.novacron("standby start web")
        check("web", expected)
