"""Translates between the calls about buckets and the orders and faults of engines."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import TimeoutError as NoResultYet
from typing import Any

import msgspec

from shared.errors import FieldError, NovacronError, Unavailable, ValidationFailed
from shared.messages.buckets import BucketKey, FetchCopy, FetchPlan
from shared.parts.cluster.buckets import BucketPlace
from shared.runtime.timeouts import TIMEOUT_FACTOR
from vault.engine.order_types import BucketAccess, BucketOrder, FetchOrder
from vault.engines import Engines
from vault.faults import EngineFault, error_of_job
from vault.locations import SSH, checked_url

# A plan lists each version in the bucket.
CHECK_LIMIT_S = 280.0 * TIMEOUT_FACTOR
_POINTERS = {
    **dict.fromkeys(("not_empty", "too_small", "unfit_place"), "/to"),
    "other_writer": "/take_over",
    "too_early": "/at",
    "unprotected": "/allow_unprotected",
    "wrong_passphrase": "/passphrase",
}


def access_to(place: BucketPlace, key: BucketKey, mib_per_s: int = 0) -> BucketAccess:
    return {
        "url": place.url.rstrip("/"),
        "endpoint": place.endpoint,
        "region": place.region,
        "access_key_id": key.access_key_id,
        "secret_access_key": key.secret_access_key,
        "mib_per_s": mib_per_s,
    }


def fetch_order(asked: FetchCopy, only: Sequence[str] = ()) -> FetchOrder:
    """Raises ValidationFailed."""
    try:
        to = checked_url(asked.to)
    except ValidationFailed:
        to = SSH
    if to.startswith(SSH):
        message = f"{asked.to[:200]!r} is not a directory on the vault, such as /srv/backups/main"
        raise ValidationFailed((FieldError("/to", "bad_format", message),))
    return {
        "do": "fetch",
        "url": to,
        "passphrase": asked.passphrase.strip(),
        "bucket": access_to(asked.place, asked.key),
        "at_s": None if asked.at is None else asked.at.timestamp(),
        "only": only,
        "dry_run": asked.dry_run,
        "is_repeated": False,
    }


def plan_of(result: Mapping[str, Any]) -> FetchPlan:
    return msgspec.convert(result, FetchPlan, strict=False)


def ask(engines: Engines, order: BucketOrder) -> Mapping[str, Any]:
    """Return the result of an order that moves no data. Raises NovacronError."""
    engine = engines.start(order, lambda _: None)
    try:
        return engine.result.result(CHECK_LIMIT_S)
    except EngineFault as fault:
        raise error_of(fault) from fault
    except NoResultYet:
        engine.kill()
        raise Unavailable(f"{order['bucket']['url']} has not answered in time: retry") from None


def error_of(fault: EngineFault) -> NovacronError:
    if fault.code in ("backup_damaged", "disk_full", "internal", "unavailable"):
        return error_of_job(fault)
    pointer = _POINTERS.get(fault.code, "/url")
    return ValidationFailed((FieldError(pointer, fault.code, fault.detail),))
