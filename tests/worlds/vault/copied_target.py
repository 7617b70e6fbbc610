"""Models a target's borg repositories in a directory, and a vault that copies it to a bucket.

As in borg, each commit adds numbered segments and replaces the index, and a compaction moves what
is still used into new segments. A backup is one segment, whose bytes follow from its name.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import hashlib
import itertools
import json
import os
import shutil
import tempfile
from collections.abc import Collection, Iterator
from pathlib import Path

from tests.worlds.vault.memory_bucket import MemoryBucket
from vault.bucket import download, ownership
from vault.bucket.manifest import OWN, OWNER, Owner, Seal
from vault.bucket.port import Committed, Present
from vault.bucket.upload import Options, Result, Round
from vault.engine.faults import Fault

_serial = itertools.count(1)


@functools.cache
def seal(passphrase: str = "correct horse") -> Seal:
    return Seal(passphrase)


def bytes_of(backup: str) -> bytes:
    return hashlib.sha256(backup.encode()).digest()


def write(path: Path, data: bytes) -> None:
    """Write a new file, with a time that no other has."""
    path.unlink(missing_ok=True)
    path.write_bytes(data)
    os.utime(path, (0, next(_serial)))


def index_of(repository: Path) -> tuple[int, dict[str, int]]:
    """Return the last transaction, and the segment of each backup."""
    (index,) = (it.name for it in repository.iterdir() if it.name.startswith("index."))
    return int(index.partition(".")[2]), json.loads((repository / index).read_bytes())


def backups_in(target: Path) -> set[str]:
    """Return the backups that a directory has, byte for byte."""
    return {
        backup
        for config in (*target.glob("*/config"), *target.glob(f"{download.SUPERSEDED}/*/config"))
        for backup, segment in index_of(config.parent)[1].items()
        if (config.parent / f"data/0/{segment}").read_bytes() == bytes_of(backup)
    }


def recover(
    bucket: MemoryBucket, to: Path, at_s: float | None = None, only: Collection[str] = ()
) -> set[str]:
    download.recover(bucket, seal(), to, at_s, only, lambda *_: None)
    return backups_in(to)


def returned(
    bucket: MemoryBucket, at_s: float | None = None, only: Collection[str] = ()
) -> set[str]:
    """Return the backups that the bucket alone returns, as another client sees it."""
    view = copy.copy(bucket)
    view.steps, view.on_step = [], lambda step: None
    with tempfile.TemporaryDirectory() as to:
        return recover(view, Path(to), at_s, only)


def changes(steps: list[str]) -> list[str]:
    return [step for step in steps if step.startswith(("put ", "delete "))]


def reported(result: Result) -> set[str]:
    return {backup for backups in result["backups"].values() for backup in backups}


class Target:
    """A ``Source`` at a vault. The repositories in ``busy`` are locked by a writer."""

    def __init__(self, path: Path, bucket: MemoryBucket, vault: str = "vault-a") -> None:
        self.path, self.bucket = path, bucket
        self.me = Owner(writer=f"id of {vault}", vault=vault)
        self.marks: set[str] = set()
        self.busy: set[str] = set()
        self.repaired: set[str] = set()
        if not path.exists():
            self.back_up(OWN, "keys")

    def claim(self, take_over: str = "") -> None:
        ownership.check_claim(self.bucket, seal(), self.path, self.me, take_over)
        self.bucket.write(OWNER, seal().owner(self.me))

    def copy(self, *, compares: bool = False, forgets: bool = False) -> Result:
        bucket = self.bucket
        bucket.sleep(5)
        work = Round(self, bucket, seal(), self.me, lambda: bucket.now_s, bucket.sleep)
        return work.run(Options(compares, forgets), lambda *_: None)

    def clone(self, path: Path) -> Target:
        twin = Target(shutil.copytree(self.path, path), self.bucket, self.me["vault"])
        twin.marks = set(self.marks)
        return twin

    def back_up(self, vm: str, backup: str) -> None:
        path = self.path / vm
        if not path.exists():
            (path / "data/0").mkdir(parents=True)
            write(path / "config", b"%016x" % next(_serial))
            write(path / "index.-1", b"{}")
        self._commit(vm, index_of(path)[1], [backup])

    def begin_backup(self, vm: str) -> None:
        """Write a segment that no commit has."""
        write(self.path / vm / f"data/0/{index_of(self.path / vm)[0] + 1}", b"unfinished")

    def delete(self, vm: str, backup: str) -> None:
        kept = index_of(self.path / vm)[1]
        del kept[backup]
        self.marks.add(f"{self.id_of(vm)}.{backup}")
        self._commit(vm, kept, [])

    def compact(self, vm: str) -> None:
        """A repository without any backup goes."""
        path = self.path / vm
        last, kept = index_of(path)
        if not kept:
            self.marks.add(self.id_of(vm))
            shutil.rmtree(path)
            return
        self._commit(vm, {}, list(kept))
        for segment in [it for it in (path / "data/0").iterdir() if int(it.name) <= last]:
            self.marks.add(f"{self.id_of(vm)}.data/0/{segment.name}")
            segment.unlink()

    def repair(self, vm: str, backup: str) -> None:
        """Lose a backup's segment, and put zeros in its place, as `borg check --repair` does."""
        path = self.path / vm
        kept = index_of(path)[1]
        (path / f"data/0/{kept[backup]}").unlink()
        self._commit(vm, kept, [backup])
        write(path / f"data/0/{kept[backup]}", bytes(32))
        self.repaired.add(backup)

    def id_of(self, vm: str) -> str:
        return (self.path / vm / "config").read_text()

    def unmount(self) -> None:
        self.path.rename(self.path.with_suffix(".unmounted"))
        self.path.mkdir()

    def mount(self) -> None:
        if (disk := self.path.with_suffix(".unmounted")).exists():
            shutil.rmtree(self.path)
            disk.rename(self.path)

    def require(self) -> None:
        if not (self.path / OWN / "config").exists():
            raise Fault("no_target", f"{self.path} is not mounted")

    def repositories(self) -> list[Present]:
        paths = sorted(config.parent for config in self.path.glob("*/config"))
        return [Present(it.name, self.id_of(it.name), index_of(it)[0]) for it in paths]

    @contextlib.contextmanager
    def committed(self, name: str) -> Iterator[Committed]:
        if name in self.busy:
            raise Fault("unavailable", f"{name} is locked")
        path = self.path / name
        last, backups = index_of(path)
        numbers = sorted(int(it.name) for it in (path / "data/0").iterdir())
        files = (*(f"data/0/{n}" for n in numbers if n <= last), "config", f"index.{last}")
        ids = {it: "repaired" if it in self.repaired else "whole" for it in sorted(backups)}
        yield Committed(path, last, files, f"{last:016x}", ids)

    def without_compaction(self, name: str) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()

    def was_deleted(self, repository_id: str) -> bool:
        return repository_id in self.marks

    def deletions(self) -> set[str]:
        return set(self.marks)

    def forget_deletion(self, repository_id: str) -> None:
        self.marks.discard(repository_id)

    def _commit(self, vm: str, kept: dict[str, int], added: list[str]) -> None:
        path = self.path / vm
        before = index_of(path)[0]
        for number, backup in enumerate(added, before + 1):
            write(path / f"data/0/{number}", bytes_of(backup))
            kept[backup] = number
        last = before + len(added) + 1
        write(path / f"data/0/{last}", b"commit %08x" % next(_serial))
        write(path / f"index.{last}", json.dumps(kept).encode())
        (path / f"index.{before}").unlink()


def copied(root: Path, *, is_versioned: bool = True) -> Target:
    """Return a target whose backups ``keys``, ``a1``, ``a2`` and ``b1`` are in its bucket."""
    target = Target(root / "main", MemoryBucket(is_versioned=is_versioned))
    for vm, backup in (("vm-a", "a1"), ("vm-a", "a2"), ("vm-b", "b1")):
        target.back_up(vm, backup)
    target.claim()
    target.copy()
    target.bucket.steps.clear()
    return target
