"""A real guest's deleted snapshots are merged while it writes, with disk leases, whatever dies.

The guest loses no block, each snapshot keeps its blocks, and no file is left over.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from agent.libvirt.storage.disk_domains import LIVE_HELPER_PREFIX
from agent.libvirt.storage.qcow2_header import PAGE_BYTES, backing_name
from controlplane.cli.core.errors import CliError
from shared.derived.vm_properties import change_of_file
from shared.text.units import MIB
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults.fault_injection import REPLICA, qemu_pid
from tests.lab.guests.numbered_blocks import blocks_in
from tests.lab.layout import SHARED_POOL_DIR
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS
from tests.lab.novacron import Novacron
from tests.lab.scenarios.clone_cell import END_LIMIT_S, NAME, Original
from tests.lab.state import agent_program, anchor_program, libvirtd_program

pytestmark = pytest.mark.lab

KEPT = 3
POSITIONS = {"oldest": 0, "middle": 1, "newest": -1}


class Rotation:
    """Takes and deletes snapshots, and watches the files of the disk in the shared pool."""

    def __init__(self, vm: Original, scratch: Path) -> None:
        self.vm, self.novacron, self._scratch = vm, Novacron(vm.lab.state()), scratch
        self.saved: dict[str, set[int]] = {}
        self._taken = 0

    def chain(self) -> list[Path]:
        found = SHARED_POOL_DIR.glob(f"{self.vm.id}*")
        return sorted(found, key=lambda path: change_of_file(path.name))

    def blocks_in(self, path: Path) -> set[int]:
        anchor = self.vm.lab.link.pid_of(anchor_program(self.vm.away.name))
        inside = ("nsenter", f"--target={anchor}", "-m")
        return blocks_in(Path(POOLS["shared"], path.name), self._scratch, inside)

    def fill(self) -> None:
        while len(self.saved) < KEPT:
            self.vm.blocks.wait_for_more()
            self._taken += 1
            self.novacron("vm", "snapshot", "take", NAME, f"s{self._taken}")
            self.wait_until_merged(len(self.saved) + 1)
            self.saved[f"s{self._taken}"] = self.blocks_in(self.chain()[-2])

    def delete(self, position: str) -> None:
        name = list(self.saved)[POSITIONS[position]]
        del self.saved[name]
        self.novacron("vm", "snapshot", "rm", NAME, name, "--yes")

    def wait_until_merged(self, snapshots: int) -> None:
        def is_merged() -> bool:
            with contextlib.suppress(CliError):
                is_running = self.vm.api.vm(NAME).status.phase == "Running"
                if is_running and len(self.chain()) <= snapshots + 2:
                    return "Merging" not in self.novacron("vm", "show", NAME)
            return False

        wait_until(is_merged, "the files to be merged", limit_s=END_LIMIT_S)

    def check(self) -> None:
        self.wait_until_merged(len(self.saved))
        self.vm.blocks.check(self.vm.guest())
        shown = [self.blocks_in(path) for path in self.chain()[:-1]]
        assert all(blocks in shown for blocks in self.saved.values())
        assert len(self.vm.files(self.vm.id)) == 2 * len(self.chain())
        assert self.vm.api.vm(NAME).status.fault is None
        assert not list(SHARED_POOL_DIR.glob("*.guard.img"))


@pytest.fixture(scope="module")
def rotation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rotation]:
    scratch = tmp_path_factory.mktemp("merges")
    (scratch / "image").write_bytes(os.urandom(MIB))
    with Lab(LabPlan(nodes=2, guest_agent=True)) as lab:
        vm = Original(lab, scratch / "image")
        with contextlib.closing(vm.api):
            yield Rotation(vm, scratch)


def test_space_of_any_snapshot_returns_while_the_guest_runs(rotation: Rotation) -> None:
    generation = rotation.vm.api.vm(NAME).status.generation
    rotation.fill()
    for position in ("middle", "oldest", "newest"):
        rotation.delete(position)
    rotation.check()
    assert len(rotation.chain()) == 2
    assert rotation.vm.api.vm(NAME).status.generation == generation


def backing_of(path: Path) -> str | None:
    with path.open("rb") as file:
        return backing_name(file.read(PAGE_BYTES))


def step_marks(rotation: Rotation) -> dict[str, Callable[[], bool]]:
    """Return what shows that the shared disk's merge, which is the second, has reached a step."""
    vm, chain = rotation.vm, rotation.chain()
    anchor = vm.lab.link.pid_of(anchor_program(vm.guest().node.name))
    definition = Path(f"/proc/{anchor}/root/etc/libvirt/qemu/{vm.id}.xml")
    changed = {path: path.stat().st_mtime_ns for path in chain[:-1]}
    headers = {path: backing_of(path) for path in chain}
    top = chain[-1]
    return {
        "commit": lambda: any(path.stat().st_mtime_ns != at for path, at in changed.items()),
        "header": lambda: any(backing_of(path) != below for path, below in headers.items()),
        "copy": lambda: rotation.chain()[-1] != top,
        "switch": lambda: top.name not in definition.read_text(),
        "deletion": lambda: not top.exists(),
    }


def kill_helper(vm: Original, node: str) -> None:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        os.kill(qemu_pid(vm.lab.node(node), LIVE_HELPER_PREFIX + vm.id), signal.SIGKILL)


def kill(vm: Original, *programs: str) -> None:
    for program in programs:
        os.kill(vm.lab.link.pid_of(program), signal.SIGKILL)


FAULTS: dict[str, Callable[[Original, str], object]] = {
    "agent": lambda vm, node: kill(vm, agent_program(node)),
    "guest": lambda vm, node: os.kill(qemu_pid(vm.lab.node(node), vm.id), signal.SIGKILL),
    "libvirtd": lambda vm, node: kill(vm, libvirtd_program(node)),
    "node": lambda vm, node: vm.lab.restart_node(node),
    "agent-and-libvirtd": lambda vm, node: kill(vm, libvirtd_program(node), agent_program(node)),
    "leader": lambda vm, _: kill(vm, REPLICA),
    "helper": kill_helper,
}
CASES = [
    # In the other positions, the guest's own file is the overlay, and gets no new header.
    (step, fault, "oldest" if step == "header" else list(POSITIONS)[number % len(POSITIONS)])
    for offset, step in enumerate(("switch", "deletion", "copy", "header", "commit"))
    for number, fault in enumerate(FAULTS, start=offset)
    if fault != "helper" or step in ("header", "commit")
]


@pytest.mark.long
@pytest.mark.parametrize(("step", "fault", "position"), CASES)
def test_merge_ends_without_loss_after_a_kill(
    rotation: Rotation, step: str, fault: str, position: str
) -> None:
    vm = rotation.vm
    rotation.fill()
    node, until_s = vm.guest().node.name, time.monotonic() + END_LIMIT_S
    agent = vm.lab.link.pid_of(agent_program(node))
    rotation.delete(position)
    has_reached = step_marks(rotation)[step]
    while not has_reached():
        assert time.monotonic() < until_s, f"the merge has not reached its {step}"
        time.sleep(0.002)
    os.kill(agent, signal.SIGSTOP)  # so that the step lasts
    FAULTS[fault](vm, node)
    with contextlib.suppress(ProcessLookupError):
        os.kill(agent, signal.SIGCONT)
    rotation.check()
    if fault in ("guest", "node"):
        vm.blocks.start(vm.guest())
    vm.blocks.wait_for_more()
