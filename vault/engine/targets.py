"""Makes and reads targets: the places that hold a repository for each VM.

A repository of the target itself, ``novacron``, shows that the place is a target and is mounted,
whether a passphrase is right, and holds files that belong to no VM. Where no directory can be
listed, over ssh, it also names the VMs.
"""

from __future__ import annotations

import contextlib
import stat
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from borg.archive import Archive
from borg.item import Item
from borg.repository import Repository

from vault.engine import archives, unfinished
from vault.engine.faults import Fault
from vault.engine.file_retention import surplus
from vault.engine.free_space import RESERVE
from vault.engine.order_types import FileRule
from vault.engine.repositories import (
    DELETED_PREFIX,
    TARGET,
    Opened,
    Place,
    check_complete,
    commit_deletion,
    committing,
    compact,
    forget_history,
    no_target,
    reading,
    writing,
)
from vault.engine.settings import settings

# Empty file systems have it.
IGNORED = {"lost+found", RESERVE}
_VM, _FILE = "vm", "file"


def make(place: Place) -> None:
    """Make an empty place a target; one that this vault has made with its passphrase stays."""
    if not place.is_remote:
        path = Path(place.url)
        path.mkdir(mode=0o700, exist_ok=True)
        others = {each.name for each in path.iterdir()} - IGNORED
        if others and TARGET not in others:
            named = ", ".join(sorted(others)[:3])
            raise Fault("not_empty", f"{path} is not empty: it has {named}")
    with writing(place, TARGET, creates=True):
        pass


def adopt(place: Place) -> Mapping[str, Any]:
    """Survey a target that another vault may have written to. Raises Fault if it is incomplete."""
    require(place)
    check_complete(place, TARGET)
    with reading(place, TARGET):
        pass  # the passphrase is right
    names = (TARGET, *vms(place))
    for name in names:
        # Only the history tells whether what is there is a copy that has yet to end.
        for kind in (unfinished.UNFINISHED, unfinished.UNCOMPACTED):
            unfinished.clear(settings.home, unfinished.Unfinished(place.url, name), kind)
    for name in names:
        with contextlib.suppress(Repository.DoesNotExist):
            check_complete(place, name)
            forget_history(place, name)
    return survey(place)


def survey(place: Place) -> Mapping[str, Any]:
    """Return the entries of all backups, by VM, and the names of the target's own files."""
    require(place)
    with reading(place, TARGET) as opened:
        files = [list(file) for file in _files(opened)]
    found = {}
    for vm in vms(place):
        with contextlib.suppress(Repository.DoesNotExist):
            found[vm] = archives.entries(place, vm)
    return {"series": found, "files": files}


def check(place: Place) -> Mapping[str, Any]:
    """Open the target. Raises Fault if it cannot be used."""
    require(place)
    with reading(place, TARGET) as opened:
        return {"files": len(opened.manifest.archives)}


def require(place: Place) -> None:
    """Raise Fault unless the place is a target: where nothing is mounted, nothing is made."""
    if not place.is_remote and not (Path(place.url) / TARGET / "config").exists():
        raise no_target(place)


def vms(place: Place) -> list[str]:
    """Return the ids of the VMs that have a repository."""
    if place.is_remote:
        with reading(place, TARGET) as opened:
            return [name for kind, name in _names(opened) if kind == _VM]
    # Only root may look into lost+found.
    entries = (path for path in Path(place.url).iterdir() if path.name not in IGNORED)
    directories = (path for path in entries if (path / "config").is_file())
    names = sorted(directory.name for directory in directories if directory.name != TARGET)
    return [name for name in names if not name.startswith(DELETED_PREFIX)]


def register(place: Place, vm: str) -> None:
    """Name a VM in the target's own repository, where its directories cannot be listed."""
    if place.is_remote:
        with writing(place, TARGET) as opened:
            if f"{_VM}.{vm}" not in opened.manifest.archives:
                _write(place, opened, f"{_VM}.{vm}", b"")


def keep_file(place: Place, kind: str, name: str, data: bytes, rule: FileRule) -> Mapping[str, Any]:
    """Store a file, and delete those of its kind that the rule does not retain."""
    prefix = f"{_FILE}.{kind}."
    with writing(place, TARGET) as opened:
        archive = prefix + name
        if archive not in opened.manifest.archives:
            _write(place, opened, archive, data)
        elif archives.content(archives.find(opened, archive), name) != data:
            raise Fault("name_taken", f"{place.url} already has a different file {kind}/{name}")
        written_s = {
            info.name.removeprefix(prefix): info.ts.timestamp()
            for info in opened.manifest.archives.list(sort_by=["ts"])
            if info.name.startswith(prefix)
        }
        # After the vault's clock was set back, the new file is not the newest.
        old = [file for file in surplus(written_s, rule, time.time()) if file != name]
        for file in old:
            found = archives.find(opened, prefix + file)
            found.delete(found.stats)
        if old:
            commit_deletion(place, TARGET, opened, [prefix + file for file in old])
    if old:
        compact(place, TARGET)
    return {"deleted": len(old)}


def read_file(place: Place, kind: str, name: str) -> bytes:
    require(place)
    with reading(place, TARGET) as opened:
        return archives.content(archives.find(opened, f"{_FILE}.{kind}.{name}"), name)


def _names(opened: Opened) -> Iterator[tuple[str, str]]:
    for archive in opened.manifest.archives:
        kind, _, name = archive.partition(".")
        yield kind, name


def _files(opened: Opened) -> Iterator[tuple[str, str]]:
    """Yield kind and name of the target's own files."""
    for kind, name in _names(opened):
        if kind == _FILE:
            file_kind, _, file_name = name.partition(".")
            yield file_kind, file_name


def _write(place: Place, opened: Opened, name: str, data: bytes) -> None:
    archive: Any = Archive(
        opened.repository, opened.key, opened.manifest, name, cache=opened.cache, create=True
    )
    size = 8 * 1024 * 1024
    parts = [data[start : start + size] for start in range(0, len(data), size)]
    chunks = [
        opened.cache.add_chunk(opened.key.id_hash(part), part, archive.stats) for part in parts
    ]
    archive.add_item(
        Item(
            path=name.split(".", 2)[-1],
            mode=stat.S_IFREG | 0o600,
            uid=0,
            gid=0,
            user="root",
            group="root",
            mtime=time.time_ns(),
            chunks=chunks,
            size=len(data),
        )
    )
    with committing(place, TARGET, opened):
        archive.save()
