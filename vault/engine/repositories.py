"""Opens borg repositories, and lets the engines of one vault take turns in each.

A writer holds its lock for its whole job, readers share their lock, and both wait while a writer
commits. These are kernel locks on local files, so a lock never outlives its process. borg's own
lock, which other machines see too, is left behind by a writer that was killed: the next writer
removes it, since holding the local lock proves that the previous holder is dead.
"""

from __future__ import annotations

import argparse
import configparser
import contextlib
import fcntl
import functools
import os
import shutil
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from borg.cache import Cache, SecurityManager, cache_dir
from borg.crypto.key import RepoKey, tam_required_file
from borg.helpers import IntegrityError, Location, Manifest
from borg.helpers.manifest import NoManifestError
from borg.remote import RemoteRepository
from borg.repository import Repository

from vault.bucket.manifest import MANIFEST, NEXT
from vault.bucket.ownership import write_durably
from vault.engine import counters, free_space, unfinished
from vault.engine.faults import Fault
from vault.engine.free_space import DirectoryRepository
from vault.engine.settings import settings

# Holds the files of a target that belong to no VM. Its presence shows that the target is mounted.
TARGET = "novacron"
SSH = "ssh://"
HOLDER_PREFIX = "novacron-"
# Of a repository that is being deleted.
DELETED_PREFIX = ".deleted-"

# Of borg's own lock, which nobody else should hold.
LOCK_WAIT_S = 2
# A writer touches its lock as a heartbeat; a writer on another machine without a heartbeat for
# ``IDLE_TIMEOUT_S`` is dead, or cut off from the target.
HEARTBEAT_PERIOD_S = 20.0
IDLE_TIMEOUT_S = 120.0
LOCK_POLL_S = 0.1
# The wait for a repository's local lock, in a request whose caller awaits the answer.
FLOCK_WAIT_S = 6.0


class Place(NamedTuple):
    """A target: the URL that its repositories lie below."""

    url: str

    @property
    def is_remote(self) -> bool:
        return self.url.startswith(SSH)

    def repository(self, name: str) -> str:
        return f"{self.url.rstrip('/')}/{name}"


class Opened(NamedTuple):
    """``cache`` is None for a reader."""

    repository: Any
    manifest: Any
    key: Any
    cache: Any


@contextlib.contextmanager
def reading(place: Place, name: str) -> Iterator[Opened]:
    """Open a repository for reading. Writers may add and delete backups meanwhile."""
    url = place.repository(name)
    with contextlib.ExitStack() as stack:
        stack.enter_context(_lock(url, "read", fcntl.LOCK_SH, FLOCK_WAIT_S))
        # After a writer was killed, the first to open the repository repairs its index.
        with _lock(url, "commit", fcntl.LOCK_EX, FLOCK_WAIT_S), _absence_explained(place, name):
            repository = stack.enter_context(_open(url, writes=False))
            manifest, key = Manifest.load(repository, (Manifest.Operation.READ,))
        yield Opened(repository, manifest, key, None)


@contextlib.contextmanager
def frozen(place: Place, name: str) -> Iterator[Opened]:
    """Open a repository for reading, and keep its writer from committing."""
    url = place.repository(name)
    with (
        without_compaction(place, name),
        _lock(url, "commit", fcntl.LOCK_EX, FLOCK_WAIT_S),
        _open(url, writes=False) as repository,
    ):
        manifest, key = Manifest.load(repository, (Manifest.Operation.READ,))
        yield Opened(repository, manifest, key, None)


def without_compaction(place: Place, name: str) -> contextlib.AbstractContextManager[None]:
    url = place.repository(name)
    _copy_mark(url).parent.mkdir(exist_ok=True)
    _copy_mark(url).touch()
    return _lock(url, "read", fcntl.LOCK_SH, FLOCK_WAIT_S)


def _copy_mark(url: str) -> Path:
    """Return the file that exists once an upload has read a repository."""
    return settings.home / "copied" / _file_name(url)


def deletion_marks(target: Path) -> Path:
    """Return the directory whose files tell a target's copy what this vault has deleted.

    A recovered target has the ids of its original, which may be at the same vault.
    """
    return settings.home / "deleted" / _file_name(str(target))


def deletion_mark(target: Path, name: str) -> Path:
    return deletion_marks(target) / quote(name, safe="")


@contextlib.contextmanager
def writing(
    place: Place, name: str, *, creates: bool = False, wait_s: float = FLOCK_WAIT_S
) -> Iterator[Opened]:
    """Open a repository for the one who writes; with ``creates`` also one that does not exist."""
    url = place.repository(name)
    with _lock(url, "write", fcntl.LOCK_EX, wait_s), contextlib.ExitStack() as stack:
        if not place.is_remote:
            _remove_dead_lock(Path(url))
        with _lock(url, "commit", fcntl.LOCK_EX, None):  # see ``reading``
            try:
                with _absence_explained(place, name, creates=creates):
                    repository, manifest, key = _load(url, stack)
            except (Repository.DoesNotExist, NoManifestError) as error:
                if not creates:
                    raise
                stack.close()
                # Below a target that is not mounted, nothing may be made.
                makes_target = name == TARGET
                is_unfinished = isinstance(error, NoManifestError)
                _create(url, is_unfinished=is_unfinished, make_parent_dirs=makes_target)
                repository, manifest, key = _load(url, stack)
            # A process that was killed just after it had created this one has left it.
            _creation_mark(url).unlink(missing_ok=True)
        stack.enter_context(_heartbeat(repository))
        counters.move(key)
        Cache.break_lock(repository)
        yield Opened(
            repository, manifest, key, stack.enter_context(_open_cache(repository, key, manifest))
        )


@contextlib.contextmanager
def committing(place: Place, name: str, opened: Opened) -> Iterator[None]:
    """Keep readers from opening a repository while its writer commits."""
    lock = getattr(opened.repository, "lock", None)
    if lock is not None and not lock.got_exclusive_lock():
        raise Fault("unavailable", f"{place.repository(name)} was taken over by another vault")
    with _lock(place.repository(name), "commit", fcntl.LOCK_EX, None):
        yield


def commit_deletion(place: Place, name: str, opened: Opened, archives: Iterable[str]) -> None:
    """Commit the deletion of archives from the manifest."""
    with committing(place, name, opened):
        for archive in () if place.is_remote else archives:
            _mark_deletion(place.repository(name), f"{opened.repository.id.hex()}.{archive}")
        opened.manifest.write()
        if not place.is_remote:
            opened.repository.threshold = 1
        opened.repository.commit(compact=False)
        opened.cache.commit()


def compact(place: Place, name: str) -> None:
    """Free the space of deleted backups, unless somebody reads. Safe to kill at any moment.

    A repository without any backup goes, too. One that an upload may be reading gets a marker, for
    which the vault tries again.
    """
    record = unfinished.clear
    try:
        _compact(place, name)
    except Fault:
        if _copy_mark(place.repository(name)).exists():
            record = unfinished.mark
    finally:
        record(settings.home, unfinished.Unfinished(place.url, name), unfinished.UNCOMPACTED)


def _compact(place: Place, name: str) -> None:
    url = place.repository(name)
    unused: tuple[str, ...] = ()
    with contextlib.ExitStack() as stack:
        stack.enter_context(_lock(url, "read", fcntl.LOCK_EX, 0))
        opened = stack.enter_context(writing(place, name))
        stack.enter_context(committing(place, name, opened))
        if opened.manifest.archives or name == TARGET:
            manifest = opened.repository.get(Manifest.MANIFEST_ID)
            # Putting anything begins the transaction that a commit needs.
            begin = functools.partial(opened.repository.put, Manifest.MANIFEST_ID, manifest)
            if not place.is_remote:
                _mark_deleted_segments(url, opened.repository)
            free_space.compact(opened.repository, begin)
        else:
            known = (cache_dir(opened.repository), SecurityManager(opened.repository).dir)
            if _destroy(url, opened.repository):
                unused = known
    for directory in unused:
        shutil.rmtree(directory, ignore_errors=True)


def check_complete(place: Place, name: str) -> None:
    """Raise Fault if a repository in a directory lacks its index, or the commit that this names.

    borg would take the segments after the last commit for an aborted backup, and delete them at
    the next write. Any read rebuilds the index, and so hides the gap.
    """
    if place.is_remote:
        return
    url = place.repository(name)
    with _lock(url, "commit", fcntl.LOCK_EX, FLOCK_WAIT_S), _open(url, writes=False) as repository:
        indexed = repository.get_index_transaction_id()
        committed = repository.io.get_segments_transaction_id()
    if indexed is None or committed is None or committed < indexed:
        detail = (
            f"{url} is incomplete, and the next backup would delete data there: finish copying it. "
            "If the rest is lost, move it away, or run `borg check --repository-only` on it as the "
            "vault's user, which gives up its incomplete backups"
        )
        raise Fault("unfit_place", detail)


def forget_history(place: Place, name: str) -> None:
    """Forget what this vault knows of a repository, which another one has written to since.

    Its next write then moves the repository's encryption counter far ahead.
    """
    with _open(place.repository(name), writes=False) as repository:
        SecurityManager.destroy(repository)
        Cache.destroy(repository)


@contextlib.contextmanager
def _absence_explained(place: Place, name: str, *, creates: bool = False) -> Iterator[None]:
    """Raise Fault instead of DoesNotExist if the whole target is missing: it may not be mounted."""
    try:
        yield
    except Repository.DoesNotExist:
        if name == TARGET:
            if creates:
                raise
            raise no_target(place) from None
        with reading(place, TARGET):
            pass
        raise


def no_target(place: Place) -> Fault:
    return Fault(
        "unavailable", f"{place.url} contains no backup target: is its file system mounted?"
    )


def _open(url: str, *, writes: bool, create: bool = False, make_parent_dirs: bool = False) -> Any:
    if not url.startswith(SSH):
        return DirectoryRepository(
            url, create=create, exclusive=writes, lock=writes, lock_wait=LOCK_WAIT_S
        )
    # What borg's command line would say.
    options = argparse.Namespace(
        rsh=None, remote_path=None, upload_ratelimit=None, upload_buffer=16, debug_topics=[]
    )
    return RemoteRepository(
        Location(url),
        create=create,
        exclusive=writes,
        lock=writes,
        lock_wait=LOCK_WAIT_S,
        make_parent_dirs=make_parent_dirs,
        args=options,
    )


def _load(url: str, stack: contextlib.ExitStack) -> tuple[Any, Any, Any]:
    """Return a repository that is open for writing until the stack ends, its manifest and key."""
    repository = stack.enter_context(_open(url, writes=True))
    return repository, *Manifest.load(repository, (Manifest.Operation.WRITE,))


def _create(url: str, *, is_unfinished: bool, make_parent_dirs: bool) -> None:
    """Create a repository, also one whose creation was interrupted.

    ``make_parent_dirs`` is for another machine: here, the directory above is the target's.

    One without a list of its backups that this vault has not begun has lost it, or is being copied
    at the moment. Its data stays. Raises Fault.
    """
    if is_unfinished and not drop_unfinished(url):
        detail = (
            f"{url} has no manifest: wait if it is still being copied; otherwise run `borg check "
            "--repair`, or move it away"
        )
        raise Fault("backup_damaged", detail)
    mark = _creation_mark(url)
    mark.parent.mkdir(exist_ok=True)
    mark.touch()
    with _open(url, writes=True, create=True, make_parent_dirs=make_parent_dirs) as repository:
        key = RepoKey.create(repository, None)
        manifest = Manifest(key, repository)
        manifest.key = key
        manifest.write()
        repository.commit(compact=False)
        Path(tam_required_file(repository)).touch()
    mark.unlink()


def drop_unfinished(url: str) -> bool:
    """Delete a repository whose creation by this vault was interrupted; return whether it was."""
    if not _creation_mark(url).exists():
        return False
    with _open(url, writes=True) as repository:
        return _destroy(url, repository)


def is_being_created(url: str) -> bool:
    return _creation_mark(url).exists()


def _creation_mark(url: str) -> Path:
    return settings.home / "created" / _file_name(url)


def _destroy(url: str, repository: Any) -> bool:
    """Delete a repository, and return whether that was possible.

    What is left of it if this process is killed is in nobody's way.
    """
    if isinstance(repository, RemoteRepository):
        try:
            repository.destroy()
        except RemoteRepository.RPCError as error:
            if error.exception_class == "ValueError":  # `borg serve --append-only`
                return False
            raise
        return True
    path = Path(url)
    aside = path.with_name(f"{DELETED_PREFIX}{path.name}")
    shutil.rmtree(aside, ignore_errors=True)
    _mark_deletion(url, repository.id.hex())
    repository.close()
    path.rename(aside)
    _copy_mark(url).unlink(missing_ok=True)
    for left in path.parent.glob(f"{DELETED_PREFIX}*"):
        shutil.rmtree(left, ignore_errors=True)
    return True


def _mark_deletion(url: str, name: str) -> None:
    """Let the target's copy, if it has one, follow a deletion in a repository."""
    target = Path(url).parent
    if _copy_mark(url).exists() or any((target / it).exists() for it in (MANIFEST, NEXT)):
        mark = deletion_mark(target, name)
        mark.parent.mkdir(parents=True, exist_ok=True)
        write_durably(mark, b"")


def _mark_deleted_segments(url: str, repository: Any) -> None:
    """Mark each segment before it is deleted, so that a copy can tell it from a lost one."""
    delete, last = repository.io.delete_segment, repository.get_transaction_id()

    def mark_and_delete(segment: int) -> None:
        file = Path(repository.io.segment_filename(segment)).relative_to(repository.path)
        if segment <= last:  # No copy has a later one, whose number may be used again.
            _mark_deletion(url, f"{repository.id.hex()}.{file}")
        delete(segment)

    repository.io.delete_segment = mark_and_delete


def _open_cache(repository: Any, key: Any, manifest: Any) -> Any:
    """Open borg's index of a repository's chunks, which counts their users.

    An index that was damaged by a power failure is rebuilt from the repository.
    """
    try:
        return _open_own_cache(repository, key, manifest)
    except (IntegrityError, OSError, ValueError, configparser.Error):
        shutil.rmtree(cache_dir(repository), ignore_errors=True)
        return _open_own_cache(repository, key, manifest)


def _open_own_cache(repository: Any, key: Any, manifest: Any) -> Any:
    path = Path(cache_dir(repository))
    if not path.exists():
        with Cache(repository, key, manifest, sync=False, lock_wait=LOCK_WAIT_S):
            pass
        # A file in place of this directory keeps borg from storing an index for each backup: that
        # would be 40 MiB for a disk of 1 TiB, some hundred times.
        archives = path / "chunks.archive.d"
        archives.rmdir()
        archives.touch()
    return Cache(repository, key, manifest, lock_wait=LOCK_WAIT_S)


@contextlib.contextmanager
def _lock(url: str, kind: str, mode: int, wait_s: float | None) -> Iterator[None]:
    """Hold a lock on a file of this machine. Raises Fault after ``wait_s``; None waits forever."""
    directory = settings.home / "turns"
    directory.mkdir(exist_ok=True)
    deadline_s = None if wait_s is None else time.monotonic() + wait_s
    with (directory / f"{_file_name(url)}.{kind}").open("w") as file:
        while True:
            try:
                fcntl.flock(file, mode | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if deadline_s is not None and time.monotonic() >= deadline_s:
                    detail = f"another job in {url} must finish first: retry later"
                    raise Fault("unavailable", detail) from None
            time.sleep(LOCK_POLL_S)
        yield


def _file_name(url: str) -> str:
    """Return the name of a file of this vault that is about a repository."""
    return url.replace("%", "%25").replace("/", "%2F")[-200:]


def _remove_dead_lock(path: Path) -> None:
    """Remove borg's lock if its holder is dead; the caller holds the local write lock.

    That proves the death of this vault's own processes. A vault on another machine is dead if it
    gives no sign of life. Locks of other programs stay.
    """
    exclusive = path / "lock.exclusive"
    try:
        holders = [each.name.rpartition(".")[0] for each in exclusive.iterdir()]
        idle_s = time.time() - exclusive.stat().st_mtime
    except FileNotFoundError:
        return
    if all(holder == settings.holder for holder in holders) or (
        all(holder.startswith(HOLDER_PREFIX) for holder in holders) and idle_s > IDLE_TIMEOUT_S
    ):
        for each in exclusive.iterdir():
            each.unlink()
        exclusive.rmdir()
        (path / "lock.roster").unlink(missing_ok=True)


@contextlib.contextmanager
def _heartbeat(repository: Any) -> Iterator[None]:
    """Touch borg's lock in a directory again and again, for vaults on other machines."""
    if isinstance(repository, RemoteRepository):  # the remote borg manages its own lock
        yield
        return
    ended = threading.Event()
    path = Path(repository.path) / "lock.exclusive"

    def touch() -> None:
        while not ended.wait(HEARTBEAT_PERIOD_S):
            with contextlib.suppress(OSError):
                os.utime(path)

    thread = threading.Thread(target=touch, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
