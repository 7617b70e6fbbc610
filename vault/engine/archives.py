"""Reads, lists and deletes the backups of one VM: borg archives that are named by the backups' ids.

An archive has one file for each disk, ``<disk>.raw``, and the VM's record, ``vm.json``. Its comment
has the backup's entry for the index of the control plane.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from borg.archive import Archive

from vault.engine import free_space
from vault.engine.damage import saved_chunks
from vault.engine.faults import Fault, explained
from vault.engine.repositories import Opened, Place, commit_deletion, reading, writing

RECORD = "vm.json"
DISK_SUFFIX = ".raw"
# Holds what a copy from an import source had when it broke off. It is no backup: no id has a dot,
# and `borg list` hides it.
UNFINISHED = "copy.checkpoint"
DAY_S = 86400.0


def find(opened: Opened, backup: str) -> Any:
    """Return the archive of a backup. Raises Fault if it is not there."""
    if backup not in opened.manifest.archives:
        raise Fault("not_found", f"the target has no backup {backup}")
    return Archive(opened.repository, opened.key, opened.manifest, backup, cache=opened.cache)


def items(archive: Any) -> dict[str, Any]:
    return {item.path: item for item in archive.iter_items()}


def disk_items(archive: Any) -> dict[str, Any]:
    """Return the files of an archive's disks, by the disks' names."""
    found = items(archive)
    return {
        path.removesuffix(DISK_SUFFIX): item
        for path, item in found.items()
        if path.endswith(DISK_SUFFIX)
    }


def content(archive: Any, path: str) -> bytes:
    """Return the content of a small file in an archive."""
    item = items(archive).get(path)
    if item is None:
        raise Fault("not_found", f"{archive.name} has no file {path}")
    return b"".join(archive.pipeline.fetch_many([chunk.id for chunk in saved_chunks(item)]))


def entry(archive: Any) -> dict[str, Any]:
    """Return what an archive says of itself, with the VM's name and tenant."""
    try:
        found: dict[str, Any] = json.loads(archive.comment)
    except ValueError:
        found = {}
    if "backup" not in found:  # made by `borg create`, or by somebody's script
        at = archive.ts.isoformat()
        found = {"backup": {"id": archive.name, "at": at, "mode": "full"}}
    return found


def entries(place: Place, vm: str) -> list[dict[str, Any]]:
    """Return the entries of all backups of a VM, oldest first."""
    with reading(place, vm) as opened:
        names = [info.name for info in opened.manifest.archives.list(sort_by=["ts"])]
        return [entry(find(opened, name)) for name in names if name != UNFINISHED]


def read_record(place: Place, vm: str, backup: str) -> str:
    with reading(place, vm) as opened:
        return content(find(opened, backup), RECORD).decode()


@contextlib.contextmanager
def _explain_lack_of_space(place: Place) -> Iterator[None]:
    """Report how much space a deletion lacks, since "delete something" would be no help."""
    try:
        yield
    except Exception as error:
        fault = explained(error, place.url)
        if fault.code != "disk_full":
            raise
        missing = "about 600 MB" if place.is_remote else free_space.lacking(place.url)
        detail = (
            f"{place.url} is too full to delete backups: free {missing} more on its file system"
        )
        raise Fault("disk_full", f"{detail}, or add space") from error


def delete(
    place: Place, name: str, archives: Iterable[str], min_age_days: float, relies_on: Iterable[str]
) -> Mapping[str, Any]:
    """Delete archives that are old enough; return the names of those that are gone.

    An unfinished copy goes with the last backup. Nothing is deleted unless all archives in
    ``relies_on`` exist.
    """
    deleted: list[str] = []
    retained: dict[str, str] = {}
    if not place.is_remote:
        free_space.release_reserve(place.url)
    with _explain_lack_of_space(place), writing(place, name) as opened:
        if absent := [backup for backup in relies_on if backup not in opened.manifest.archives]:
            return {"deleted": [], "kept": {}, "absent": absent}
        for each in archives:
            info = opened.manifest.archives.get(each)
            if info is None:
                deleted.append(each)
                continue
            age_days = (time.time() - info.ts.timestamp()) / DAY_S
            if age_days < min_age_days:
                retained[each] = (
                    f"it is {age_days:.1f} days old, and this vault deletes nothing younger than "
                    f"{min_age_days:g} days (min_age_days in its configuration)"
                )
                continue
            archive = find(opened, each)
            archive.delete(archive.stats)
            deleted.append(each)
        is_left_alone = list(opened.manifest.archives) == [UNFINISHED]
        if is_left_alone:
            archive = find(opened, UNFINISHED)
            archive.delete(archive.stats)
        if deleted or is_left_alone:
            commit_deletion(place, name, opened, deleted)
    return {"deleted": deleted, "kept": retained}
