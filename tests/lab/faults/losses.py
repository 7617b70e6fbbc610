"""VMs whose node is about to be lost, and what became of them: for tests and for the bench.

Each VM is told from the others by its disk: one in the pool that all nodes share, one on the node
itself, or none.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from msgspec.structs import replace

from controlplane.cli.vm.state import node_of
from sdk.views.vm import VmView
from shared.model import DiskSpec
from tests.lab.novacron import Novacron
from tests.lab.scenarios.trial import CMDLINE, CONSOLE_DIR, Trial, new_vm
from tests.lab.story import NewVm

SHARED = (DiskSpec(name="data", size_gib=1, pool="shared"),)
LOCAL = (DiskSpec(name="data", size_gib=1),)


def with_disks(name: str, disks: tuple[DiskSpec, ...], *, cmdline: str = CMDLINE) -> NewVm:
    """Return the body that creates a small VM with these disks, anywhere."""
    body = new_vm(name, cmdline=cmdline)
    return replace(body, spec=replace(body.spec, disks=disks))


def create_on(trial: Trial, node: str, bodies: Iterable[NewVm]) -> list[VmView]:
    """Create VMs on one node, and return them once their guests count.

    No rule ties them to it: the other nodes are only cordoned meanwhile.
    """
    novacron = Novacron(trial.lab.state())
    others = [each.name for each in trial.lab.nodes if each.name != node]
    novacron("node", "cordon", *others)
    try:
        for accepted in [trial.api.create_vm(body) for body in bodies]:
            ended = trial.api.wait(accepted)
            assert ended.state == "succeeded", ended
    finally:
        novacron("node", "uncordon", *others)
    made = [trial.api.vm(body.name) for body in bodies]
    assert {node_of(vm) for vm in made} == {node}
    trial.wait_counting(made)
    return made


def wait_silent(trial: Trial, node: str) -> None:
    trial.eventually(
        lambda: trial.node_view(node).state, lambda state: state == "silent", f"{node}'s silence"
    )


def wait_elsewhere(trial: Trial, vm: VmView) -> VmView:
    """Return a VM once it runs on another node than before."""
    return trial.eventually(
        lambda: trial.api.vm(vm.name),
        lambda now: now.status.phase == "Running" and now.status.node != vm.status.node,
        f"{vm.name} to run on another node",
    )


def disk_boots(trial: Trial, vm: VmView) -> Sequence[int]:
    """Return how often a VM had booted from its disk, as its guest has read there at each boot."""
    node = trial.lab.node(node_of(vm))
    log = node.inside(Path(CONSOLE_DIR) / f"{vm.id}.log").read_bytes()
    return [int(found) for found in re.findall(rb"^disk boots (\d+)\r?$", log, re.MULTILINE)]
