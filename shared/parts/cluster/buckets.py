"""Defines a backup target's copy in an S3 bucket, as its vault reports it."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class BucketPlace(Struct, frozen=True, kw_only=True, gc=False):
    """``url`` is ``s3://BUCKET/PREFIX``. Without an ``endpoint``, the bucket is at AWS."""

    url: str
    endpoint: str = ""
    region: str = ""


class CheckResult(OpenEnum):
    PASSED = "passed"
    FAILED = "failed"
    UNKNOWN = "unknown"


class Protection(Struct, frozen=True, kw_only=True, gc=False):
    """One ``check`` against a stolen key: ``versioning``, ``version_deletion`` or ``lifecycle``."""

    check: str
    verdict: CheckResult
    detail: str = ""


class CopyFinding(Struct, frozen=True, kw_only=True, gc=False):
    at: datetime
    detail: str


class CopyState(Struct, frozen=True, kw_only=True, gc=False):
    """The copy was set up at ``since``. ``revision`` changes with the backups that are whole in it.

    ``stored_bytes`` include old versions, as of ``compared_at``. ``problems`` last until somebody
    acts, or the next upload succeeds; ``findings`` are recent damage in the bucket.
    """

    place: BucketPlace
    since: datetime
    mib_per_s: int = 0
    allow_unprotected: bool = False
    revision: str = ""
    manifest_at: datetime | None = None
    pending_bytes: int | None = None
    stored_bytes: int | None = None
    compared_at: datetime | None = None
    protection: tuple[Protection, ...] = ()
    problems: tuple[str, ...] = ()
    findings: tuple[CopyFinding, ...] = ()
