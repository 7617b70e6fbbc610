"""Brings a target's copy up to date: data first, then the manifest, and deletions last.

A round may be killed at any moment. The bucket's manifest then still names only objects that are
there, and the next round skips what has arrived.
"""

from __future__ import annotations

import contextlib
import copy
import secrets
import shutil
import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple, TypedDict

from vault.bucket import ownership
from vault.bucket.fault import Fault
from vault.bucket.manifest import (
    HEAD_BYTES_MAX,
    MANIFEST,
    NEXT,
    OWN,
    OWNER,
    SOUND,
    STAGING,
    File,
    Manifest,
    Owner,
    Repository,
    Seal,
    is_repository_file,
    is_repository_name,
    objects_of,
    sha256_of,
)
from vault.bucket.port import Bucket, Committed, Present, Progress, Source, Stored

# A round takes no further repository beyond this, so a first upload has manifests on its way, and
# few compacted segments stay on the disk for their links.
ROUND_BYTES = 32 * 1024**3
# rclone reads a bucket as of a whole second, so a manifest's objects must outlast its second.
SETTLE_S = 2.0
FINDINGS_MAX = 20


class Result(TypedDict):
    """``backups`` are those in the bucket, by VM. ``findings`` tell what this round has repaired,
    and ``problems`` what still lasts. ``pending_bytes`` are known to wait for another round.
    """

    manifest: str
    at_s: float
    size: int
    backups: dict[str, list[str]]
    sent_bytes: int
    pending_bytes: int
    again: bool
    findings: list[str]
    problems: list[str]


class Options(NamedTuple):
    """``compares``: every object is compared with the manifest. ``forgets_vanished``: a person
    gives up what the bucket has of repositories that have vanished, or differ, in the target.
    """

    compares: bool = False
    forgets_vanished: bool = False


class Round:
    def __init__(
        self,
        source: Source,
        bucket: Bucket,
        seal: Seal,
        me: Owner,
        now_s: Callable[[], float] = time.time,
        sleep: Callable[[float], None] = time.sleep,
        on_damage: Callable[[str, dict[str, list[str]]], None] = lambda *_: None,
    ) -> None:
        """``on_damage`` gets a finding and the backups that are still whole, before any repair."""
        self._on_damage = on_damage
        self._source, self._bucket, self._seal, self._me = source, bucket, seal, me
        self._now_s, self._sleep = now_s, sleep
        self._staging = source.path / STAGING
        self._held = contextlib.ExitStack()
        self._repositories: dict[str, Repository] = {}
        # The keys of the objects that are not as in the manifest, and the staged files by key.
        self._damaged: set[str] = set()
        self._staged: dict[str, File] = {}
        self._findings: list[str] = []
        self._problems: list[str] = []
        # The names of the repositories that this round could not bring up to date.
        self._behind: set[str] = set()
        self._pending_bytes, self._again = 0, False

    def run(self, options: Options, progress: Progress) -> Result:
        """Raises Fault, OSError."""
        found = self._check()
        marks = self._source.deletions()
        last, sound = found.last, self._source.path / SOUND
        compares = options.compares or not sound.exists()
        sound.unlink(missing_ok=True)
        ownership.sync(self._source.path)
        if found.is_intent:
            # It may still arrive, so no other manifest may take its place in the sequence.
            self._send_manifest(found.newest)
        is_stored = last is not None and self._is_stored(last, whole=compares)
        before = {} if last is None else last.repositories
        self._repositories = copy.deepcopy(before)
        listed = self._compare() if compares or not is_stored or self._findings else set()
        shutil.rmtree(self._staging, ignore_errors=True)
        try:
            with self._held:
                self._stage_all(options, 1 if last is None else last.head["sequence"] + 1)
                self._send(progress)
            if last is None or not is_stored or self._repositories != before:
                last = self._publish(last)
        finally:
            shutil.rmtree(self._staging, ignore_errors=True)
        self._delete(objects_of(before).keys() | set(filter(self._is_stray, listed)))
        for name in (marks | _mark_names(before)) - _mark_names(self._repositories):
            self._source.forget_deletion(name)
        self._damaged &= objects_of(self._repositories).keys()
        if not self._damaged:
            sound.touch()
        return self._result(last)

    def _check(self) -> ownership.Standing:
        """Raise Fault unless this round may change the bucket; it may have run for hours."""
        self._source.require()
        found = ownership.standing(self._bucket, self._seal, self._source.path)
        self._source.require()
        if not ownership.check_owner(self._bucket, self._seal, self._me, found.newest):
            self._bucket.write(OWNER, self._seal.owner(self._me))
            self._findings.append(_written_again(OWNER))
        return found

    def _is_stored(self, last: Manifest, *, whole: bool) -> bool:
        """Return whether a manifest is the bucket's current one, and names this writer."""
        data = self._bucket.read(MANIFEST, limit=None if whole else HEAD_BYTES_MAX)
        if self._seal.read_head(data) != last.head or (
            whole and not self._seal.read_manifest(data)
        ):
            self._findings.append(_written_again(MANIFEST))
            return False
        return (last.head["url"], last.head["writer"]) == (self._bucket.address, self._me["vault"])

    def _compare(self) -> set[str]:
        """Find the damaged objects, and return the keys of all."""
        current = {found.key: (found.size, found.etag) for found in self._bucket.objects()}
        expected = objects_of(self._repositories).items()
        self._damaged = {
            key for key, it in expected if current.get(key) != (it["size"], it["etag"])
        }
        if self._damaged:
            self._on_damage(_damage(self._damaged), self._whole_backups())
        return set(current)

    def _stage_all(self, options: Options, sequence: int) -> None:
        present = self._present()
        # A folder is free once no manifest names it; its successor must not overwrite it.
        taken = {known["folder"] for known in self._repositories.values()}
        for repository_id, known in list(self._repositories.items()):
            known["vanished"] = repository_id not in present
            # What differs has backups that the vault has not seen, and so has not deleted.
            is_marked = not known["differs"] and self._source.was_deleted(repository_id)
            was_deleted = is_marked and not self._lost(repository_id, known, {})
            if known["vanished"] and (was_deleted or options.forgets_vanished):
                del self._repositories[repository_id]
        # The control plane's backups come first.
        for found in sorted(present.values(), key=lambda found: (found.name != OWN, found.name)):
            free = f"{found.name}~{sequence}" if found.name in taken else found.name
            try:
                self._stage(found, self._repositories.get(found.id), free)
                if options.forgets_vanished and self._repositories[found.id]["differs"]:
                    self._stage(found, None, free)
            except Fault as fault:
                self._behind.add(found.name)
                self._again |= fault.code in ("unavailable", "unreadable")
                if fault.code != "unavailable":
                    self._problems.append(f"{found.name} is not copied: {fault.detail}")
        if not any(known["name"] == OWN for known in self._repositories.values()):
            reasons = "; ".join(self._problems[:1]) or "it is in use, or unreadable"
            raise Fault("unavailable", f"no copy is of use without the repository {OWN}: {reasons}")

    def _present(self) -> dict[str, Present]:
        """Return the target's repositories by id. A copied directory has the id of its original."""
        listed = self._source.repositories()
        self._source.require()  # An empty list must not be that of a mount point.
        names = {key: known["name"] for key, known in self._repositories.items()}
        present: dict[str, Present] = {}
        for found in sorted(listed, key=lambda it: (it.name != names.get(it.id), len(it.name))):
            if not found.id:
                self._problems.append(f"{found.name} is not copied: its config cannot be read")
            elif found.id in present or not is_repository_name(found.name):
                self._problems.append(
                    f"{found.name} is not copied: this vault has not made it. Move it out of the "
                    "target"
                )
            else:
                present[found.id] = found
        return present

    def _stage(self, found: Present, known: Repository | None, folder: str) -> None:
        """Link what the bucket lacks of a repository. Raises Fault, and then stages nothing."""
        old: dict[str, File] = {}
        if known is not None:
            known["name"], folder, old = found.name, known["folder"], known["files"]
        damaged = {name for name in old if f"{folder}/{name}" in self._damaged}
        # By the file, since a repository that was rolled back can reach the same number again.
        index = f"index.{found.transaction}"
        is_same = (
            known
            and not known["differs"]
            and _is_uploaded(self._source.path / found.name / index, old.get(index))
        )
        if is_same and not damaged and not self._source.was_deleted(found.id):
            return
        with self._source.committed(found.name) as state:
            # No deletion is under way now, so a mark is that of one that was interrupted.
            self._source.forget_deletion(found.id)
            if known is not None and (
                reason := _difference(known, state)
                or self._lost(found.id, known, state.backups)
                or self._lost_segment(found.id, known, state)
            ):
                known["differs"] = reason
                return
            files = {name: _described(state.path / name, old.get(name)) for name in state.files}
            due = [name for name in files if not files[name]["sha256"] or name in damaged]
            if sum(file["size"] for file in self._staged.values()) >= ROUND_BYTES:
                self._pending_bytes += sum(files[name]["size"] for name in due)
                raise Fault("unavailable", "it waits for the next round")
            for name in due:
                self._link(found.name, state, name, self._staging / folder / name)
        for name in [name for name in due if name in old]:
            # Committed files never change. Overwriting one would break the last manifest.
            if known and sha256_of(self._staging / folder / name) != old[name]["sha256"]:
                reason = f"its file {name} has changed since it was uploaded"
                if not name.startswith(("data/", "config")):  # The next commit replaces it.
                    raise Fault("backup_damaged", reason)
                known["differs"] = reason
                return
            files[name] = {**old[name], "mtime_ns": files[name]["mtime_ns"]}
        needed = (name for name in due if name not in old or name in damaged)
        self._staged |= {f"{folder}/{name}": files[name] for name in needed}
        self._repositories[found.id] = Repository(
            name=found.name,
            folder=folder,
            transaction=state.transaction,
            nonce=state.nonce,
            backups=state.backups,
            vanished=False,
            differs="",
            files=files,
        )

    def _lost(self, repository_id: str, known: Repository, present: Mapping[str, str]) -> str:
        """Return which backup of the copy is gone or changed without a deletion by this vault."""
        for backup, archive_id in known["backups"].items():
            is_same = present.get(backup) == archive_id
            if is_same or self._source.was_deleted(f"{repository_id}.{backup}"):
                continue
            if backup in present:
                return f"{backup} was rewritten, as by `borg check --repair`, and may lack data"
            return f"it lacks {backup}, which this vault has not deleted"
        return ""

    def _lost_segment(self, repository_id: str, known: Repository, state: Committed) -> str:
        """After a repair of borg's index, only the lack of a mark shows that a segment is lost."""
        for name in sorted(_segments(known) - set(state.files)):
            if not self._source.was_deleted(f"{repository_id}.{name}"):
                return f"it lacks the file {name}, which this vault has not compacted"
        return ""

    def _link(self, repository: str, state: Committed, name: str, staged: Path) -> None:
        original = state.path / name
        staged.parent.mkdir(parents=True, exist_ok=True)
        try:
            staged.hardlink_to(original)
        except OSError:  # Some file servers have no hard links.
            if not name.startswith("data/"):
                shutil.copy2(original, staged)
                return
            if not any(other.is_symlink() for other in staged.parents[1].glob("*/*")):
                self._held.enter_context(self._source.without_compaction(repository))
            staged.symlink_to(original)

    def _send(self, progress: Progress) -> None:
        """Upload the staged files, hash them meanwhile, and record the objects that they became."""
        if not self._staged:
            return
        new = [key for key in self._staged if key not in self._damaged]
        repaired = [key for key in self._staged if key in self._damaged]
        total = sum(file["size"] for file in self._staged.values()) + self._pending_bytes
        progress(0, total)
        self._check()
        with contextlib.ExitStack() as stack:
            pool = ThreadPoolExecutor(1)
            stack.callback(pool.shutdown, cancel_futures=True)
            sums = pool.map(sha256_of, [self._staging / key for key in new])
            for keys, force in ((repaired, True), (new, False)):
                if keys:
                    self._bucket.upload(
                        self._staging, keys, lambda done, _: progress(done, total), force=force
                    )
            for key, digest in zip(new, sums, strict=True):
                self._staged[key]["sha256"] = digest
        versions: dict[str, list[Stored]] = {key: [] for key in self._staged}
        for folder in sorted({key.partition("/")[0] for key in self._staged}):
            for found in self._bucket.versions(f"{folder}/"):
                versions.get(found.key, []).append(found)
        self._damaged -= set(repaired)
        for key, file in self._staged.items():
            file["etag"] = self._etag_of(key, versions[key])
            if not file["etag"]:
                self._damaged.add(key)
                self._again = True
        if repaired:
            self._findings.append(f"{_damage(repaired)}, and were uploaded again")

    def _etag_of(self, key: str, versions: list[Stored]) -> str:
        """Return the ETag of the object that a file became, or "" if another has replaced it.

        No server promises what an ETag is computed from, so an object in doubt is read back.
        """
        file = self._staged[key]
        fitting = [found for found in versions if found.size == file["size"]]
        if not fitting:
            raise Fault("unavailable", f"{key} has not arrived in {self._bucket.url}")
        if not fitting[0].is_current:
            return ""
        if len({found.etag for found in fitting}) > 1:
            self._bucket.save(fitting[0], self._staging / ".read-back")
            if sha256_of(self._staging / ".read-back") != file["sha256"]:
                return ""
        return fitting[0].etag

    def _publish(self, last: Manifest | None) -> Manifest:
        newest, name = self._check().newest, secrets.token_hex(16)
        head = {
            "id": name,
            "copy": name if last is None else last.head["copy"],
            "sequence": 1 if last is None else last.head["sequence"] + 1,
            "after_s": 0 if newest is None else newest.stored.at_s,
            "url": self._bucket.address,
            "at_s": self._now_s(),
            "writer": self._me["vault"],
        }
        data = self._seal.manifest(head, self._repositories)
        written = self._seal.read_manifest(data)
        assert written is not None, "only valid names are staged"
        ownership.write_durably(self._source.path / NEXT, data)
        self._send_manifest(newest)
        return written

    def _send_manifest(self, newest: ownership.Point | None) -> None:
        """Make the next manifest the last one: in the bucket, and then in the target."""
        path = self._source.path
        data = (path / NEXT).read_bytes()
        self._source.require()  # The target must have it, and not its mount point.
        if newest is None or newest.head != self._seal.read_head(data):
            self._bucket.write(MANIFEST, data)
        (path / NEXT).replace(path / MANIFEST)
        ownership.sync(path)

    def _is_stray(self, key: str) -> bool:
        """What an interrupted round has left stays while it may still be needed."""
        folder, _, name = key.partition("/")
        return is_repository_file(name) and folder.partition("~")[0] not in self._behind

    def _delete(self, candidates: set[str]) -> None:
        if keys := candidates - objects_of(self._repositories).keys():
            self._sleep(SETTLE_S)
            self._check()
            self._bucket.delete(sorted(keys))

    def _whole_backups(self) -> dict[str, list[str]]:
        broken = {key.partition("/")[0] for key in self._damaged}
        backups: dict[str, list[str]] = {}
        for known in self._repositories.values():
            if known["folder"] not in broken:
                backups.setdefault(known["name"], []).extend(known["backups"])
        return backups if OWN in backups else {}

    def _result(self, last: Manifest) -> Result:
        broken = {key.partition("/")[0] for key in self._damaged}
        for known in self._repositories.values():
            name = known["name"]
            if known["folder"] in broken:
                self._problems.append(f"objects of {name} are missing or replaced in the bucket")
            if known["vanished"] or known["differs"]:
                how = "have vanished from" if known["vanished"] else "differ in"
                why = "" if known["vanished"] else f" ({known['differs']})"
                self._problems.append(
                    f"the backups of {name} {how} the target{why}, and stay in the bucket: "
                    "recover them, or give them up with --forget-vanished"
                )
        return Result(
            manifest=last.head["id"],
            at_s=last.head["at_s"],
            size=last.head["size"],
            backups=self._whole_backups(),
            sent_bytes=sum(file["size"] for file in self._staged.values()),
            pending_bytes=self._pending_bytes,
            again=self._again,
            findings=self._findings[:FINDINGS_MAX],
            problems=self._problems[:FINDINGS_MAX],
        )


def _difference(known: Repository, state: Committed) -> str:
    """Return why a repository's state cannot have come from the one in the bucket, if so."""
    if state.transaction < known["transaction"]:
        return "it is older than its copy"
    # A compaction can remove the files that showed the difference, but returns no backup.
    if known["differs"] and not set(known["backups"]) <= set(state.backups):
        return known["differs"]
    for name in set(state.files) - known["files"].keys():
        if name.startswith("data/") and int(name.rpartition("/")[2]) <= known["transaction"]:
            return "it has gone on from an older state than its copy"
    return ""


def _mark_names(repositories: dict[str, Repository]) -> set[str]:
    parts = ((key, (*it["backups"], *_segments(it))) for key, it in repositories.items())
    return {*repositories, *(f"{key}.{name}" for key, names in parts for name in names)}


def _segments(repository: Repository) -> set[str]:
    return {name for name in repository["files"] if name.startswith("data/")}


def _damage(keys: Collection[str]) -> str:
    return f"{len(keys)} objects were deleted or replaced in the bucket, such as {min(keys)}"


def _written_again(key: str) -> str:
    return f"{key} was deleted or replaced in the bucket, and was written again"


def _is_uploaded(path: Path, old: File | None) -> bool:
    try:
        return bool(_described(path, old)["sha256"])
    except OSError:  # A commit has just replaced it, or the repository is unreadable.
        return False


def _described(path: Path, old: File | None) -> File:
    """Return a file's entry; without a hash unless it is the file that was uploaded."""
    found = path.stat()
    if old is not None and (old["size"], old["mtime_ns"]) == (found.st_size, found.st_mtime_ns):
        return old.copy()
    return File(size=found.st_size, sha256="", mtime_ns=found.st_mtime_ns, etag="")
