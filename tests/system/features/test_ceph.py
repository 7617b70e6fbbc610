"""Every feature of disks on a real Ceph pool, through the CLI, checked by what guests read."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.standby import VmCopiesView
from shared.derived.vm_properties import change_of_file
from shared.records.backups import BackupMode
from shared.text.units import GIB
from tests.lab.ceph import POOL, USER
from tests.lab.guests.obeying_guest import checksum_of
from tests.lab.observers.domain_events import DomainEvents
from tests.lab.scenarios.ceph_lab import IMAGE, RBD, CephLab, ceph_lab
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, wait_for
from tests.lab.scenarios.exported_vm import require_template_of_one_moment

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def lab() -> Iterator[CephLab]:
    with ceph_lab() as built:
        yield built


@pytest.fixture
def cluster(lab: CephLab) -> Iterator[CephLab]:
    yield lab
    lab.delete_vms()


def change(cluster: CephLab, name: str, at_mib: int) -> str:
    """Have a guest write, and return its disk's new checksum."""
    cluster.booted(name).write(at_mib)
    return cluster.checksum(name)


def revert(cluster: CephLab, name: str, snapshot: str) -> None:
    for command in (f"stop {name}", f"snapshot revert {name} {snapshot} --yes", f"start {name}"):
        cluster.novacron(f"vm {command}")


def test_vm_from_an_image_runs_and_migrates(cluster: CephLab) -> None:
    guest = cluster.create_vm("web")
    assert cluster.checksum("web") == cluster.image_checksum
    assert (len(cluster.base_images()), len(cluster.disk_images())) == (1, 1)
    expected = change(cluster, "web", 0)

    with DomainEvents([guest.node]) as events:
        cluster.novacron("vm migrate web")

    kinds = [event.kind for event in events.of(guest.domain)]
    assert kinds[:3] == ["suspended", "resumed", "suspended"], "libvirt would never resume it"
    assert cluster.guest("web").node != guest.node
    assert cluster.checksum("web") == expected


@pytest.mark.long
def test_writing_guest_becomes_a_template_and_is_exported_when_stopped(cluster: CephLab) -> None:
    disks = f"--image {IMAGE} --disk root=1@{RBD} --disk data=1@{RBD}"
    require_template_of_one_moment(cluster, disks)
    expected = cluster.guest("web").checksum()
    cluster.novacron("vm stop web")

    cluster.novacron(f"vm export web --format qcow2 {cluster.scratch}/web")

    assert checksum_of(cluster.scratch / "web/web-root.qcow2", cluster.scratch) == expected
    cluster.delete_vms()
    cluster.novacron("template rm base --yes")
    cluster.novacron("image rm base-root base-data --yes")
    wait_for(lambda: len(cluster.base_images()) == 1, "the template's images to leave Ceph")


@pytest.mark.long
def test_base_image_is_uploaded_once_and_deleted_with_its_image(cluster: CephLab) -> None:
    before = cluster.base_images()
    cluster.add_image("other")
    for name in ("one", "two"):
        options = f"--image other --disk root=1@{RBD} --anti-affinity apart --no-wait"
        cluster.novacron(f"vm create {name} {options} {GUEST_OPTIONS}")
    expected = cluster.checksum("one")
    assert cluster.checksum("two") == expected
    assert len(cluster.base_images()) == len(before) + 1

    cluster.novacron("vm rm two --purge --yes")
    cluster.novacron("vm clone one copy")
    cluster.novacron("vm rm one --purge --yes")
    assert "copy" in cluster.novacron("image rm other --yes", check=False)
    assert cluster.checksum("copy") == expected

    cluster.novacron("vm rm copy --purge --yes")
    cluster.novacron("image rm other --yes")
    wait_for(lambda: cluster.base_images() == before, "the base image to be deleted")


@pytest.mark.long
def test_snapshots_are_reverted_to_and_merged(cluster: CephLab) -> None:
    cluster.create_vm("db")
    checksums = []
    for number in range(2):
        checksums.append(change(cluster, "db", number))
        cluster.novacron(f"vm snapshot take db s{number}")
    latest = change(cluster, "db", 2)
    cluster.novacron("vm migrate db")
    assert cluster.checksum("db") == latest
    for number, expected in enumerate(checksums):
        revert(cluster, "db", f"s{number}")
        assert cluster.checksum("db") == expected

    latest = change(cluster, "db", 3)
    cluster.novacron("vm snapshot rm db s0 --yes")
    cluster.novacron("vm stop db")
    cluster.novacron("vm snapshot rm db s1 --yes")
    wait_for(lambda: len(cluster.disk_images()) == 2, "the files below the top one to be merged")
    cluster.novacron("vm start db")
    assert cluster.checksum("db") == latest


@pytest.mark.long
def test_disk_grows_within_an_image_of_full_size(cluster: CephLab) -> None:
    def check_size(gib: int) -> None:
        guest = cluster.booted("db")
        assert int(guest.run("cat /sys/block/vda/size")) * 512 == gib * GIB
        guest.run(f"dd if=/dev/urandom of=/dev/vda bs=1M seek={gib * 1024 - 1} count=1 conv=fsync")
        image = max(cluster.disk_images(), key=change_of_file)
        info = cluster.ceph.admin("rbd", "info", f"{POOL}/{image}", "--format", "json")
        assert json.loads(info)["size"] >= gib * GIB
        assert cluster.checksum("db") == cluster.image_checksum

    cluster.create_vm("db")
    cluster.novacron("vm grow-disk db root 2GiB")
    check_size(2)
    for command in ("stop db", "grow-disk db root 3GiB", "start db"):
        cluster.novacron(f"vm {command}")
    check_size(3)


@pytest.mark.long
def test_volume_takes_its_data_to_a_vm_on_another_node(cluster: CephLab) -> None:
    cluster.novacron(f"volume create orders --size 1GiB --pool {RBD}")
    for name, command in (
        ("one", "echo paid | dd of=/dev/vdb conv=fsync"),
        ("two", "head -c 5 /dev/vdb | grep paid"),
    ):
        guest = cluster.create_vm(name, "default", "--anti-affinity apart")
        cluster.novacron(f"volume attach orders {name}")
        guest.run(f"until [ -b /dev/vdb ]; do usleep 100000; done; {command}")
        cluster.novacron("volume detach orders")
    cluster.novacron("volume rm orders --yes")


@pytest.mark.long
def test_incremental_backups_are_restored(cluster: CephLab) -> None:
    cluster.create_vm("db")
    cluster.take_backup("db")
    for number, command in enumerate(("snapshot take db s", "grow-disk db root 2GiB", "stop db")):
        expected = change(cluster, "db", number)
        cluster.novacron(f"vm {command}")
        backup = cluster.take_backup("db")
        newest = cluster.backups("db")[0]
        assert (newest.mode is BackupMode.INCREMENTAL) == ("grow" not in command), newest

    for options in ("", "--at-once"):
        cluster.novacron(f"backup restore {backup} --name copy {options}")
        assert cluster.checksum("copy") == expected, options
        assert cluster.api.vm("copy").spec.disks[0].pool == RBD
        cluster.novacron("vm rm copy --yes")
    cluster.novacron("vm start db")
    change(cluster, "db", 5)
    cluster.novacron("vm stop db")
    cluster.novacron(f"backup restore {backup} --over db --yes")
    assert cluster.checksum("db") == expected


@pytest.mark.long
@pytest.mark.parametrize(("source", "pool"), [(RBD, RBD), (RBD, "default"), ("default", RBD)])
def test_clone_has_the_data_of_its_source(cluster: CephLab, source: str, pool: str) -> None:
    cluster.create_vm("db", source, f"--image {IMAGE}" if source == RBD else "")
    older = change(cluster, "db", 0)
    cluster.novacron("vm snapshot take db before")
    newer = change(cluster, "db", 1)
    for options, expected in (("--to n1", newer), ("--to n2 --snapshot before", older)):
        cluster.novacron(f"vm clone db copy --pool {pool} {options}")
        assert cluster.checksum("copy") == expected, options
        change(cluster, "copy", 2)
        cluster.novacron("vm rm copy --yes")
    assert cluster.checksum("db") == newer


@pytest.mark.long
@pytest.mark.parametrize("snapshot", [False, True], ids=["plain", "snapshot"])
@pytest.mark.parametrize("power", ["running", "stopped"])
@pytest.mark.parametrize(("home", "away"), [(RBD, "default"), ("default", RBD)])
def test_disk_on_an_image_moves_away_and_back(
    cluster: CephLab, home: str, away: str, power: str, snapshot: bool
) -> None:
    cluster.create_vm("db", home)
    older = change(cluster, "db", 0)
    if snapshot:
        cluster.novacron("vm snapshot take db before")
    newer = change(cluster, "db", 1)
    for pool in (away, home):
        blocks = cluster.start_writing("db")
        move = f"move-disk db root --pool {pool}"
        for command in (move,) if power == "running" else ("stop db", move, "start db"):
            cluster.novacron(f"vm {command}")
        blocks.stop(cluster.booted("db"))
        assert bool(cluster.disk_images()) == (pool == RBD)
        cluster.novacron("vm migrate db")
        blocks.check(cluster.booted("db"))
        assert cluster.checksum("db") == newer
    if snapshot:
        revert(cluster, "db", "before")
        assert cluster.checksum("db") == older


@pytest.mark.long
def test_selftest_passes(cluster: CephLab) -> None:
    cluster.novacron(f"cluster selftest --node n1 --pool {RBD}")


@pytest.mark.long
def test_start_reads_no_list_of_images(cluster: CephLab) -> None:
    cluster.create_vm("db")
    cluster.novacron("vm snapshot take db before")
    cluster.novacron("vm stop db")
    others = [f"{number}{'x' * 90}" for number in range(10)]
    for name in others:
        cluster.ceph.admin("rbd", "create", "--size", "1M", f"{POOL}/{name}")
    with cluster.ceph.directory_reads() as listing:
        cluster.novacron(f"pool show {RBD}")

    with cluster.ceph.directory_reads() as starts:
        cluster.novacron("vm start db")
        cluster.create_vm("new")

    assert max(starts) < len("".join(others)) < max(listing)


@pytest.mark.long
@pytest.mark.parametrize("user", [USER, "successor"])
def test_replaced_key_is_used_and_no_key_leaks(cluster: CephLab, user: str) -> None:
    cluster.create_vm("db")
    blocks = cluster.start_writing("db")

    if user == USER:
        cluster.ceph.replace_key()
    key_file = cluster.key_file(cluster.ceph.create_user(user))
    cluster.novacron(f"pool set {RBD} --ceph-user {user} --key-file {key_file}")

    blocks.wait_for_more()
    cluster.novacron("vm snapshot take db after")
    cluster.novacron("vm migrate db")
    if user != USER:
        cluster.ceph.replace_key()
    with cluster.ceph.killed("mon", "osd"):
        pass  # every client has to authenticate again
    blocks.wait_for_more()
    cluster.novacron("vm stop db")
    cluster.novacron("vm start db")
    blocks.check(cluster.booted("db"))
    cluster.novacron(f"pool show {RBD} -o json")
    cluster.require_no_leak()
    cluster.require_no_key_on_nodes()


@pytest.mark.long
@pytest.mark.parametrize("options", ["", f"--pool {RBD}"], ids=["local", "in-ceph"])
def test_standby_of_a_local_and_a_ceph_disk_starts(cluster: CephLab, options: str) -> None:
    def copies() -> set[str]:
        view = cluster.api.client.get_as(VmCopiesView, path_of("vms", "db", "standby"))
        return {copy.id for copy in view.copies}

    lost = cluster.create_vm("db", options=f"--image {IMAGE} --disk log=1@default").node.name
    blocks = cluster.start_writing("db", ("vda", "vdb"))
    cluster.novacron(f"standby create db --vm db --every 5s --keep 2 {options}")
    wait_for(lambda: bool(copies()), "the first copy")
    expected, written, earlier = change(cluster, "db", 0), blocks.written(), copies()
    wait_for(lambda: len(copies() - earlier) >= 2, "two more copies")

    cluster.lose_node(lost)
    cluster.novacron("standby start db")

    guest = cluster.booted("db")
    in_ceph, local = blocks.count(guest, "vda"), blocks.count(guest, "vdb")
    assert written <= local <= in_ceph <= local + 1
    assert cluster.checksum("db") == expected
    cluster.lab.plug_in(lost)
    cluster.wait_for_pool()
    salvaged = " ".join(cluster.novacron("volume ls -o name").split())
    cluster.novacron("standby rm db --yes")
    cluster.novacron(f"volume unprotect {salvaged}")
    cluster.novacron(f"volume rm {salvaged} --yes")
