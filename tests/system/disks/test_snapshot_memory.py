"""After a revert, a real guest continues with the RAM, the disk and the TPM of its snapshot."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.lab.faults.slow_snapshots import slow_next_snapshot
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.layout import LOG_DIR
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.cli_cluster import wait_for
from tests.lab.scenarios.tpm_cluster import TpmCluster, tpm_cluster
from tests.lab.state import agent_program, libvirtd_program

pytestmark = pytest.mark.lab

# The guest's root file system is in RAM.
COUNT = "count=$(cat /counter 2>/dev/null); echo $((count + 1)) >/counter"
DIRTY = (
    "dd if=/dev/urandom of=/a bs=1M count=16; "
    "while true; do dd if=/a of=/b bs=1M conv=notrunc; done 2>/dev/null"
)


@pytest.fixture
def cluster() -> Iterator[TpmCluster]:
    with tpm_cluster() as built:
        yield built


def advance(cluster: TpmCluster) -> tuple[str, str, str | None]:
    """Change the guest's RAM, disk and TPM, and return them."""
    guest = cluster.booted("pc")
    guest.write(0)
    guest.run(COUNT)
    cluster.store("pc")
    return state(cluster)


def state(cluster: TpmCluster) -> tuple[str, str, str | None]:
    guest = cluster.booted("pc")
    counter = guest.run("echo 3 >/proc/sys/vm/drop_caches; cat /counter 2>/dev/null; true")
    return counter, guest.checksum(), cluster.read("pc")


def monitor(guest: ObeyingGuest, command: str) -> str:
    return virsh(guest.node, "qemu-monitor-command", "--hmp", guest.domain, command).strip()


def memory_files(cluster: TpmCluster) -> list[str]:
    """Return the node of each memory file in the pool ``default``."""
    found = []
    for node in cluster.lab.nodes:
        virsh(node, "pool-refresh", "default")
        found += [node.name] * virsh(node, "vol-list", "default").count(".memory ")
    return found


def test_guest_resumes_after_each_revert_also_on_another_node(cluster: TpmCluster) -> None:
    cluster.create_on_n1("pc")
    then = advance(cluster)
    generation_ids = {monitor(cluster.guest("pc"), "info vm-generation-id")}
    cluster.novacron("vm snapshot take pc then --memory")

    def resumes(node: str) -> None:
        assert (state(cluster), cluster.guest("pc").node.name) == (then, node)
        generation_ids.add(monitor(cluster.guest("pc"), "info vm-generation-id"))
        assert all(now != saved for now, saved in zip(advance(cluster), then, strict=True))

    resumes("n1")
    cluster.novacron("vm snapshot revert pc then --restart --yes")
    resumes("n1")
    cluster.novacron("vm migrate pc --to n2")
    wait_for(lambda: memory_files(cluster) == ["n2"], "the memory file to move")
    cluster.novacron("vm snapshot revert pc then --restart --yes")
    resumes("n2")
    assert len(generation_ids) == 3
    assert [found for found in cluster.api.vm("pc").status.conditions if not found.status] == []

    cluster.novacron("vm snapshot rm pc then --yes")
    assert memory_files(cluster) == []


@pytest.mark.long
def test_vm_waits_for_its_hardware_and_resumes_once(cluster: TpmCluster) -> None:
    cluster.create_on_n1("pc")
    then = advance(cluster)
    cluster.novacron("vm snapshot take pc then --memory")
    cluster.take_backup("pc")
    advance(cluster)
    for command in ("stop pc", "snapshot revert pc then --yes", "migrate pc --to n2"):
        cluster.novacron(f"vm {command}")
    cluster.novacron("vm set pc --vcpus 2")
    assert "--discard-memory" in cluster.novacron("vm start pc", check=False)
    cluster.novacron("vm set pc --vcpus 1")
    cluster.novacron("vm start pc")
    assert state(cluster) == then
    guest = cluster.guest("pc")
    wait_for(lambda: abs(int(guest.run("date +%s")) - time.time()) < 5, "the guest's clock")
    cluster.take_backup("pc")

    then = advance(cluster)
    cluster.novacron("vm snapshot take pc resumed --memory")
    cluster.novacron("vm snapshot rm pc then --yes")
    advance(cluster)
    cluster.novacron("vm snapshot revert pc resumed --restart --yes")
    assert state(cluster) == then

    generation = cluster.api.vm("pc").status.generation
    cluster.lab.restart_node("n2")
    wait_for(lambda: cluster.api.vm("pc").status.generation > generation, "the restart")
    assert state(cluster) == ("", *then[1:])
    cluster.novacron("vm rm pc --purge --yes")
    assert memory_files(cluster) == []


@pytest.mark.long
def test_busy_guest_is_saved_whoever_dies(cluster: TpmCluster) -> None:
    cluster.create_on_n1("pc")
    then, guest = advance(cluster), cluster.guest("pc")
    guest.start(DIRTY)

    def take_while_killing(name: str, program: str, mib_per_s: int) -> str:
        with ThreadPoolExecutor() as pool:
            command = f"vm snapshot take pc {name} --memory"
            taking = pool.submit(cluster.novacron, command, check=False)
            pool_dir = guest.node.inside(Path("/var/lib/libvirt/images"))
            slow_next_snapshot(guest.node.libvirt_uri, guest.domain, pool_dir, mib_per_s)
            if program:
                os.kill(cluster.lab.link.pid_of(program), signal.SIGKILL)
            return taking.result()

    assert "was not saved" in take_while_killing("lost", libvirtd_program("n1"), 200)
    wait_for(lambda: not memory_files(cluster), "the partial file to be deleted")
    assert state(cluster) == then
    assert "now has the snapshot" in take_while_killing("again", agent_program("n1"), 8)
    cluster.novacron("vm snapshot rm pc again --yes")
    assert "now has the snapshot" in take_while_killing("then", "", 8)
    assert "paused until the rest" in (LOG_DIR / f"{agent_program('n1')}.log").read_text()
    advance(cluster)
    cluster.novacron("vm snapshot revert pc then --restart --yes")
    assert state(cluster) == then
