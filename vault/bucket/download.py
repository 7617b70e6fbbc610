"""Recovers a target from its copy: chooses a manifest, downloads its files, and verifies them.

It never writes to the bucket. The directory becomes a target only with its last step, and a
download that was interrupted continues.
"""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from vault.bucket.manifest import (
    HEAD_BYTES_MAX,
    MANIFEST,
    File,
    Head,
    Manifest,
    Repository,
    Seal,
    objects_of,
    sha256_of,
)
from vault.bucket.ownership import sync, write_durably
from vault.bucket.port import Bucket, Progress, Stored
from vault.engine.faults import Fault

PARTIAL = ".novacron-download"
# Has a vanished repository whose VM has got a new one since.
SUPERSEDED = ".superseded"
# So many manifests are compared, since a stolen key can put an old one on top.
COMPARED = 50
# borg needs space for its first commit.
SPARE_BYTES = 1024**3
_IGNORED = {"lost+found", ".novacron-reserve"}


class Point(NamedTuple):
    """A recovery point: one version of the manifest."""

    stored: Stored
    head: Head


def points(bucket: Bucket, seal: Seal, at_s: float | None = None) -> Iterator[Point]:
    """Yield the recovery points up to a time, the newest first. Raises Fault if there is none."""
    versions = [stored for stored in bucket.versions(MANIFEST) if stored.key == MANIFEST]
    if not versions:
        raise Fault("no_copy", f"{bucket.url} has no {MANIFEST}: check the bucket and the prefix")
    early = [stored for stored in versions if at_s is None or stored.at_s <= at_s]
    if not early:
        oldest = datetime.fromtimestamp(min(stored.at_s for stored in versions), UTC)
        raise Fault("too_early", f"the oldest recovery point is from {oldest:%Y-%m-%dT%H:%M:%SZ}")
    has_any = False
    for stored in (stored for stored in early if not stored.is_archived):
        if head := seal.read_head(bucket.read(MANIFEST, stored.version, HEAD_BYTES_MAX)):
            has_any = True
            yield Point(stored, head)
    if not has_any and any(stored.is_archived for stored in early):
        raise _archived([MANIFEST])
    if not has_any:
        raise Fault("wrong_passphrase", f"the passphrase fits no manifest in {bucket.url}")


def choose(bucket: Bucket, seal: Seal, at_s: float | None) -> tuple[Stored, Manifest, bytes]:
    """Return the newest whole manifest up to a time. Raises Fault."""
    found = points(bucket, seal, at_s)
    while batch := list(islice(found, COMPARED)):
        for point in sorted(batch, key=lambda p: (-p.head["sequence"], p.stored.at_s)):
            data = bucket.read(MANIFEST, point.stored.version)
            if data is not None and (manifest := seal.read_manifest(data)) is not None:
                return point.stored, manifest, data
    raise Fault("backup_damaged", f"each manifest in {bucket.url} is damaged")


def selected(manifest: Manifest, only: Collection[str]) -> dict[str, Repository]:
    """Return the repositories to recover; the target's own is always one. Raises Fault."""
    names = {repository["name"] for repository in manifest.repositories.values()}
    if unknown := sorted(set(only) - names):
        raise Fault("not_found", f"the copy has no repository {', '.join(unknown)}")
    wanted = {*only, "novacron"} if only else names
    return {key: it for key, it in manifest.repositories.items() if it["name"] in wanted}


def check_place(to: Path, size: int) -> int:
    """Return the free bytes at a place. Raises Fault unless a target can be recovered there."""
    existing = to if to.exists() else to.parent
    if not existing.is_dir():
        raise Fault("unfit_place", f"{existing} is no directory: is its file system mounted?")
    names = {path.name for path in to.iterdir()} - _IGNORED if to.exists() else set()
    if names and PARTIAL not in names:
        raise Fault("not_empty", f"{to} is not empty: it has {', '.join(sorted(names)[:3])}")
    free = shutil.disk_usage(existing).free
    arrived = sum(path.stat().st_size for path in to.rglob("*") if path.is_file()) if names else 0
    if free + arrived < size + min(size, SPARE_BYTES):
        detail = (
            f"{to} has {free / 1024**3:.1f} GiB free, and the copy has {size / 1024**3:.1f} GiB"
        )
        raise Fault("too_small", f"{detail}: choose a larger file system")
    return free


def check_versions(bucket: Bucket, files: dict[str, File]) -> dict[str, list[Stored]]:
    """Return the versions that may be each file, the recorded one first. Raises Fault."""
    found: dict[str, list[Stored]] = {key: [] for key in files}
    for stored in bucket.versions():
        if stored.key in files and stored.size == files[stored.key]["size"]:
            found[stored.key].append(stored)
    if gone := [key for key, versions in found.items() if not versions]:
        raise _missing(gone)
    if cold := [key for key, versions in found.items() if all(v.is_archived for v in versions)]:
        raise _archived(cold)
    for key, versions in found.items():
        versions.sort(key=lambda stored: stored.etag != files[key]["etag"])
    return found


def recover(
    bucket: Bucket,
    seal: Seal,
    to: Path,
    at_s: float | None,
    only: Collection[str],
    progress: Progress,
) -> Head:
    """Download and verify a recovery point. Raises Fault, OSError."""
    stored, manifest, data = choose(bucket, seal, at_s)
    repositories = selected(manifest, only)
    files = objects_of(repositories)
    total = sum(file["size"] for file in files.values())
    check_place(to, total)
    versions = check_versions(bucket, files)
    partial = to / PARTIAL
    _resume(to, files)
    due = [key for key, file in files.items() if not _is_whole(partial / key, file)]
    arrived = total - sum(files[key]["size"] for key in due)
    progress(arrived, total)
    if plain := [key for key in due if not any(v.is_archived for v in versions[key])]:
        bucket.download(
            partial, plain, stored.at_s + 1, lambda done, _: progress(arrived + done, total)
        )
    for key in due:
        # An intruder may have replaced the object before the manifest was written.
        others = (version for version in versions[key] if not version.is_archived)
        while not _is_whole(partial / key, files[key]):
            if (version := next(others, None)) is None:
                raise _missing([key])
            (partial / key).parent.mkdir(parents=True, exist_ok=True)
            bucket.save(version, partial / key)
    for repository in repositories.values():
        if repository["nonce"]:
            (partial / repository["folder"] / "nonce").write_text(repository["nonce"])
    for path in partial.rglob("*"):
        sync(path)
    _put_in_place(to, repositories, None if only else data)
    return manifest.head


def _resume(to: Path, files: dict[str, File]) -> None:
    """Keep of an interrupted download only what this manifest needs; it may have had another."""
    partial = to / PARTIAL
    to.mkdir(mode=0o700, exist_ok=True)
    partial.mkdir(exist_ok=True)
    (to / MANIFEST).unlink(missing_ok=True)
    shutil.rmtree(to / SUPERSEDED, ignore_errors=True)
    for placed in [path for path in to.iterdir() if (path / "config").is_file()]:
        if (partial / placed.name).exists():
            shutil.rmtree(placed)
        else:
            placed.rename(partial / placed.name)
    for path in [path for path in partial.rglob("*") if path.is_file()]:
        if str(path.relative_to(partial)) not in files:
            path.unlink()


def _put_in_place(to: Path, repositories: dict[str, Repository], manifest: bytes | None) -> None:
    """The target's own repository comes last: it makes the directory a target."""
    if manifest is not None:
        write_durably(to / MANIFEST, manifest)
    order = sorted(repositories.values(), key=lambda it: (it["name"] == "novacron", it["vanished"]))
    last = None
    for repository in order:
        place = to / repository["name"]
        if place.exists() or (last is not None and repository["name"] == "novacron"):
            place = to / SUPERSEDED / repository["folder"]
            place.parent.mkdir(exist_ok=True)
        elif repository["name"] == "novacron":
            last = repository
            continue
        (to / PARTIAL / repository["folder"]).rename(place)
    if last is None:
        raise Fault("backup_damaged", "the manifest lacks the target's own repository")
    sync(to)
    (to / PARTIAL / last["folder"]).rename(to / "novacron")
    shutil.rmtree(to / PARTIAL)
    sync(to)


def _is_whole(path: Path, file: File) -> bool:
    is_there = path.is_file() and path.stat().st_size == file["size"]
    return is_there and sha256_of(path) == file["sha256"]


def _missing(keys: list[str]) -> Fault:
    return Fault(
        "backup_damaged",
        f"the bucket has no intact version of {len(keys)} files, such as {keys[0]}: choose another "
        "recovery point with --at, or recover other VMs with novacron-vault fetch --only",
    )


def _archived(keys: list[str]) -> Fault:
    return Fault(
        "archived",
        f"{len(keys)} objects are in an archive storage class, such as {keys[0]}: restore them at "
        "the provider first",
    )
