"""Finds days of the ledger that are lost, cannot be written, or are not closed."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from controlplane.ports.ledger import LedgerReader
from controlplane.services.context import Context
from controlplane.services.issue import Issue
from controlplane.services.schemas.finding_views import FindingCode
from shared.records.ledger import LEDGER, ONE_DAY, LedgerHead, day_of

# A day may wait for seven more after its end.
OPEN_TOO_LONG = timedelta(days=9)


def check_ledger(context: Context, now: datetime) -> Iterator[Issue]:
    head, faults = context.state.find(LedgerHead, LEDGER), context.ports[LedgerReader].faults()
    if faults.unwritable:
        yield Issue(
            code=FindingCode.LEDGER_UNWRITTEN,
            name=context.replica,
            detail=faults.unwritable,
            remedy="fix the cause; the replica then writes the pending days automatically",
        )
    if days := faults.missing:
        which = f"{days[0]}" if len(days) == 1 else f"{len(days)} days from {days[0]} to {days[-1]}"
        yield Issue(
            code=FindingCode.LEDGER_DAYS_MISSING,
            name="ledger",
            detail=f"no replica has an intact file for {which}, so cost reports omit that period",
            remedy=(
                "copy the files from a backup into the ledger directory in any replica's data_dir"
            ),
        )
    if head is not None and head.begun_s:
        first_open = day_of(head.begun_s) if head.day is None else head.day + ONE_DAY
        if now.date() - first_open >= OPEN_TOO_LONG:
            yield Issue(
                code=FindingCode.LEDGER_BEHIND,
                name="ledger",
                detail=f"no day has been closed since {first_open}, and history keeps growing",
                remedy=(
                    "confirm a restore that awaits its review, or search the leader's log for "
                    '"ledger\'s closing"'
                ),
            )
