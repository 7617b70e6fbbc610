"""Caches what tests build (guest images, root file systems, archives) for all checkouts.

An entry is a directory named after a hash of its recipe, so a changed recipe is built again, and
checkouts of different commits do not disturb each other. The whole cache can be deleted while no
test runs.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

MACHINE_CACHE = (Path("/var/cache") if os.geteuid() == 0 else Path.home() / ".cache") / (
    "novacron-tests"
)
# For each kind: two releases (of Debian, or of NovaCron) in each of two checkouts.
ENTRIES_MAX = 4


def cached(kind: str, recipe: Iterable[str | Path], build: Callable[[Path], None]) -> Path:
    """Return the entry for a recipe, building it first if it is missing.

    A path in ``recipe`` stands for that file's content; builders name their own source file.
    ``build`` fills the empty directory that it is given. Safe to call from many processes.
    """
    digest = hashlib.sha256()
    for part in recipe:
        digest.update((part.read_bytes() if isinstance(part, Path) else part.encode()) + b"\0")
    directory = MACHINE_CACHE / kind
    entry, draft = directory / digest.hexdigest()[:16], directory / "draft"
    # An entry is complete once it has its name, so it need not wait for the build of another one.
    with suppress(FileNotFoundError):
        os.utime(entry)
        return entry
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not entry.is_dir():
            shutil.rmtree(draft, ignore_errors=True)
            draft.mkdir()
            build(draft)
            draft.rename(entry)
        entry.touch()
        entries = (path for path in directory.iterdir() if path.is_dir() and path != draft)
        for old in sorted(entries, key=lambda path: path.stat().st_mtime_ns)[:-ENTRIES_MAX]:
            # Renamed first: a half-deleted entry must not pass for a whole one.
            shutil.rmtree(draft, ignore_errors=True)
            shutil.rmtree(old.rename(draft))
    return entry
