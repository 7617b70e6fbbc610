"""Reports what an operation is doing while a command waits for it."""

from __future__ import annotations

from controlplane.cli.core.client import decode, path_of
from controlplane.cli.core.errors import ApiProblem, Unreachable
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import printable
from controlplane.cli.core.progress_line import ProgressLine
from controlplane.cli.core.rebalance_moves import ENDED, line_of, run_of, summary_of
from controlplane.cli.core.step_words import MEASURED_STEPS, describe_step
from sdk.views.operation import OperationView, Progress
from shared.journals.rebalancing import REBALANCE

# A placement that takes longer than this waits for free resources.
PLACING_S = 3.0
# Their notes are shown as they appear, and after a failure: a rollback can take ten minutes, and
# the notes hold the commands that the user can run meanwhile.
_IMPORTS = frozenset({"import.copy", "vm.import", "import.back"})
# Its warnings are shown at once, while the user can still cancel.
_FROM_PEER = "vm.peer_migrate"
# Its progress is that of its children, which each move one disk.
_ENCRYPT = "vm.encrypt"


class OperationProgress:
    """Shows the current step of one operation, and prints each of its notes once."""

    def __init__(self, invocation: Invocation, name: str) -> None:
        self._terminal = invocation.terminal
        self._client = invocation.client
        self._line = ProgressLine(self._terminal)
        self._journal: object = None
        self._moves = ""
        self._name = name
        self._began_s = self._terminal.monotonic_s()
        self._printed: set[str] = set()

    def show(self, operation: OperationView) -> None:
        """Show an operation that is in progress."""
        if operation.kind in _IMPORTS and operation.error is not None:
            self._print_once(f"{self._name} is being rolled back: {operation.error.detail}")
        if operation.kind in {*_IMPORTS, REBALANCE}:
            self._show_notes(operation)
        if operation.kind == _FROM_PEER:
            for note in filter(lambda note: note.startswith("warning"), operation.notes):
                self._print_once(f"{self._name}: {note}")
        if operation.kind == _ENCRYPT and (move := self._disk_move(operation)):
            disk = (move.details or {}).get("disk")
            self._show_wait(move)
            self._line.show(f"{self._name}: encrypting disk {disk}", _step_progress(move))
            return
        self._show_moves(operation)
        self._show_wait(operation)
        activity = describe_step(operation.kind, operation.phase) or operation.state
        self._line.show(f"{self._name}: {activity}", _step_progress(operation), self._moves)

    def show_end(self, operation: OperationView) -> None:
        self._show_moves(operation)
        if operation.kind in _IMPORTS and operation.state != "succeeded":
            self._show_notes(operation)

    def close(self) -> None:
        self._line.close()

    def _disk_move(self, operation: OperationView) -> OperationView | None:
        """Return the child that encrypts a disk now."""
        query = (("parent", operation.id), ("state", "running"))
        try:
            listed = self._client.collect(path_of("operations"), query).items
        except (Unreachable, ApiProblem):
            return None  # the next poll retries
        return decode(listed[0], OperationView) if listed else None

    def _show_wait(self, operation: OperationView) -> None:
        is_placing = operation.phase in {"place", "permit", "pending"}
        if operation.waits:
            self._print_once(f"{self._name} is waiting: {operation.waits}")
        elif is_placing and self._terminal.monotonic_s() - self._began_s >= PLACING_S:
            self._print_once(
                f"{self._name} is waiting for a node that can run it: "
                f"novacron vm explain {self._name}"
            )

    def _show_moves(self, operation: OperationView) -> None:
        if operation.kind != REBALANCE or operation.details == self._journal:
            return
        try:
            moves = run_of(self._client, operation).moves
        except (Unreachable, ApiProblem):
            return  # the next poll retries
        self._journal = operation.details
        self._moves = summary_of(moves)
        for move in moves:
            if move.state in ENDED:
                self._print_once(line_of(move))

    def _show_notes(self, operation: OperationView) -> None:
        for note in operation.notes:
            if note != operation.waits:
                self._print_once(f"{self._name}: {note}")

    def _print_once(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            self._terminal.tell(printable(text))


def _step_progress(operation: OperationView) -> Progress | None:
    """Return the progress of the current step; the API also repeats that of an earlier one."""
    progress = operation.progress
    if progress is None or operation.phase not in MEASURED_STEPS:
        return None
    finished = [step.at for step in operation.steps if step.state == "done" and step.at]
    return None if finished and progress.as_of and progress.as_of < max(finished) else progress
