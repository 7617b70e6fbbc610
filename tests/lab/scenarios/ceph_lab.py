"""A lab with two nodes, a vault, an image and a Ceph pool, in a network without a route out."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from shared.derived.ceph_images import image_of_volume
from shared.text.units import MIB
from tests.contract.agent_guest import download_agent_guest
from tests.lab.ceph import ADDRESS, POOL, USER, Ceph, shared_ceph
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.guests.obeying_guest import FIRST_MIB, USED_MIB, ObeyingGuest
from tests.lab.own_network import own_network
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, CliCluster, wait_for

RBD = "rbd"
IMAGE = "base"
# More than one of RBD's objects. Emulated guests hash slowly.
COMPARED_MIB = 6


class CephLab(CliCluster):
    """A new VM from any of its images has this ``content``, and so this ``image_checksum``."""

    def __init__(self, lab: Lab, ceph: Ceph, scratch: Path) -> None:
        super().__init__(lab)
        self.ceph = ceph
        self.content = os.urandom(USED_MIB * MIB)
        compared = self.content[: COMPARED_MIB * MIB]
        self.image_checksum = hashlib.md5(compared, usedforsecurity=False).hexdigest()
        self.scratch = scratch

    def key_file(self, key: str) -> Path:
        """Return a file with a key, which no output may reveal from now on."""
        self.secrets.append(key)
        file = self.scratch / "key"
        file.write_text(f"{key}\n")
        return file

    def add_pool(self) -> None:
        self.novacron(
            f"pool create {RBD} --ceph {ADDRESS} --ceph-pool {POOL} --ceph-user {USER} "
            f"--key-file {self.key_file(self.ceph.key)}"
        )
        self.wait_for_pool()

    def wait_for_pool(self) -> None:
        wait_for(lambda: len(self.nodes_with_pool()) == len(self.lab.nodes), "the pool to be ready")

    def nodes_with_pool(self) -> list[str]:
        """Return the online nodes that report free space in the Ceph pool."""
        return [
            node.name
            for node in self.api.nodes()
            if node.state == "ready" and node.inventory is not None
            if any(pool.name == RBD and pool.free_gib for pool in node.inventory.pools)
        ]

    def add_image(self, name: str) -> None:
        file = self.scratch / name
        file.write_bytes(bytes(FIRST_MIB * MIB) + self.content)
        self.api.add_image(name, file)

    def create_vm(
        self, name: str, pool: str = RBD, options: str = f"--image {IMAGE}"
    ) -> ObeyingGuest:
        self.novacron(f"vm create {name} --disk root=1@{pool} {options} {GUEST_OPTIONS}")
        return self.booted(name)

    def start_writing(self, name: str, disks: tuple[str, ...] = ("vda",)) -> NumberedBlocks:
        guest = self.booted(name)
        blocks = NumberedBlocks(self.lab, guest.domain, disks)
        blocks.start(guest)
        return blocks

    def checksum(self, name: str) -> str:
        read = f"dd if=/dev/vda bs=1M skip={FIRST_MIB} count={COMPARED_MIB} iflag=direct"
        return self.booted(name).run(f"{read} 2>/dev/null | md5sum").split()[0]

    def base_images(self) -> list[str]:
        """Return the base images in Ceph, and their unfinished uploads."""
        return [name for name in self.ceph.images() if image_of_volume(name)]

    def disk_images(self) -> list[str]:
        return [name for name in self.ceph.images() if ".qcow2" in name]

    def delete_vms(self) -> None:
        """Delete all VMs for good, which must leave no disk in Ceph."""
        if names := " ".join(vm.name for vm in self.api.vms()):
            self.novacron(f"vm rm {names} --purge --yes")
        self.api.purge_deleted()
        wait_for(lambda: not self.disk_images(), "Ceph to have no disks")

    def require_no_key_on_nodes(self) -> None:
        """Search the nodes' processes, and their files apart from disks, also for the raw key."""
        needles = [form for key in self.secrets for form in (key.encode(), base64.b64decode(key))]
        for node in self.lab.nodes:
            files = [file for file in node.directory.rglob("*") if file.is_file()]
            for process in node.processes():
                files += (Path(f"/proc/{process.pid}", name) for name in ("cmdline", "environ"))
            for file in files:
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    data = b"" if file.suffix in (".qcow2", ".img") else file.read_bytes()
                    assert not any(needle in data for needle in needles), file


@contextlib.contextmanager
def ceph_lab(nodes: int = 2) -> Iterator[CephLab]:
    download_agent_guest()
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        starting = stack.enter_context(ThreadPoolExecutor()).submit(shared_ceph)
        stack.enter_context(own_network())
        lab = stack.enter_context(Lab(LabPlan(nodes=nodes, vault=True, guest_agent=True)))
        ceph = starting.result()
        ceph.empty()
        ceph.connect_lab()
        cluster = CephLab(lab, ceph, scratch)
        stack.callback(cluster.api.close)
        cluster.add_pool()
        cluster.add_image(IMAGE)
        yield cluster
