"""Decides whether this vault may write to a prefix, and whether its target continues the copy.

The target holds the last manifest that was written from it, and the next one while that is being
written. A target that does not know the bucket's manifest is older, or another copy has moved on.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

from vault.bucket.manifest import HEAD_BYTES_MAX, MANIFEST, NEXT, OWNER, Manifest, Owner, Seal
from vault.bucket.port import Bucket
from vault.engine.faults import Fault


class Standing(NamedTuple):
    """``last`` is the manifest to continue; it must be written again unless it ``is_stored``."""

    last: Manifest | None
    is_stored: bool
    findings: list[str]


def write_durably(path: Path, data: bytes) -> None:
    draft = path.with_name(f".{path.name}.draft")
    with draft.open("wb") as file:
        file.write(data)
        os.fsync(file.fileno())
    draft.replace(path)
    sync(path.parent)


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def check_claim(bucket: Bucket, seal: Seal, target: Path, me: Owner, take_over: str) -> None:
    """Raise Fault unless a vault may begin to copy a target to a prefix. Writes nothing."""
    data = bucket.read(OWNER, limit=HEAD_BYTES_MAX)
    owner, found = seal.read_owner(data), standing(bucket, seal, target)
    if owner is None and found.last is None:
        if data is not None:
            detail = f"{bucket.url} is the copy of a target with another passphrase"
            raise Fault("prefix_in_use", f"{detail}: choose another prefix")
        if (other := next(bucket.objects(), None)) is not None:
            detail = f"{bucket.url} has other files, such as {other.key}"
            raise Fault("prefix_in_use", f"{detail}: choose an empty prefix")
    if owner is not None and owner["writer"] != me["writer"] and take_over != owner["vault"]:
        raise _owned(bucket, owner)


def check_owner(bucket: Bucket, seal: Seal, me: Owner) -> list[str]:
    """Raise Fault if another vault has taken the prefix over; return findings."""
    owner = seal.read_owner(bucket.read(OWNER, limit=HEAD_BYTES_MAX))
    if owner is None:
        bucket.write(OWNER, seal.owner(me))
        return [f"{OWNER} was deleted or replaced in the bucket, and was written again"]
    if owner["writer"] != me["writer"]:
        raise _owned(bucket, owner)
    return []


def standing(bucket: Bucket, seal: Seal, target: Path) -> Standing:
    """Raises Fault for a target that is older than the bucket's manifest."""
    head = seal.read_head(bucket.read(MANIFEST, limit=HEAD_BYTES_MAX))
    local = [seal.read_manifest(_content(target / name)) for name in (NEXT, MANIFEST)]
    known = [manifest for manifest in local if manifest is not None]
    if same := [manifest for manifest in known if head and manifest.head["id"] == head["id"]]:
        return Standing(same[0], True, [])
    last = next((m for m in reversed(known) if m.head["url"] == bucket.url), None)
    if head is not None and (last is None or head["sequence"] >= last.head["sequence"]):
        raise Fault(
            "target_older",
            f"{target} is older than the copy in {bucket.url}, or another target has continued "
            "that copy. Recover the copy (novacron backup target adopt), or choose another prefix",
        )
    if last is None:
        return Standing(None, False, [])
    is_first = local[1] is None or local[1].head["url"] != bucket.url
    finding = f"{MANIFEST} was deleted or replaced in the bucket, and was written again"
    return Standing(last, False, [] if is_first else [finding])


def settle_intent(bucket: Bucket, seal: Seal, target: Path) -> None:
    """Record that the last round's manifest has arrived, if it has. Raises as ``standing``."""
    found, intended = standing(bucket, seal, target), seal.read_head(_content(target / NEXT))
    if found.is_stored and found.last is not None and found.last.head == intended:
        (target / NEXT).replace(target / MANIFEST)
        sync(target)


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def _owned(bucket: Bucket, owner: Owner) -> Fault:
    return Fault(
        "other_writer",
        f"vault {owner['vault']} writes to {bucket.url}. If that vault is gone for good, replace "
        f"it with --take-over {owner['vault']}",
    )
