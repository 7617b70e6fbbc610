"""Checks that a stolen key cannot destroy a bucket's copy at once. It writes nothing."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from xml.etree import ElementTree as ET

from vault.bucket.client import Refused
from vault.bucket.fault import Fault
from vault.bucket.s3 import ARCHIVES, S3Bucket

PASSED, FAILED, UNKNOWN = "passed", "failed", "unknown"


def check(bucket: S3Bucket, min_age_days: int, *, is_in_use: bool = False) -> list[dict[str, str]]:
    """Return each ``check`` with its ``verdict`` and ``detail``.

    Raises Fault for bad input, or without an answer, unless a round has just used the bucket.
    """
    if not is_in_use:
        next(bucket.objects(), None)  # A key that may do nothing at all must not pass.
    checks: dict[str, Callable[[], tuple[str, str]]] = {
        "versioning": lambda: _versioning(bucket),
        "version_deletion": lambda: _version_deletion(bucket),
        "lifecycle": lambda: _lifecycle(bucket, min_age_days),
    }
    results = []
    for name, judge in checks.items():
        try:
            verdict, detail = judge()
        except Refused as refused:
            answer = refused.reason or refused.status
            verdict, detail = UNKNOWN, f"the server answers {answer}: check this at the provider"
        except Fault as fault:
            if not is_in_use:
                raise
            verdict, detail = UNKNOWN, fault.detail
        results.append({"check": name, "verdict": verdict, "detail": detail})
    return results


def _versioning(bucket: S3Bucket) -> tuple[str, str]:
    if bucket.client.document("Versioning", {"versioning": ""}).findtext("Status") == "Enabled":
        return PASSED, "versioning is on"
    return FAILED, "versioning is off, so what is overwritten or deleted is lost: turn it on"


def _version_deletion(bucket: S3Bucket) -> tuple[str, str]:
    """Delete a version that does not exist: no Object Lock can refuse that, only the policy."""
    try:
        bucket.client.send("DELETE", f"probe-{secrets.token_hex(16)}", {"versionId": "null"})
    except Refused as refused:
        if refused.reason == "AccessDenied":
            return PASSED, "this key cannot delete versions"
        raise
    return FAILED, "this key can delete versions: deny it s3:DeleteObjectVersion"


def _lifecycle(bucket: S3Bucket, min_age_days: int) -> tuple[str, str]:
    try:
        rules = bucket.client.document("Lifecycle", {"lifecycle": ""}).findall("Rule")
    except Refused as refused:
        if refused.reason != "NoSuchLifecycleConfiguration":
            raise
        rules = []
    ours, errors, ends = bucket.place.prefix, [], []
    for rule in rules:
        prefix, name = rule.findtext(".//Prefix", ""), f"rule {rule.findtext('ID', '')[:64]!r}"
        applies = ours.startswith(prefix) or prefix.startswith(ours)
        # The copy's objects have no tags.
        if rule.findtext("Status") != "Enabled" or not applies or _has(rule, ".//Tag"):
            continue
        if _has(rule, "Expiration/Days", "Expiration/Date"):
            errors.append(f"{name} expires current objects, which backups need: remove that")
        if any(it.text in ARCHIVES for it in rule.iterfind("Transition/StorageClass")):
            errors.append(f"{name} archives current objects, which recoveries read: remove that")
        if not _has(rule, "NoncurrentVersionExpiration"):
            continue
        text = rule.findtext("NoncurrentVersionExpiration/NoncurrentDays", "")
        if (days := int(text) if text.isdecimal() else 0) < min_age_days:
            errors.append(f"{name} ends old versions after {days} days: set {min_age_days} or more")
        some = ".//ObjectSizeGreaterThan", ".//ObjectSizeLessThan", ".//NewerNoncurrentVersions"
        if ours.startswith(prefix) and not _has(rule, *some):
            ends.append(days)
    if not ends:
        errors.append(
            "no lifecycle rule ends all old versions, so the bucket grows for ever: add one with "
            f"NoncurrentDays of {max(min_age_days, 1)} or more"
        )
    if errors:
        return FAILED, "; ".join(errors[:5])
    return PASSED, f"old versions end after {min(ends)} days"


def _has(rule: ET.Element, *paths: str) -> bool:
    return any(rule.find(path) is not None for path in paths)
