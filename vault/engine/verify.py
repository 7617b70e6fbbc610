"""Reads all data of a backup, and compares it with the checksums by which it is stored.

A fault has the code ``backup_damaged`` only if data is wrong, or missing in a target that is there.
Every other fault says why the backup could not be checked, and nothing about its data.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from vault.engine import archives, damage, targets
from vault.engine.damage import Moved, are_good, borrowed_parts, saved_chunks
from vault.engine.faults import Fault, explained, name_of
from vault.engine.repositories import Opened, Place, reading
from vault.engine.save import REPORT_PERIOD_S, Report

# So many chunks are asked for at once; an error among them has each of them asked for alone.
BATCH = 16
# What borg and the system say of a repository whose files are not there.
_MISSING = {"DoesNotExist", "InvalidRepository", "InvalidRepositoryConfig", "FileNotFoundError"}


def verify(place: Place, vm: str, backup: str, report: Report) -> Mapping[str, Any]:
    """Read a backup. Raises Fault that names each disk with damaged data."""
    targets.check(place)
    try:
        return {"bytes": _read_where_it_is(place, vm, backup, report)}
    except Exception as error:
        fault = explained(error, place.repository(vm))
        if name_of(error) in _MISSING and _is_in(place, error):
            what = f"{place.repository(vm)}, which had backup {backup},"
            fault = Fault("backup_damaged", f"{what} lacks files: {fault.detail}")
        if fault.code == "backup_damaged":
            targets.check(place)  # files are also missing where a file system has just gone
        raise fault from error


def _read_where_it_is(place: Place, vm: str, backup: str, report: Report) -> int:
    """Read a backup, and once more if others have moved its data meanwhile, as `borg compact` does.

    The repository must be reopened to find the moved data.
    """
    with reading(place, vm) as opened:
        try:
            return _read(opened, place, vm, backup, report)
        except Exception as error:
            if name_of(error) not in (Moved.__name__, FileNotFoundError.__name__):
                raise
    with reading(place, vm) as opened:
        return _read(opened, place, vm, backup, report)


def _is_in(place: Place, error: Exception) -> bool:
    """Return whether an error is about the target, and not about this machine's own files."""
    return not isinstance(error, OSError) or str(error.filename).startswith(place.url)


def _read(opened: Opened, place: Place, vm: str, backup: str, report: Report) -> int:
    """Return how many bytes a good backup has. Raises Fault."""
    report({"event": "ready"})
    if backup not in opened.manifest.archives:
        raise Fault("backup_damaged", f"backup {backup} is missing from {place.url}")
    archive = archives.find(opened, backup)
    items = archives.items(archive)
    files = {path: saved_chunks(item) for path, item in items.items()}
    sizes = {chunk.id: chunk.size for chunks in files.values() for chunk in chunks}
    damaged = _damaged(opened, sizes, report)
    known = damage.damaged_chunks(opened.repository)
    if damaged or known:
        damage.note(opened.repository, damaged=damaged, repaired=known & sizes.keys() - damaged)
    hit = {path: sum(each.id in damaged for each in chunks) for path, chunks in files.items()}
    named = [f"{path} ({number} parts)" for path, number in hit.items() if number]
    saved = archives.entry(archive)["backup"].get("disks", ())
    named += [f"{disk} (all of it)" for disk in saved if f"{disk}{archives.DISK_SUFFIX}" not in hit]
    if named:
        raise Fault(
            "backup_damaged",
            f"data of {', '.join(named)} is damaged in {place.url}; the next backup rewrites the "
            "data that the VM still has. Check the disks of the target",
        )
    if borrowed := [path for path, item in items.items() if borrowed_parts(item)]:
        raise Fault(
            "backup_damaged",
            f"{', '.join(borrowed)} has parts that were lost and now exist only in later backups: "
            f"run `borg check --repair {place.repository(vm)}` before those are deleted",
        )
    return sum(sizes.values())


def _damaged(opened: Opened, sizes: dict[bytes, int], report: Report) -> set[bytes]:
    """Return the ids of the chunks that cannot be read, or that are not what was stored."""
    ids, damaged = list(sizes), set()
    total, done, reported_s = sum(sizes.values()), 0, 0.0
    for start in range(0, len(ids), BATCH):
        batch = ids[start : start + BATCH]
        if not are_good(opened, batch):
            damaged |= {each for each in batch if not are_good(opened, [each])}
        done += sum(sizes[each] for each in batch)
        if time.monotonic() > reported_s + REPORT_PERIOD_S:
            reported_s = time.monotonic()
            report({"event": "progress", "done": done, "total": total})
    return damaged
