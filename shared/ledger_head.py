"""Records how far the ledger is closed."""

from __future__ import annotations

from datetime import date

from shared.model import Record

LEDGER = "ledger"


class LedgerHead(Record, frozen=True, kw_only=True):
    """The cell's one record about its ledger; transactions have notes from its first moment on.

    The first file is made of the notes after ``first_seq``, from ``begun_s`` on, which is 0 until
    the first opening balance is complete. ``epoch`` is the cluster's at the last one. ``day`` is
    the newest closed day and ``digest`` its file's; the next is made of the notes after ``seq``.
    """

    id: str = LEDGER
    first_seq: int
    begun_s: int = 0
    epoch: int = 0
    day: date | None = None
    digest: bytes = b""
    seq: int
