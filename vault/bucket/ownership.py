"""Decides whether this vault may write to a prefix, and whether its target continues the copy.

The target holds the last manifest that was written from it, and the next one while that is being
written. A target that does not know the bucket's manifest is older, or another copy has moved on.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from shared.runtime.durable_files import flush
from vault.bucket.fault import Fault
from vault.bucket.manifest import (
    HEAD_BYTES_MAX,
    MANIFEST,
    NEXT,
    OWNER,
    Head,
    Manifest,
    Owner,
    Seal,
)
from vault.bucket.port import Bucket, Stored


class Point(NamedTuple):
    """A recovery point: one version of the manifest."""

    stored: Stored
    head: Head


class Standing(NamedTuple):
    """``last`` is the target's manifest to continue, and ``newest`` the bucket's.

    ``is_intent``: ``last`` is the next manifest, whose arrival no round has seen.
    """

    last: Manifest | None
    newest: Point | None
    is_intent: bool


def write_durably(path: Path, data: bytes) -> None:
    draft = path.with_name(f".{path.name}.draft")
    with draft.open("wb") as file:
        file.write(data)
        flush(file)
    draft.replace(path)
    sync(path.parent)


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def manifest_versions(bucket: Bucket) -> Iterator[Stored]:
    return (stored for stored in bucket.versions(MANIFEST) if stored.key == MANIFEST)


def authentic(bucket: Bucket, seal: Seal, versions: Iterable[Stored]) -> Iterator[Point]:
    for stored in (stored for stored in versions if not stored.is_archived):
        if head := seal.read_head(bucket.read(MANIFEST, stored.version, HEAD_BYTES_MAX)):
            yield Point(stored, head)


def ranked(points: Iterator[Point]) -> list[Point]:
    """Take points, the last stored first, until the newest is among them; return that first.

    A stolen key can put any number of old manifests on top. What was stored before a manifest's
    predecessor cannot be newer than it.
    """
    taken, best = [], None
    for point in points:
        taken.append(point)
        best = point if best is None else min(point, best, key=_age)
        if point.stored.at_s < best.head["after_s"]:
            break
    return sorted(taken, key=_age)


def standing(bucket: Bucket, seal: Seal, target: Path) -> Standing:
    """Raises Fault for a target that does not continue the bucket's newest manifest."""
    newest = next(iter(ranked(authentic(bucket, seal, manifest_versions(bucket)))), None)
    theirs = "" if newest is None else newest.head["id"]
    intent, written = (seal.read_manifest(_content(target / name)) for name in (NEXT, MANIFEST))
    ours = [
        manifest
        for manifest in (intent, written)
        if manifest and (manifest.head["url"] == bucket.address or manifest.head["id"] == theirs)
    ]
    if newest is not None and not any(manifest.head["id"] == theirs for manifest in ours):
        head = ours[-1].head if ours else None
        is_same_copy = head is not None and head["copy"] == newest.head["copy"]
        if head is None or not is_same_copy or head["sequence"] <= newest.head["sequence"]:
            raise Fault(
                "target_older",
                f"{target} is older than the copy in {bucket.url}, or another target has "
                "continued that copy. Recover the copy (novacron backup target adopt), or choose "
                "another prefix",
            )
    last = ours[0] if ours else None
    return Standing(last, newest, last is not None and last is intent)


def check_claim(bucket: Bucket, seal: Seal, target: Path, me: Owner, take_over: str) -> None:
    """Raise Fault unless a vault may begin to copy a target to a prefix. Writes nothing."""
    newest = standing(bucket, seal, target).newest
    if check_owner(bucket, seal, me, newest, take_over) or newest is not None:
        return
    if bucket.read(OWNER, limit=HEAD_BYTES_MAX) is not None:
        detail = f"{bucket.url} is the copy of a target with another passphrase"
        raise Fault("prefix_in_use", f"{detail}: choose another prefix")
    if (other := next(bucket.objects(), None)) is not None:
        detail = f"{bucket.url} has other files, such as {other.key}"
        raise Fault("prefix_in_use", f"{detail}: choose an empty prefix")


def check_owner(
    bucket: Bucket, seal: Seal, me: Owner, newest: Point | None, take_over: str = ""
) -> bool:
    """Raise Fault if another vault writes to the prefix; return whether that has a marker.

    Without one, the newest manifest tells the owner.
    """
    owner = seal.read_owner(bucket.read(OWNER, limit=HEAD_BYTES_MAX))
    if owner is not None:
        vault, is_mine = owner["vault"], owner["writer"] == me["writer"]
    else:
        vault = me["vault"] if newest is None else newest.head["writer"]
        is_mine = vault == me["vault"]
    if not is_mine and take_over != vault:
        raise Fault(
            "other_writer",
            f"vault {vault} writes to {bucket.url}. If that vault is gone for good, replace it "
            f"with --take-over {vault}",
        )
    return owner is not None


def _age(point: Point) -> tuple[int, float]:
    return -point.head["sequence"], point.stored.at_s


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
