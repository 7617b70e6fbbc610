"""Recovers a target from its copy: chooses a manifest, downloads its files, and verifies them.

It never writes to the bucket. The directory becomes a target only with its last step, and a
download that was interrupted continues.
"""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from pathlib import Path

from vault.bucket.fault import Fault
from vault.bucket.manifest import (
    MANIFEST,
    OWN,
    File,
    Head,
    Manifest,
    Repository,
    Seal,
    objects_of,
    sha256_of,
)
from vault.bucket.ownership import Point, authentic, manifest_versions, ranked, sync, write_durably
from vault.bucket.port import Bucket, Progress, Stored

PARTIAL = ".novacron-download"
# Has a vanished repository whose VM has got a new one since.
SUPERSEDED = ".superseded"
# In PARTIAL: the names that the last step moves out of it. All others belong to the user.
PLACED = ".placed"
# borg needs space for its first commit.
SPARE_BYTES = 1024**3
_IGNORED = {"lost+found", ".novacron-reserve"}


def points(bucket: Bucket, seal: Seal, at_s: float | None = None) -> Iterator[Point]:
    """Yield the recovery points up to a time, the newest first. Raises Fault if there is none."""
    versions = list(manifest_versions(bucket))
    if not versions:
        raise Fault("no_copy", f"{bucket.url} has no {MANIFEST}: check the bucket and the prefix")
    # People see a point's time in whole seconds, and must be able to choose it by that.
    early = [it for it in versions if at_s is None or it.at_s <= at_s or int(it.at_s) == at_s]
    if not early:
        oldest = datetime.fromtimestamp(min(stored.at_s for stored in versions), UTC)
        raise Fault("too_early", f"the oldest recovery point is from {oldest:%Y-%m-%dT%H:%M:%SZ}")
    has_any = False
    for point in authentic(bucket, seal, early):
        has_any = True
        yield point
    if not has_any and any(stored.is_archived for stored in early):
        raise _archived([MANIFEST])
    if not has_any:
        raise Fault("wrong_passphrase", f"the passphrase fits no manifest in {bucket.url}")


def choose(bucket: Bucket, seal: Seal, at_s: float | None) -> tuple[Stored, Manifest, bytes]:
    """Return the newest whole manifest up to a time. Raises Fault."""
    found = points(bucket, seal, at_s)
    while batch := ranked(found):
        for point in batch:
            data = bucket.read(MANIFEST, point.stored.version)
            if data is not None and (manifest := seal.read_manifest(data)) is not None:
                return point.stored, manifest, data
    raise Fault("backup_damaged", f"each manifest in {bucket.url} is damaged")


def selected(manifest: Manifest, only: Collection[str]) -> dict[str, Repository]:
    """Return the repositories to recover; the target's own is always one. Raises Fault."""
    names = {repository["name"] for repository in manifest.repositories.values()}
    if unknown := sorted(set(only) - names):
        raise Fault("not_found", f"the copy has no repository {', '.join(unknown)}")
    if OWN not in names:
        raise Fault("backup_damaged", "the manifest lacks the target's own repository")
    wanted = {*only, OWN} if only else names
    return {key: it for key, it in manifest.repositories.items() if it["name"] in wanted}


def check_place(to: Path, size: int) -> int:
    """Return the free bytes at a place. Raises Fault unless a target can be recovered there."""
    existing = to if to.exists() else to.parent
    if not existing.is_dir():
        raise Fault("unfit_place", f"{existing} is no directory: is its file system mounted?")
    names = {path.name for path in to.iterdir()} - _IGNORED if to.exists() else set()
    if others := sorted(names - {PARTIAL, *_placed(to)}):
        raise Fault("not_empty", f"{to} is not empty: it has {', '.join(others[:3])}")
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
    for name in [name for name in _placed(to) if (to / name).exists()]:
        shutil.rmtree(partial / name, ignore_errors=True)
        (to / name).rename(partial / name)
    for path in [path for path in partial.rglob("*") if path.is_file()]:
        if str(path.relative_to(partial)) not in files:
            path.unlink()


def _placed(to: Path) -> list[str]:
    """A directory with the target's own repository is a target, and may have newer backups."""
    path = to / PARTIAL / PLACED
    return path.read_text().split() if path.exists() and not (to / OWN).exists() else []


def _put_in_place(to: Path, repositories: dict[str, Repository], manifest: bytes | None) -> None:
    """The target's own repository comes last: it makes the directory a target."""
    partial = to / PARTIAL
    folders: dict[str, str] = {}
    for repository in sorted(repositories.values(), key=lambda it: it["vanished"]):
        name, folder = repository["name"], repository["folder"]
        folders[f"{SUPERSEDED}/{folder}" if name in folders else name] = folder
    own = folders.pop(OWN)
    if manifest is not None:
        write_durably(partial / MANIFEST, manifest)
        folders[MANIFEST] = MANIFEST
    write_durably(partial / PLACED, "\n".join({it.partition("/")[0] for it in folders}).encode())
    for place, folder in folders.items():
        (to / place).parent.mkdir(exist_ok=True)
        (partial / folder).rename(to / place)
    sync(to)
    (partial / own).rename(to / OWN)
    sync(to)
    shutil.rmtree(partial)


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
