"""Frees what unfinished backups of a VM have left in its repository."""

from __future__ import annotations

import time
from pathlib import Path

from borg.helpers import Manifest
from borg.repository import LoggedIO, Repository

from vault.engine import targets, unfinished
from vault.engine.faults import Fault, name_of
from vault.engine.repositories import Opened, Place, compact, drop_unfinished, writing
from vault.engine.settings import settings

# A repository without a final commit may be a copy in progress that still lacks its last files.
IDLE_MIN_S = 86400.0


def free(place: Place, vm: str) -> None:
    """Free all data of a repository that no complete backup has. Raises Fault.

    It is safe to kill at any moment. A repository without any backup goes, too.
    """
    targets.check(place)
    left = unfinished.Unfinished(place.url, vm)
    if unfinished.is_marked(settings.home, left):
        _free_unfinished(place, vm, left)
    if unfinished.is_marked(settings.home, left, unfinished.UNCOMPACTED):
        compact(place, vm)
    if unfinished.is_marked(settings.home, left, unfinished.UNCOMPACTED):
        raise Fault("unavailable", f"{place.repository(vm)} is being read")


def _free_unfinished(place: Place, vm: str, left: unfinished.Unfinished) -> None:
    try:
        with writing(place, vm) as opened:
            if not unfinished.is_marked(settings.home, left):
                return  # the target is being adopted
            _drop_uncommitted(place, opened)
            # Backups that the list lacks may have been lost from it: their data stays.
            is_empty = not opened.manifest.archives and len(opened.repository) <= 1
    except Repository.DoesNotExist:
        is_empty = False
    except Exception as error:
        if name_of(error) != "NoManifestError" or not drop_unfinished(place.repository(vm)):
            raise
        is_empty = False
    if is_empty:
        compact(place, vm)
    unfinished.clear(settings.home, left)


def find(place: Place) -> None:
    """Mark the repositories in a directory that have data after their last commit.

    Those that have got files lately are left for the next search.
    """
    targets.require(place)
    before = time.time() - IDLE_MIN_S
    for vm in targets.vms(place):
        directories = _numbered(Path(place.repository(vm)) / "data")
        if not directories or directories[-1].stat().st_mtime > before:
            continue
        files = _numbered(directories[-1])
        if files and not _ends_with_commit(files[-1]):
            unfinished.mark(settings.home, unfinished.Unfinished(place.url, vm))


def _ends_with_commit(path: Path) -> bool:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - len(LoggedIO.COMMIT)))
        return bool(file.read() == LoggedIO.COMMIT)


def _numbered(directory: Path) -> list[Path]:
    """Return what borg has numbered, in order."""
    return sorted((each for each in directory.iterdir() if each.name.isdigit()), key=_number)


def _number(path: Path) -> int:
    return int(path.name)


def _drop_uncommitted(place: Place, opened: Opened) -> None:
    """Delete the files after the last commit. No reader uses them."""
    repository = opened.repository
    if place.is_remote:
        # borg does so there as a transaction begins.
        repository.put(Manifest.MANIFEST_ID, repository.get(Manifest.MANIFEST_ID))
        repository.commit(compact=False)
        return
    last = repository.io.get_segments_transaction_id()
    if last is not None:
        repository.io.cleanup(last)
