"""Tests managed pools on a share that the role mounts, on LVM-thin, and on ZFS."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from agent.hypervisor.pools import MARKER
from shared.text.units import GIB
from tests.lab.containers.full_node import SHARED_POOL
from tests.lab.layout import REPOSITORY, STATE_DIR
from tests.machines.cluster import BACKUP_TARGET, COMMAND_LIMIT_S, Cluster
from tests.machines.debian_root import ensure_debian
from tests.machines.emulator import M1, M2, SUBNET, Machine, wait_for
from tests.machines.installation import ensure_archives, site
from tests.machines.snapshots import EXPORT, NFS_SERVER
from tests.machines.zfs import ensure_zfs, start_zfs

pytestmark = pytest.mark.machines

NAS = "/mnt/nas-1"


@pytest.fixture
def zfs(pytestconfig: pytest.Config) -> Path:
    return ensure_zfs(ensure_debian(pytestconfig.getoption("debian")))


def play_storage(cluster: Cluster, machine: Machine, **variables: object) -> None:
    """Run only the role's storage tasks: all of `site` takes long here."""
    task = {"include_role": {"name": "novacron.cluster.agent", "tasks_from": "storage"}}
    play = {"hosts": machine.name, "gather_facts": False, "vars": variables, "tasks": [task]}
    file = STATE_DIR / "storage.json"
    file.write_text(json.dumps([play]))
    inventory = site(ensure_archives(cluster.debian))
    inventory.play(str(file), "--timeout=300", limit_s=COMMAND_LIMIT_S).checked()


def follow_recipe(cluster: Cluster, heading: str, name: str) -> None:
    """Run the manual's commands on m2, with sizes that fit there."""
    section = (REPOSITORY / "docs/storage.md").read_text().split(f"# {heading}\n")[1]
    *commands, create = section.split("```")[1].strip().splitlines()
    M2.run("set -e\n" + re.sub(r"\b(\d)00G", r"\1G", "\n".join(commands)))
    cluster.novacron(create.removeprefix("novacron "))
    cluster.defer(f"pool rm {name}")


def wait_for_fault(cluster: Cluster, machine: Machine, text: str) -> None:
    wait_for(lambda: text in cluster.inventory(machine).pool_faults.get("nas", ""), repr(text))


def wait_for_space(cluster: Cluster, name: str, size_gib: float, free_gib: float) -> None:
    def spaces() -> list[tuple[float, float]]:
        return [(p.capacity_gib, p.free_gib) for p in cluster.inventory(M2).pools if p.name == name]

    expected = pytest.approx((size_gib, free_gib), abs=0.15)
    wait_for(lambda: spaces() == [expected], f"{expected} GiB")


def test_share_is_unmounted_then_another_export_then_mounted_late(cluster: Cluster) -> None:
    options = f"{SUBNET}.0/24(rw,no_root_squash,no_subtree_check)"
    NFS_SERVER.run(
        f"cd /srv; mkdir nas other; cat >other/{MARKER}; "
        f"printf '/srv/%s {options}\\n' nas other >>/etc/exports; exportfs -r",
        stdin=json.dumps({"cluster": "cluster-other", "pool": "nas", "id": "1"}),
    )
    server = NFS_SERVER.address
    play_storage(cluster, M2, agent_pool_mounts=[{"path": NAS, "source": f"{server}:/srv/nas"}])
    cluster.novacron(f"pool create nas --directory {NAS} --shared")
    cluster.defer("pool rm nas")
    wait_for_fault(cluster, M1, "mounted on other nodes")
    checksums = cluster.create_guest("db", M2, "--disk root=1@nas").write()

    wait_for_fault(cluster, M1, "has no marker")
    refusal = cluster.attempt("vm migrate db --to m1")
    assert "has no marker" in " ".join((refusal.stdout + refusal.stderr).split())
    assert M1.run(f"ls -A {NAS}") == ""
    M1.run(f"mount -t nfs4 {server}:/srv/other {NAS}")
    wait_for_fault(cluster, M1, "another cluster")
    M1.run(f"umount --lazy {NAS}; mount -t nfs4 {server}:/srv/nas {NAS}")
    wait_for(lambda: not cluster.inventory(M1).pool_faults, "the right export")
    cluster.novacron("vm migrate db --to m1 --dry-run")

    cluster.novacron("node cordon m1")
    cluster.defer("node uncordon m1")
    cluster.read_journals()
    NFS_SERVER.run("systemctl stop nfs-server")
    M2.run("sync --file-system /")
    M2.run("(sleep 2; echo b >/proc/sysrq-trigger) <&- >&- 2>&- &")
    M2.disconnect()
    wait_for(lambda: cluster.node(M2).state == "silent", "the reset")
    M2.wait_for_boot(cluster.slot.link)
    M2.run("virsh list")
    wait_for_fault(cluster, M2, "is not mounted")
    NFS_SERVER.run("systemctl start nfs-server")
    M2.run(f"mount -t nfs4 {server}:{EXPORT} {SHARED_POOL}")
    wait_for(lambda: cluster.api.vm("db").status.generation > 1, "the next start")
    assert cluster.guest("db").checksums() == checksums


def test_pool_on_lvm_thin_has_the_space_of_the_thin_pool(cluster: Cluster) -> None:
    play_storage(cluster, M2, agent_lvm_thin=True)
    M2.run("truncate --size=6G /srv/pv.img && vgcreate vg0 $(losetup --find --show /srv/pv.img)")
    follow_recipe(cluster, "LVM-thin", "thin")
    M2.run(
        "lvextend --size 20G --resizefs vg0/vms && lvcreate -V 1G -T vg0/thin -n sibling && "
        "dd if=/dev/zero of=/dev/vg0/sibling bs=4M count=128 oflag=direct"
    )
    guest = cluster.create_guest("db", M2, "--disk root=1@thin --disk data=1@thin")
    guest.write()

    cluster.novacron("vm limit-disk db root --iops 300")
    limits = M2.run(f"virsh blkdeviotune {guest.vm.domain_name} vda")
    assert re.search(r"total_iops_sec *: 300\n", limits)
    cluster.novacron(f"backup run db --target {BACKUP_TARGET}")
    used_percent = float(M2.run("lvs --noheadings -o data_percent vg0/thin"))
    assert used_percent > 10
    wait_for_space(cluster, "thin", 5, 5 * (1 - used_percent / 100))


def test_pool_on_zfs_shrinks_as_other_datasets_grow(zfs: Path, cluster: Cluster) -> None:
    start_zfs(M2, zfs)
    M2.run("truncate --size=6G /srv/vdev.img && zpool create tank /srv/vdev.img")
    follow_recipe(cluster, "ZFS", "zfs")

    def space() -> tuple[float, float]:
        used, free = map(int, M2.run("zfs get -Hp -o value used,available tank/vms").split())
        return (used + free) / GIB, free / GIB

    wait_for_space(cluster, "zfs", *space())
    M2.run("zfs create -o refreservation=3G tank/sibling")
    assert space()[0] < 3
    wait_for_space(cluster, "zfs", *space())
