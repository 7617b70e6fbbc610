"""Records how far the ledger is closed."""

from __future__ import annotations

from datetime import date

from msgspec import field

from shared.model import Record

LEDGER = "ledger"
# At up to 100 bytes each, the record stays far below etcd's limit.
DELETED_TENANTS_MAX = 2000


class LedgerHead(Record, frozen=True, kw_only=True):
    """The ledger's singleton record; transactions have notes from its creation on.

    The first file is made of the notes after ``first_seq``, from ``begun_s`` on, which is 0 until
    the first opening balance is complete. ``epoch`` is the cluster's at the last one. ``day`` is
    the newest closed day and ``digest`` its file's; the next is made of the notes after ``seq``.

    From schema level 6 on, ``has_volume_labels`` says that an opening balance has given attached
    volumes the labels of their VMs, and ``deleted_tenants`` has names by id, oldest first.
    """

    id: str = LEDGER
    first_seq: int
    begun_s: int = 0
    epoch: int = 0
    day: date | None = None
    digest: bytes = b""
    seq: int
    has_volume_labels: bool = False
    deleted_tenants: dict[str, str] = field(default_factory=dict)
