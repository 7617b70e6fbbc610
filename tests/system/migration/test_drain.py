"""`novacron node drain` on real nodes: interrupted, through a dead control plane, and cancelled.

Six guests with disks of every kind are on one of three nodes; the command is the one that people
type, in a process of its own.
"""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Iterator

import pytest

from controlplane.cli.core.wait import has_ended
from controlplane.cli.vm.state import node_of
from tests.lab.cluster import LabPlan
from tests.lab.faults.fault_injection import REPLICA
from tests.lab.link import wait_until
from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.scenarios.migration_cell import MigrationCell, speaking_vm
from tests.lab.scenarios.moved_guests import COMMAND_LIMIT_S, novacron, rest_and_judge
from tests.lab.state import agent_program

pytestmark = pytest.mark.lab

FIRST, *OTHERS = ("n1", "n2", "n3")
KINDS = {"bare": "", "local": "default", "shared": "shared"}
VMS = {f"{kind}-{n}": pool for n in (1, 2) for kind, pool in KINDS.items()}
INTERRUPTED = 130
WAIT_AGAIN = re.compile(r"^ *wait again: novacron op wait (op-\w+)$", re.MULTILINE)
UNDO = re.compile(r"^ *cancel it: *novacron op cancel (op-\w+)$", re.MULTILINE)


@pytest.fixture(scope="module")
def cell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MigrationCell]:
    scratch = tmp_path_factory.mktemp("cell")
    with MigrationCell(scratch, LabPlan(nodes=3)) as cell:
        novacron(cell, "node", "cordon", *OTHERS)
        cell.create(*(speaking_vm(name, pool=pool) for name, pool in VMS.items()))
        novacron(cell, "node", "uncordon", *OTHERS)
        yield cell


def test_a_drain_goes_on_without_its_terminal_and_its_leader(cell: MigrationCell) -> None:
    with cell.witness() as witness:
        since = witness.now()
        said = _interrupted_drain(cell, FIRST)
        cell.trial.killed_and_back(REPLICA)
        cell.trial.leader()  # a replica can take longer to start than a command retries
        operation = _named(WAIT_AGAIN, said)
        assert operation in novacron(cell, "op", "wait", operation)
        assert cell.trial.api.operation(operation).state == "succeeded"
        rest_and_judge(cell, witness, since, VMS)
    node = cell.trial.node_view(FIRST)
    assert node.cordoned
    assert node.allocated.vms == 0
    assert FIRST not in {node_of(vm) for vm in cell.trial.vms().values()}
    novacron(cell, "node", "uncordon", FIRST)
    assert not cell.trial.node_view(FIRST).cordoned


def test_a_cancelled_drain_leaves_its_node_open(cell: MigrationCell) -> None:
    where = [node_of(vm) for vm in cell.trial.vms().values()]
    fullest = max(set(where), key=where.count)
    with cell.witness() as witness:
        since = witness.now()
        said = _interrupted_drain(cell, fullest)
        operation = _named(UNDO, said)
        # Two leave a node at once, and none has left for good before its agent has said so.
        with cell.trial.stopped(agent_program(fullest)):
            novacron(cell, "op", "cancel", operation, "--no-wait")
        api = cell.trial.api
        assert api.wait(api.operation(operation)).state == "cancelled"
        rest_and_judge(cell, witness, since, VMS)
    assert not cell.trial.node_view(fullest).cordoned
    left = [vm for vm in cell.trial.vms().values() if node_of(vm) == fullest]
    assert left, "it had moved all of them before it was cancelled"


def _interrupted_drain(cell: MigrationCell, node: str) -> str:
    """Begin a drain, press Ctrl-C once a guest is on its way, and return what was said then.

    By then the command has told that it waits: before that nobody knows what to come back to.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # So a shell starts what it runs in the background; who is started by it would inherit it.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    drain = subprocess.Popen(
        (*NOVACRON, "node", "drain", node),
        env=Novacron(cell.lab.state()).environ,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert drain.stdout is not None
    try:
        while not (line := drain.stdout.readline()).startswith(f"{node}: "):
            assert line, "the drain has ended without a word"
        wait_until(
            lambda: any(
                o.kind == "vm.migrate" and not has_ended(o) for o in cell.trial.operations()
            ),
            "a guest to be on its way",
        )
        drain.send_signal(signal.SIGINT)
        said = drain.stdout.read()
        drain.wait(COMMAND_LIMIT_S)
    finally:
        drain.kill()
        drain.wait()
        drain.stdout.close()
    assert drain.returncode == INTERRUPTED, said
    return said


def _named(line: re.Pattern[str], said: str) -> str:
    """Return the operation that a command's hint on resuming names."""
    found = line.search(said)
    assert found is not None, said
    return found.group(1)
