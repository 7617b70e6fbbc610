"""Records the results of a self-test's checks in its journal.

An operation that a check has started writes its failure here in its own last transaction, so the
self-test needs no history.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.journals.selftests import CheckState, SelftestCase, SelftestCheck, SelftestJournal
from shared.model import Operation, Problem

# Long enough for an error of QEMU, and keeps the largest journal below etcd's limit for a record.
DETAIL_CHARS_MAX = 600


class CurrentCheck(Struct, frozen=True):
    """The check in progress, with the positions of its case and of itself."""

    case: SelftestCase
    check: SelftestCheck
    case_index: int
    check_index: int


def journal_of(operation: Operation) -> SelftestJournal:
    assert isinstance(operation.saga, SelftestJournal), "a self-test's journal"
    return operation.saga


def current_check(journal: SelftestJournal) -> CurrentCheck | None:
    """Return the first pending check; None once all have ended."""
    for case_index, case in enumerate(journal.cases):
        for check_index, check in enumerate(case.checks):
            if check.state is CheckState.PENDING:
                return CurrentCheck(case, check, case_index, check_index)
    return None


def with_check(
    run: Operation, current: CurrentCheck, check: SelftestCheck, **ids: Any
) -> Operation:
    """Return a self-test with a changed check, and with new ``ids`` in that check's case."""
    journal = journal_of(run)
    cases, checks = list(journal.cases), list(current.case.checks)
    checks[current.check_index] = check
    cases[current.case_index] = replace(current.case, checks=tuple(checks), **ids)
    return replace(run, saga=replace(journal, cases=tuple(cases)))


def end_check(
    transaction: Transaction,
    run: Operation,
    current: CurrentCheck,
    state: CheckState,
    code: str = "",
    detail: str = "",
) -> Operation:
    """Return a self-test whose current check has a result, so that the next one begins."""
    elapsed_s = max(0.0, (transaction.now - journal_of(run).since).total_seconds())
    ended = replace(
        current.check,
        state=state,
        duration_s=None if state is CheckState.SKIPPED else round(elapsed_s, 2),
        code=code,
        detail=detail if len(detail) <= DETAIL_CHARS_MAX else f"{detail[:DETAIL_CHARS_MAX]}...",
    )
    return start_clock(transaction, with_check(run, current, ended))


def start_clock(transaction: Transaction, run: Operation) -> Operation:
    """Return a self-test whose current check begins at this moment."""
    return replace(run, saga=replace(journal_of(run), since=transaction.now))


def note_failed_check(transaction: Transaction, child: Operation) -> None:
    """Fail the check that has started an operation, if that operation has failed."""
    run = transaction.find(Operation, child.parent or "")
    if child.error is None or run is None or not isinstance(run.saga, SelftestJournal):
        return
    current = current_check(run.saga)
    if run.undoing or current is None or current.check.operation != child.id:
        return
    code, detail = child.error.code, describe(child.error)
    run = end_check(transaction, run, current, CheckState.FAILED, code, detail)
    transaction.put(replace(run, updated_at=transaction.now))


def describe(error: Problem) -> str:
    """Return a problem with all its reasons, as one text."""
    reasons = "; ".join(reason.message for reason in error.errors)
    detail = error.detail or error.title
    return f"{detail}: {reasons}" if reasons else detail
