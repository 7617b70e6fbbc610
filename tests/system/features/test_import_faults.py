"""Kills vault, agent, leader and source, and cuts the link, in each step of a start and a way back.

Never both guests run, and never none without a message. No block is lost, and nothing is left over.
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
from sdk.views.operation import OperationView
from shared.model import Operation
from tests.lab import network
from tests.lab.faults.fault_injection import REPLICA
from tests.lab.guests.boot_disk import make_boot_disk
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.link import wait_until
from tests.lab.observers.step_watch import StepWatch
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.import_cell import WEB, ImportCell, OldBlocks, import_cell
from tests.lab.state import agent_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

# Longer than ssh waits for a connection, and the vault for an answer.
CUT_S = 12.0
END_LIMIT_S = 420.0


@pytest.fixture(scope="module")
def cell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ImportCell]:
    with import_cell() as made:
        made.old.define(WEB, make_boot_disk(tmp_path_factory.mktemp("disks") / "disk"))
        made.copy()
        yield made


@pytest.fixture
def blocks(cell: ImportCell) -> OldBlocks:
    """Have the old guest write, with nothing of an earlier case here."""
    if cell.shown().phase == "started":
        succeeded(end_of(cell, cell.act("back")))
    for vm in cell.api.vms():
        cell.api.delete_vm(vm.id)
    cell.wait_until_empty()
    made = OldBlocks(cell)
    made.start(ObeyingGuest(cell.old.node, WEB))
    return made


def kill(cell: ImportCell, program: str) -> None:
    os.kill(cell.lab.link.pid_of(program), signal.SIGKILL)


def restart_source(cell: ImportCell) -> None:
    cell.old.lose_power()
    cell.old.boot()


def cut_link(cell: ImportCell) -> None:
    # The vault has an address of its own, but may leave by any of the machine's.
    network.set_cable(cell.old.node.name, up=False)
    time.sleep(CUT_S)
    network.set_cable(cell.old.node.name, up=True)


FAULTS: dict[str, Callable[[ImportCell], None]] = {
    "vault": lambda cell: kill(cell, cell.lab.vault.name),
    "agent": lambda cell: kill(cell, agent_program(cell.lab.nodes[0].name)),
    "leader": lambda cell: kill(cell, REPLICA),
    "source": restart_source,
    "link": cut_link,
}
each_fault = pytest.mark.parametrize("fault", FAULTS)


@each_fault
@pytest.mark.parametrize("step", ["place", "stop", "rest", "fetch", "use", "run"])
def test_one_guest_runs_after_a_fault_in_the_start(
    cell: ImportCell, blocks: OldBlocks, step: str, fault: str
) -> None:
    ended = struck(cell, step, fault, lambda: cell.act("start"))

    check(cell, blocks, runs_here=ended.state == "succeeded")
    if ended.state != "succeeded":
        cell.wait_until_empty()


@each_fault
@pytest.mark.parametrize("step", ["ask", "stop", "start"])
def test_one_guest_runs_after_a_fault_on_the_way_back(
    cell: ImportCell, blocks: OldBlocks, step: str, fault: str
) -> None:
    succeeded(end_of(cell, cell.act("start")))
    cell.guest(WEB).wait_for_agent()

    ended = struck(cell, step, fault, lambda: cell.act("back"))

    check(cell, blocks, runs_here=ended.state != "succeeded")


def struck(
    cell: ImportCell, step: str, fault: str, ask: Callable[[], OperationView]
) -> OperationView:
    """Return how an operation has ended that met a fault as soon as it had written a step."""
    begun: list[str] = []
    over = threading.Event()

    def look(operation: Operation) -> None:
        if operation.kind in ("vm.import", "import.back") and operation.phase == step and not begun:
            begun.append(operation.id)
            FAULTS[fault](cell)
            over.set()

    with StepWatch(cell.lab.state().etcd[0], look):
        with contextlib.suppress(CliError):  # the leader may die before it answers
            ask()
        assert over.wait(END_LIMIT_S)
    ended = end_of(cell, OperationView(id=begun[0]))
    print(f"{fault} in {step}: {ended.state} {ended.error and ended.error.detail} {ended.notes}")
    return ended


def check(cell: ImportCell, blocks: OldBlocks, *, runs_here: bool) -> None:
    assert not cell.both.is_set()
    assert (cell.old.runs(WEB), cell.old.is_locked(WEB)) == (not runs_here, runs_here)
    blocks.check(cell.guest(WEB) if runs_here else ObeyingGuest(cell.old.node, WEB))


def end_of(cell: ImportCell, asked: OperationView) -> OperationView:
    def has_end() -> bool:
        with contextlib.suppress(CliError):
            return has_ended(cell.api.operation(asked.id))
        return False

    wait_until(has_end, "the operation to end", limit_s=END_LIMIT_S)
    return cell.api.operation(asked.id)
