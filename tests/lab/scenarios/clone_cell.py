"""Clones a guest that writes numbered blocks to two disks, and checks both VMs afterwards."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from controlplane.cli.vm.state import node_of
from sdk.views.operation import OperationView
from shared.model import DiskSpec
from shared.parts.spec_parts import DiskSource
from tests.lab.cluster import Lab
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.guests.obeying_guest import ObeyingGuest, obeying_vm
from tests.lab.layout import SHARED_POOL_DIR
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS, LightNode
from tests.lab.scenarios.backup_cell import succeeded

NAME = "original"
DISKS = ("vda", "vdb")
END_LIMIT_S = 240.0


class Original:
    """Its first disk lies over an image of ``content``, or is a ``copy``; the second is shared."""

    def __init__(self, lab: Lab, content: Path, *, copy: bool = False) -> None:
        self.lab, self.api = lab, lab.api()
        self.api.add_image(NAME, content)
        root = DiskSpec(name="root", size_gib=1, source=DiskSource(image=NAME, copy=copy))
        disks = (root, DiskSpec(name="data", size_gib=1, pool="shared"))
        new = obeying_vm(NAME)
        new = replace(new, spec=replace(new.spec, disks=disks))
        self.id = succeeded(self.api.wait(self.api.create_vm(new))).target
        self.home = self.guest().node
        self.away = next(node for node in lab.nodes if node is not self.home)
        self.blocks = NumberedBlocks(lab, self.id, DISKS)
        self.blocks.start(self.guest())

    def guest(self, name: str = NAME) -> ObeyingGuest:
        vm = self.api.vm(name)
        return ObeyingGuest(self.lab.node(node_of(vm)), vm.id)

    def clone(self, name: str, to: LightNode, **order: object) -> OperationView:
        """Ask for a clone; it has only been accepted."""
        return self.api.act(NAME, "clone", {"name": name, "destination": to.name, **order})

    def count_of(self, name: str) -> int:
        """Return how many blocks a running clone has, which lacks none and is of one moment."""
        guest = self.guest(name)
        guest.wait_for_agent()
        first, second = (NumberedBlocks.count(guest, disk) for disk in DISKS)
        assert first - second in (0, 1), f"{name} has {first} and {second} blocks on its disks"
        return second

    def files(self, vm_id: str) -> set[Path]:
        """Return the files of a VM's disks on all nodes."""
        pools = [node.inside(POOLS["default"]) for node in self.lab.nodes]
        pools.append(SHARED_POOL_DIR)
        return {file for pool in pools for file in pool.glob(f"{vm_id}*")}

    def wait_until_gone(self, vm_id: str) -> None:
        """Return once a VM has no record and no file. Raises LabError."""
        wait_until(
            lambda: not self.files(vm_id) and all(vm.id != vm_id for vm in self.api.vms()),
            f"{vm_id} and its files to be gone",
            limit_s=END_LIMIT_S,
        )

    def wait_until_merged(self) -> None:
        """Return once each disk is down to its first file and the one that the guest writes to."""
        wait_until(
            lambda: len(self.files(self.id)) <= 2 * len(DISKS),
            "the original's files to be merged",
            limit_s=END_LIMIT_S,
        )
