"""Tests clones on real libvirt: of snapshots and stopped VMs, and whatever dies in each step.

The original loses no block, the clone is whole or gone, and no file is left over.
"""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.wait import has_ended
from controlplane.commands.clone.clones import CLONE
from sdk.views.operation import OperationView
from shared.model import Operation
from shared.text.units import MIB
from tests.lab import network
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults.fault_injection import REPLICA, qemu_pid
from tests.lab.link import wait_until
from tests.lab.nodes import LightNode
from tests.lab.novacron import Novacron
from tests.lab.observers.step_watch import StepWatch
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.clone_cell import END_LIMIT_S, NAME, Original
from tests.lab.state import agent_program, anchor_program, libvirtd_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

# Some seconds on their way from node to node, behind the numbered blocks.
DATA_AT_BYTES, DATA_BYTES = 64 * MIB, 200 * MIB
MIB_PER_S = 40
# Longer than libvirt waits for a silent peer.
CUT_S = 40.0


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original]:
    content = tmp_path_factory.mktemp("images") / "large"
    content.write_bytes(bytes(DATA_AT_BYTES) + os.urandom(DATA_BYTES))
    with Lab(LabPlan(nodes=2, guest_agent=True)) as lab:
        made = Original(lab, content, copy=True)
        with contextlib.closing(made.api):
            yield made


def test_clones_of_a_snapshot_and_of_the_running_vm_follow_each_other(original: Original) -> None:
    novacron, blocks = Novacron(original.lab.state()), original.blocks
    before = blocks.written()
    novacron("vm", "snapshot", "take", NAME, "one")
    after = blocks.wait_for_more(20) - 10
    asked = (
        original.clone("now", original.away),
        original.clone("then", original.home, snapshot="one", pool="shared"),
        original.clone("later", original.home),
    )
    for each in asked:
        succeeded(original.api.wait(each))

    assert before <= original.count_of("then") <= after < original.count_of("now")
    assert after < original.count_of("later")
    blocks.check(original.guest())
    for each in asked:
        remove(original, each)
    novacron("vm", "snapshot", "rm", NAME, "one", "--yes")
    original.wait_until_merged()


def test_stopped_vm_keeps_its_files_and_may_start_while_it_is_cloned(original: Original) -> None:
    api, blocks = original.api, original.blocks
    succeeded(api.wait(api.act(NAME, "stop")))
    written, files = blocks.written(), original.files(original.id)

    stopped = succeeded(api.wait(original.clone("stopped", original.away, start=False)))

    assert original.files(original.id) == files
    assert api.vm("stopped").status.phase == "Stopped"
    beside = original.clone("beside", original.away, mib_per_s=MIB_PER_S)
    wait_until(lambda: bool(original.files(beside.target)), "a part of the clone")
    with original.lab.link.stopped(agent_program(original.away.name)):
        succeeded(api.wait(api.act(NAME, "start")))
    blocks.start(original.guest())
    succeeded(api.wait(beside))
    succeeded(api.wait(api.act("stopped", "start")))
    assert written <= original.count_of("stopped") == original.count_of("beside") <= written + 1
    blocks.check(original.guest())
    remove(original, stopped)
    remove(original, beside)


def kill(original: Original, program: str) -> None:
    os.kill(original.lab.link.pid_of(program), signal.SIGKILL)


def restart(original: Original, node: LightNode) -> None:
    original.lab.restart_node(node.name)


def cut_link(original: Original) -> None:
    anchor = original.lab.link.pid_of(anchor_program(original.home.name))
    network.drop_between(anchor, original.away.address)
    time.sleep(CUT_S)
    network.heal(anchor)


FAULTS: dict[str, Callable[[Original, str], object]] = {
    "cancel": lambda o, op: Novacron(o.lab.state())("op", "cancel", op, "--no-wait"),
    "leader": lambda o, _: kill(o, REPLICA),
    "agent": lambda o, _: kill(o, agent_program(o.home.name)),
    "other_agent": lambda o, _: kill(o, agent_program(o.away.name)),
    "libvirtd": lambda o, _: kill(o, libvirtd_program(o.home.name)),
    "other_libvirtd": lambda o, _: kill(o, libvirtd_program(o.away.name)),
    "qemu": lambda o, _: os.kill(qemu_pid(o.home, o.id), signal.SIGKILL),
    "node": lambda o, _: restart(o, o.home),
    "other_node": lambda o, _: restart(o, o.away),
    "link": lambda o, _: cut_link(o),
}
# After these the original's guest boots again.
ENDS_GUEST = ("qemu", "node")
# A cancellation takes longer to arrive than the short steps last.
CASES = [
    (fault, step)
    for step in ("copy", "snapshot", "use")
    for fault in FAULTS
    if fault != "cancel" or step == "copy"
]


@pytest.mark.parametrize(("fault", "step"), CASES)
def test_clone_is_whole_or_gone_after_a_fault(original: Original, fault: str, step: str) -> None:
    before, reached = original.blocks.written(), threading.Event()
    name = f"{fault}-{step}".replace("_", "-")

    def look(operation: Operation) -> None:
        if operation.kind == CLONE and operation.phase == step:
            reached.set()

    with StepWatch(original.lab.state().etcd[0]) as steps:
        steps.hook = look
        limit = MIB_PER_S if step == "copy" else 0
        asked = original.clone(name, original.away, mib_per_s=limit)
        assert reached.wait(END_LIMIT_S)
        if step == "copy":
            wait_until(lambda: bool(original.files(asked.target)), "a part of the clone")
        FAULTS[fault](original, asked.id)
    ended = end_of(original, asked)

    print(f"{fault} in {step}: {ended.state} {ended.error or ''}")
    assert (ended.state == "cancelled") == (fault == "cancel")
    wait_until(lambda: is_running(original, NAME), "the original to run", limit_s=END_LIMIT_S)
    if ended.state == "succeeded":
        wait_until(lambda: is_running(original, name), "the clone to run", limit_s=END_LIMIT_S)
        assert original.count_of(name) >= before
        original.api.delete_vm(name, purge=True)
    original.wait_until_gone(asked.target)
    original.blocks.check(original.guest())
    if fault in ENDS_GUEST:
        original.blocks.start(original.guest())
    original.blocks.wait_for_more()
    original.wait_until_merged()


def end_of(original: Original, asked: OperationView) -> OperationView:
    def has_end() -> bool:
        with contextlib.suppress(CliError):
            return has_ended(original.api.operation(asked.id))
        return False

    wait_until(has_end, "the clone to end", limit_s=END_LIMIT_S)
    return original.api.operation(asked.id)


def is_running(original: Original, name: str) -> bool:
    return original.api.vm(name).status.phase == "Running"


def remove(original: Original, cloned: OperationView) -> None:
    original.api.delete_vm(cloned.target, purge=True)
    original.wait_until_gone(cloned.target)
