"""Defines the calls to a vault about the copies of its targets in S3 buckets."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.parts.cluster.buckets import BucketPlace, Protection
from shared.text.bucket_keys import BucketKey as BucketKey


class SetCopy(Struct, frozen=True, kw_only=True, tag="set_copy"):
    """Begin or change a target's copy. Answered with ``CopyChecked``.

    ``vault`` is the vault's own name, and ``take_over`` that of the vault that it replaces.
    """

    target: str
    vault: str
    place: BucketPlace
    key: BucketKey
    mib_per_s: int = 0
    take_over: str = ""
    allow_unprotected: bool = False
    forget_vanished: bool = False
    dry_run: bool = False


class StopCopy(Struct, frozen=True, kw_only=True, tag="stop_copy"):
    """End the copying and forget the key; nothing is deleted. Answered with ``Accepted``."""

    target: str


class ReadCopy(Struct, frozen=True, kw_only=True, tag="read_copy"):
    """Answered with ``CopiedBackups``."""

    target: str


class FetchCopy(Struct, frozen=True, kw_only=True, tag="fetch_copy"):
    """Begin to recover a copy into the directory ``to``, or poll that: answered with
    ``VaultJobState``. ``work`` names the job, and ``EndJob`` ends it. With ``dry_run``, it
    is answered with ``FetchPlan``.
    """

    work: str
    place: BucketPlace
    key: BucketKey
    passphrase: str
    to: str
    at: datetime | None = None
    dry_run: bool = False

    def __repr__(self) -> str:
        return f"FetchCopy(work={self.work!r}, …)"


class PollFetch(Struct, frozen=True, kw_only=True, tag="poll_fetch"):
    """Poll a ``FetchCopy`` without its secrets, which only the vault's memory has. Answered with
    ``VaultJobState``; refused with ``not_found`` if a restart has lost the job.
    """

    work: str


class AdoptFetched(Struct, frozen=True, kw_only=True, tag="adopt_fetched"):
    """As ``AdoptTarget``, with the directory and passphrase of a ``FetchCopy`` that is done. It can
    be repeated until ``EndJob``.
    """

    work: str
    target: str


class CopyChecked(Struct, frozen=True, kw_only=True, tag="copy_checked"):
    protection: tuple[Protection, ...]
    pending_bytes: int = 0


class CopiedBackups(Struct, frozen=True, kw_only=True, tag="copied_backups"):
    """The ids of the backups that are whole in the bucket, by VM, as of ``CopyState.revision``."""

    revision: str
    backups: dict[str, tuple[str, ...]]


class RecoveryPoint(Struct, frozen=True, kw_only=True):
    """``at`` is the bucket's time of a manifest, and ``vault`` its writer."""

    at: datetime
    vault: str
    size_bytes: int
    backups: int


class FetchPlan(Struct, frozen=True, kw_only=True, tag="fetch_plan"):
    """``points`` are the newest ones; ``chosen`` would be downloaded."""

    points: tuple[RecoveryPoint, ...]
    chosen: RecoveryPoint
    free_bytes: int


BucketRequest = SetCopy | StopCopy | ReadCopy | FetchCopy | PollFetch | AdoptFetched
BucketAnswer = CopyChecked | CopiedBackups | FetchPlan
