"""Guests on a real Ceph pool lose no write when Ceph, an agent, libvirtd or a node fails."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import time
from collections.abc import Iterator

import pytest

from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.processes import ProcessKey, is_alive, send
from tests.lab.scenarios.ceph_lab import RBD, CephLab, ceph_lab
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, wait_for
from tests.lab.state import agent_program, libvirtd_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

VICTIMS = ("mon", "osd", "agent", "libvirtd")
DOWN_S = 5.0
# Beyond the agent's and libvirt's timeouts, and the time after which a node is fenced.
OUTAGE_S = 90.0
# The woken guest tries to write twenty times a second.
WOKEN_S = 20.0


@pytest.fixture(scope="module")
def lab() -> Iterator[CephLab]:
    with ceph_lab() as built:
        yield built
        built.require_no_leak()
        built.require_no_key_on_nodes()


@pytest.fixture
def cluster(lab: CephLab) -> Iterator[CephLab]:
    lab.wait_for_pool()
    yield lab
    lab.delete_vms()


def kill(cluster: CephLab, victim: str, node: str) -> None:
    """Kill a daemon, which comes back within seconds."""
    if victim in ("mon", "osd"):
        with cluster.ceph.killed("mon" if victim == "mon" else "osd"):
            time.sleep(DOWN_S)
    else:
        program = agent_program(node) if victim == "agent" else libvirtd_program(node)
        os.kill(cluster.lab.link.pid_of(program), signal.SIGKILL)


def qemu_of(guest: ObeyingGuest) -> int:
    return qemu_pid(guest.node, guest.domain)


@pytest.mark.parametrize("victim", VICTIMS)
def test_move_into_ceph_survives_a_killed_daemon(cluster: CephLab, victim: str) -> None:
    guest = cluster.create_vm("db", "default")
    expected, qemu, blocks = guest.checksum(), qemu_of(guest), cluster.start_writing("db")
    move = cluster.novacron(f"vm move-disk db root --pool {RBD} --mib-per-s 2 --no-wait").split()[0]
    wait_for(lambda: bool(cluster.disk_images()), "the copy to begin")
    blocks.wait_for_more(10)
    assert cluster.api.operation(move).phase == "copy"

    kill(cluster, victim, guest.node.name)

    cluster.novacron(f"op wait {move}")
    assert cluster.api.vm("db").spec.disks[0].pool == RBD
    cluster.novacron("vm snapshot take db after")  # libvirtd needs the key again
    blocks.wait_for_more()
    blocks.check(guest)
    assert (guest.checksum(), qemu_of(guest)) == (expected, qemu)


@pytest.mark.parametrize("victim", VICTIMS)
def test_interrupted_upload_never_becomes_a_base_image(cluster: CephLab, victim: str) -> None:
    before = cluster.base_images()
    cluster.add_image(victim)
    with cluster.ceph.throttled(mbit_per_s=16):
        cluster.novacron(
            f"vm create db --image {victim} --disk root=1@{RBD} --no-wait {GUEST_OPTIONS}"
        )
        wait_for(lambda: any("upload" in name for name in cluster.base_images()), "the upload")
        kill(cluster, victim, cluster.guest("db").node.name)

    assert cluster.checksum("db") == cluster.image_checksum
    cluster.novacron("vm rm db --purge --yes")
    cluster.novacron(f"image rm {victim} --yes")
    wait_for(lambda: cluster.base_images() == before, "all copies of the image to be deleted")


@pytest.mark.parametrize("outage", ["down", "frozen", "full"])
def test_only_guests_on_ceph_notice_its_outage(cluster: CephLab, outage: str) -> None:
    def sampled_at() -> str:
        return str(json.loads(cluster.novacron("vm top local -o json"))["as_of"])

    ceph, on_n1 = cluster.ceph, "--node-label zone=a"
    guest = cluster.create_vm("db", options=on_n1)
    cluster.create_vm("local", "default", on_n1)
    blocks, local_blocks = cluster.start_writing("db"), cluster.start_writing("local")
    qemu, agent = qemu_of(guest), cluster.lab.link.pid_of(agent_program("n1"))
    since = [node.state_since for node in cluster.api.nodes()]
    outages = {"down": ceph.killed("mon", "osd"), "frozen": ceph.frozen("osd"), "full": ceph.full()}

    with outages[outage]:
        end_s = time.monotonic() + OUTAGE_S
        local_blocks.wait_for_more(20)
        stalled_at = blocks.written()
        while time.monotonic() < end_s:
            sampled = sampled_at()
            cluster.novacron(f"vm create new --image base --disk root=1 {on_n1} {GUEST_OPTIONS}")
            for command in ("snapshot take new s", "stop new", "start new", "rm new --yes"):
                cluster.novacron(f"vm {command}")
            local_blocks.wait_for_more()
            assert sampled_at() > sampled
            assert not any(node.faults for node in cluster.api.nodes())
        assert blocks.written() == stalled_at
        state = f"Running, pool {RBD} {'is full' if outage == 'full' else 'does not respond'}"
        wait_for(lambda: state in cluster.novacron("vm ls"), "the stall to be shown")
        assert cluster.api.vm("local").status.fault is None

    blocks.wait_for_more()
    blocks.check(guest)
    assert (qemu_of(guest), cluster.lab.link.pid_of(agent_program("n1"))) == (qemu, agent)
    assert [node.state_since for node in cluster.api.nodes()] == since
    wait_for(lambda: cluster.api.vm("db").status.fault is None, "the stall to end")


def test_vm_is_started_during_an_outage_and_runs_after_it(cluster: CephLab) -> None:
    guest = cluster.create_vm("db")
    blocks = cluster.start_writing("db")
    with cluster.ceph.killed("mon", "osd"):
        cluster.novacron("vm stop db")
        kill(cluster, "agent", guest.node.name)
        cluster.novacron("vm start db --no-wait")
        cluster.create_vm("local", "default", f"--node-label zone={guest.node.zone}")
    blocks.check(cluster.booted("db"))


def test_vm_is_deleted_from_a_full_pool(cluster: CephLab) -> None:
    """That is how an operator frees space."""
    cluster.create_vm("db").write(0)
    cluster.novacron("vm stop db")
    with cluster.ceph.full():
        cluster.delete_vms()


def test_vm_is_deleted_while_its_dead_qemu_still_watches_the_image(cluster: CephLab) -> None:
    guest = cluster.create_vm("db")
    guest.write(0)
    os.kill(qemu_of(guest), signal.SIGKILL)
    cluster.delete_vms()


def test_ha_restart_keeps_every_write(cluster: CephLab) -> None:
    lost = cluster.create_vm("db").node.name
    cluster.novacron("vm snapshot take db before")
    blocks = cluster.start_writing("db")

    cluster.lose_node(lost)

    cluster.wait_on("db", other_node(lost))
    blocks.check(cluster.booted("db"))
    blocks.start(cluster.guest("db"))
    cluster.lab.plug_in(lost)
    wait_for(lambda: not cluster.api.vm("db").status.left_on, "the old node to clean up")
    blocks.wait_for_more()
    blocks.check(cluster.guest("db"))


@pytest.mark.parametrize("frozen_s", [0, 60])
def test_no_write_of_a_woken_guest_arrives(cluster: CephLab, frozen_s: int) -> None:
    """The node is wrongly confirmed off. Its agent wakes last, so only Ceph can stop the guest.

    Ceph forgets a silent client's watch after 30 s, but not its lock.
    """
    old = cluster.create_vm("db")
    sector = "dd bs=512 count=1 2>/dev/null"
    write = f"{sector} of=/dev/vda seek=99999 conv=sync,fsync oflag=direct"
    read = f"{sector} if=/dev/vda skip=99999 iflag=direct | head -c 3"
    old.start(f"while true; do echo old | {write}; usleep 50000; done")
    wait_for(lambda: old.run(read) == "old", "the guest to write")
    node, qemu = old.node, qemu_of(old)
    guests = [process for process in node.processes() if process.pid == qemu]

    with frozen([process for process in node.processes() if process.pid != qemu]):
        with frozen(guests):
            cluster.wait_until_silent(node.name)
            time.sleep(frozen_s)
            assert cluster.guest("db").node == node, "it was restarted without fencing"
            cluster.novacron(f"node confirm-off {node.name} --yes")
            cluster.wait_on("db", other_node(node.name))
            new = cluster.booted("db")
            new.run(f"echo new | {write}")
        time.sleep(WOKEN_S)
        assert is_alive(guests[0])
        assert new.run(read) == "new"

    cluster.lab.restart_node(node.name)
    cluster.novacron("vm stop db")
    cluster.novacron("vm start db")
    assert cluster.booted("db").run(read) == "new"


def other_node(name: str) -> str:
    return "n2" if name == "n1" else "n1"


@contextlib.contextmanager
def frozen(processes: list[ProcessKey]) -> Iterator[None]:
    for process in processes:
        send(process, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            send(process, signal.SIGCONT)
