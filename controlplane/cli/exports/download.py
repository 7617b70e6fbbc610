"""Runs an export: plans it, starts its operation, and writes the stream of its disks to files."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec

from controlplane.cli.core.client import path_of
from controlplane.cli.core.dry_run import DRY_RUN
from controlplane.cli.core.errors import (
    ApiProblem,
    CliError,
    Detached,
    OperationFailed,
    UnexpectedAnswer,
    Unreachable,
)
from controlplane.cli.core.invocation import Invocation, confirm
from controlplane.cli.core.operation_progress import OperationProgress
from controlplane.cli.core.output import printable
from controlplane.cli.core.progress_line import ProgressLine
from controlplane.cli.core.wait import (
    SUCCEEDED,
    Started,
    await_operation,
    check_ended_in,
    has_ended,
)
from controlplane.cli.exports.clear_data import ALLOWED, send_confirmed
from controlplane.cli.exports.layouts import DiskWriter, Layout
from sdk.views.export import ExportPlan
from sdk.views.operation import OperationView, Progress
from shared.disk_stream.frames import MAGIC, MEDIA_TYPE, Decoder, Disk, Extent
from shared.errors import Disconnected, Forbidden
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.names import Name
from shared.text.units import GIB

FIRST_POLL_S, POLL_MAX_S = 0.05, 1.0
PROGRESS_PERIOD_S = 0.2
# The leader needs less than this to notice that a replica is gone, and to close the disks.
REASON_WAIT_S = 60.0 * TIMEOUT_FACTOR
_AGAIN = "run the command again"


def run_export(
    invocation: Invocation,
    collection: str,
    source: str,
    disks: Sequence[str],
    kind: type[Layout],
    path: Path,
    *,
    allow_clear: bool,
    yes: bool,
) -> None:
    """Export a member of the API's ``collection`` to ``path``. Raises CliError."""
    client, terminal = invocation.client, invocation.terminal
    action = path_of(collection, source, "actions", "export")
    body: dict[str, object] = {"disks": list(dict.fromkeys(disks))}
    body |= ALLOWED if allow_clear else {}
    plan = _plan(invocation, action, body, may_ask=not yes)
    try:
        with closing(kind(path, plan)) as layout:
            for lost in plan.left_behind:
                terminal.tell(printable(f"not exported: {lost}"))
            if plan.tpm:
                confirm(invocation, f"Export {plan.name} without its TPM's state?", yes=yes)
            answer = client.post(action, body | {"disks": [disk.name for disk in plan.disks]})
            started = Started(source, answer, answer.decode(OperationView))
            try:
                _receive(invocation, started, plan, layout)
            except OperationFailed:
                raise
            except BaseException:
                _cancel(invocation, started)
                raise
            files = layout.publish()
    except OSError as error:
        raise CliError(
            f"cannot write {path}: {error.strerror or error}",
            "choose a writable directory with enough free space",
        ) from error
    for file in files:
        terminal.print(str(file))
    notes = (*_final_notes(invocation, started), *layout.notes())
    for note in notes:
        terminal.tell(printable(f"{plan.name}: {note}"))
    invocation.result = {
        "operation": started.operation.id,
        "files": [str(file) for file in files],
        "left_behind": plan.left_behind,
        "notes": notes,
    }


def _plan(
    invocation: Invocation, action: str, body: dict[str, object], *, may_ask: bool
) -> ExportPlan:
    send = partial(invocation.client.post, action, query=DRY_RUN)
    try:
        answer = send_confirmed(invocation, send, body, may_ask=may_ask)
    except ApiProblem as error:
        error.places = {fault.pointer: "--disk" for fault in error.problem.errors} | error.places
        raise
    plan = answer.decode(ExportPlan)
    try:
        # They become names of files.
        msgspec.convert([plan.name, *(disk.name for disk in plan.disks)], list[Name])
    except msgspec.ValidationError as error:
        raise UnexpectedAnswer("the export's plan has an invalid name") from error
    return plan


def _receive(invocation: Invocation, started: Started, plan: ExportPlan, layout: Layout) -> None:
    """Download the disks. This is never repeated: their point in time is gone afterwards."""
    _await_transfer(invocation, started)
    content = path_of("exports", started.operation.id, "content")
    try:
        with (
            invocation.client.download(content, MEDIA_TYPE) as pieces,
            closing(ProgressLine(invocation.terminal)) as line,
        ):
            _write(_with_progress(invocation, line, plan, _parts(pieces)), plan, layout)
    except ApiProblem:
        _raise_failure(invocation, started, 0.0)
        raise
    except (Unreachable, Disconnected) as error:
        _raise_failure(invocation, started, REASON_WAIT_S)
        raise Unreachable(f"the export is incomplete: {error}", _AGAIN) from error


def _await_transfer(invocation: Invocation, started: Started) -> None:
    operation, delay_s = started.operation, FIRST_POLL_S
    path = path_of("operations", operation.id)
    with closing(OperationProgress(invocation, started.name)) as progress:
        while operation.phase != "transfer" and not has_ended(operation):
            progress.show(operation)
            invocation.terminal.sleep(delay_s)
            delay_s = min(1.5 * delay_s, POLL_MAX_S)
            try:
                operation = invocation.client.get_as(OperationView, path)
            except ApiProblem as error:
                if error.problem.code != Forbidden.code:
                    raise
                return  # The key cannot read operations; the download itself waits for a while.
    if has_ended(operation):
        check_ended_in(started.name, operation, SUCCEEDED)


def _parts(pieces: Iterable[bytes]) -> Iterator[Disk | Extent]:
    """Decode a response. Raises ChecksumMismatch, or Disconnected if its last frame is missing."""
    decoder, magic = Decoder(), b""
    for piece in pieces:
        missing = len(MAGIC) - len(magic)
        magic += piece[:missing]
        if not MAGIC.startswith(magic):
            raise UnexpectedAnswer("the response is not a disk stream")
        yield from decoder.feed(piece[missing:])
    decoder.check_complete()


def _with_progress(
    invocation: Invocation, line: ProgressLine, plan: ExportPlan, parts: Iterable[Disk | Extent]
) -> Iterator[Disk | Extent]:
    total = sum(disk.size_gib for disk in plan.disks) * GIB
    start = end = 0
    next_s = 0.0
    for part in parts:
        if isinstance(part, Disk):
            start, end = end, end + part.size
        elif (now_s := invocation.terminal.monotonic_s()) >= next_s:
            next_s, done = now_s + PROGRESS_PERIOD_S, start + part.offset
            progress = Progress(percent=100 * done / total, bytes_done=done, bytes_total=total)
            line.show(f"{plan.name}: downloading disks", progress)
        yield part


def _write(parts: Iterable[Disk | Extent], plan: ExportPlan, layout: Layout) -> None:
    expected = [disk.name for disk in plan.disks]
    writer: DiskWriter | None = None
    for part in parts:
        if isinstance(part, Extent):
            assert writer is not None, "the decoder refuses an extent without a disk"
            writer.add(*part)
            continue
        if not expected or expected.pop(0) != part.name:
            raise UnexpectedAnswer(f"the export has the unexpected disk {part.name!r}", _AGAIN)
        if writer is not None:
            writer.finish()
        writer = layout.begin(part)
    if expected:
        raise UnexpectedAnswer(f"the export lacks disk {expected[0]!r}", _AGAIN)
    if writer is not None:
        writer.finish()


def _raise_failure(invocation: Invocation, started: Started, wait_s: float) -> None:
    """Raise OperationFailed if the operation fails within ``wait_s``: it has the real reason."""
    try:
        operation = _await_end(invocation, started, invocation.terminal.monotonic_s() + wait_s)
    except Detached:
        raise KeyboardInterrupt from None
    except CliError:
        return
    check_ended_in(started.name, operation, SUCCEEDED)


def _await_end(invocation: Invocation, started: Started, until_s: float | None) -> OperationView:
    # The state from before the download would be shown as progress.
    answer = invocation.client.get(path_of("operations", started.operation.id), (("wait", 1),), 1)
    current = Started(started.name, answer, started.operation)
    return await_operation(invocation, current, until_s).decode(OperationView)


def _cancel(invocation: Invocation, started: Started) -> None:
    """Free the VM at once. An operation that this does not reach ends after five minutes."""
    with suppress(CliError):
        invocation.client.post(path_of("operations", started.operation.id, "actions", "cancel"))


def _final_notes(invocation: Invocation, started: Started) -> tuple[str, ...]:
    """Wait until the VM is free again. The files are complete, however the operation ends."""
    try:
        return _await_end(invocation, started, None).notes
    except (ApiProblem, Unreachable) as error:
        return (f"the files are complete, but the operation's end is unknown: {error}",)
