"""Moves a stopped VM whose guest has written numbered blocks, and checks them on its new node."""

from __future__ import annotations

from pathlib import Path

import msgspec
from msgspec.structs import replace

from controlplane.cli.core.client import path_of
from controlplane.cli.vm.state import node_of
from sdk.views.operation import OperationView
from shared.model import DiskSpec, Power
from shared.parts.spec_parts import DiskSource
from tests.lab.cluster import Lab
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.guests.obeying_guest import ObeyingGuest, obeying_vm
from tests.lab.nodes import POOLS, LightNode
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import succeeded

NAME = "rester"
VOLUME = "rester-data"


class Rester:
    """A VM with a snapshot and a volume; its disk lies over an image of ``content``, or is a
    ``copy`` of it.
    """

    def __init__(self, lab: Lab, content: Path, *, copy: bool = False) -> None:
        self.lab, self.api, self.novacron = lab, lab.api(), Novacron(lab.state())
        self.api.add_image(NAME, content)
        root = DiskSpec(name="root", size_gib=1, source=DiskSource(image=NAME, copy=copy))
        new = obeying_vm(NAME, root)
        new = replace(new, spec=replace(new.spec, power=Power.STOPPED))
        self.id = succeeded(self.api.wait(self.api.create_vm(new))).target
        made = self.api.client.post(path_of("volumes"), {"name": VOLUME, "size_gib": 1})
        self._prefixes = (self.id, msgspec.json.decode(made.body)["id"])
        self.novacron("volume", "attach", VOLUME, NAME)
        self.act("start")
        self.blocks = NumberedBlocks(lab, self.id, ("vda", "vdb"))
        self.blocks.start(self.guest())
        self.novacron("vm", "snapshot", "take", NAME, "one")

    def home(self) -> LightNode:
        return self.lab.node(node_of(self.api.vm(NAME)))

    def away(self) -> LightNode:
        home = self.home()
        return next(node for node in self.lab.nodes if node is not home)

    def guest(self) -> ObeyingGuest:
        return ObeyingGuest(self.home(), self.id)

    def act(self, action: str) -> OperationView:
        return succeeded(self.api.wait(self.api.act(NAME, action)))

    def files(self, node: LightNode) -> dict[str, Path]:
        """Return the files of the VM's disks on a node, by name."""
        pool = node.inside(POOLS["default"])
        return {file.name: file for each in self._prefixes for file in pool.glob(f"{each}*")}
