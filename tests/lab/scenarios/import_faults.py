"""Injects a fault into a step of an import's start or rollback."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.wait import has_ended
from sdk.views.operation import OperationView
from shared.model import Operation
from tests.lab import network
from tests.lab.faults.fault_injection import REPLICA
from tests.lab.link import wait_until
from tests.lab.observers.step_watch import StepWatch
from tests.lab.scenarios.import_cell import ImportCell
from tests.lab.state import agent_program

# Longer than ssh waits for a connection, and the vault for an answer.
CUT_S = 12.0
END_LIMIT_S = 420.0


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


def end_of(cell: ImportCell, asked: OperationView) -> OperationView:
    def has_end() -> bool:
        with contextlib.suppress(CliError):
            return has_ended(cell.api.operation(asked.id))
        return False

    wait_until(has_end, "the operation to end", limit_s=END_LIMIT_S)
    return cell.api.operation(asked.id)
