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
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple, TypedDict

from vault.bucket import ownership
from vault.bucket.manifest import (
    MANIFEST,
    NEXT,
    OWNER,
    STAGING,
    File,
    Manifest,
    Owner,
    Repository,
    Seal,
    is_repository_file,
    objects_of,
    sha256_of,
)
from vault.bucket.port import Bucket, Committed, Present, Progress, Source
from vault.engine.faults import Fault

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
    gives up the repositories that have vanished from the target.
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
    ) -> None:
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
        self._pending_bytes, self._again = 0, False

    def run(self, options: Options, progress: Progress) -> Result:
        """Raises Fault, OSError."""
        self._source.require()
        # First, so that an older target leaves even a missing marker alone.
        last, is_stored, self._findings = ownership.standing(
            self._bucket, self._seal, self._source.path
        )
        self._findings += ownership.check_owner(self._bucket, self._seal, self._me)
        before = {} if last is None else last.repositories
        self._repositories = copy.deepcopy(before)
        compares = options.compares or not is_stored or bool(self._findings)
        current = {found.key: found for found in self._bucket.objects()} if compares else {}
        if compares:
            expected = objects_of(before).items()
            self._damaged = {
                key
                for key, file in expected
                if key not in current
                or (current[key].size, current[key].etag) != (file["size"], file["etag"])
            }
            if is_stored and self._seal.read_manifest(self._bucket.read(MANIFEST)) is None:
                is_stored = False
                self._findings.append(
                    f"{MANIFEST} was damaged in the bucket, and was written again"
                )
        shutil.rmtree(self._staging, ignore_errors=True)
        try:
            with self._held:
                self._stage_all(options)
                self._send(progress)
        finally:
            shutil.rmtree(self._staging, ignore_errors=True)
        if last is None or not is_stored or self._repositories != before:
            last = self._publish(0 if last is None else last.head["sequence"])
        # What an interrupted round has left is kept while it may still be needed.
        strays = set() if self._again or self._problems else _strays(set(current))
        self._delete((objects_of(before).keys() | strays) - objects_of(self._repositories).keys())
        for repository_id in before.keys() - self._repositories.keys():
            self._source.forget_deletion(repository_id)
        return self._result(last.head["id"], last.head["at_s"], last.head["size"])

    def _stage_all(self, options: Options) -> None:
        present = self._source.repositories()
        self._source.require()  # An empty list must not be that of a mount point.
        ids, taken = (
            {found.id for found in present},
            {r["folder"] for r in self._repositories.values()},
        )
        for repository_id, known in list(self._repositories.items()):
            known["vanished"] = repository_id not in ids
            if known["vanished"] and (
                options.forgets_vanished or self._source.was_deleted(repository_id)
            ):
                del self._repositories[repository_id]
            elif known["vanished"]:
                self._problems.append(
                    f"the backups of {known['name']} have vanished from the target, and stay in "
                    "the bucket: recover them, or give them up with --forget-vanished"
                )
        kept = {known["folder"] for known in self._repositories.values()}
        # The control plane's backups come first.
        for found in sorted(present, key=lambda found: (found.name != "novacron", found.name)):
            if found.id not in self._repositories and found.name in taken - kept:
                self._again = True  # Its folder is free once the next manifest stands.
                continue
            try:
                self._stage(
                    found, f"{found.name}~{found.id[:8]}" if found.name in kept else found.name
                )
            except Fault as fault:
                self._again |= fault.code == "unavailable"
                if fault.code != "unavailable":
                    self._problems.append(f"{found.name} is not copied: {fault.detail}")

    def _stage(self, found: Present, folder: str) -> None:
        """Link what the bucket lacks of a repository. Raises Fault, and then stages nothing."""
        known = self._repositories.get(found.id)
        folder = folder if known is None else known["folder"]
        is_damaged = any(key.startswith(f"{folder}/") for key in self._damaged)
        if known is not None and known["transaction"] == found.transaction and not is_damaged:
            return
        old = {} if known is None else known["files"]
        with self._source.committed(found.name) as state:
            if known is not None and state.transaction < known["transaction"]:
                raise Fault("target_older", "it is older in the target than in the bucket")
            files = {name: _described(state.path / name, old.get(name)) for name in state.files}
            due = [n for n in files if not files[n]["sha256"] or f"{folder}/{n}" in self._damaged]
            if sum(file["size"] for file in self._staged.values()) >= ROUND_BYTES:
                self._pending_bytes += sum(files[name]["size"] for name in due)
                self._again = True
                return
            for name in due:
                self._link(found.name, state, name, self._staging / folder / name)
        for name in [name for name in due if name in old]:
            # Committed files never change. Overwriting one would break the last manifest.
            if sha256_of(self._staging / folder / name) != old[name]["sha256"]:
                raise Fault("backup_damaged", f"its file {name} has changed since it was uploaded")
            files[name] = {**old[name], "mtime_ns": files[name]["mtime_ns"]}
        needed = (name for name in due if name not in old or f"{folder}/{name}" in self._damaged)
        self._staged |= {f"{folder}/{name}": files[name] for name in needed}
        self._repositories[found.id] = Repository(
            name=found.name,
            folder=folder,
            transaction=state.transaction,
            nonce=state.nonce,
            backups=list(state.backups),
            vanished=False,
            files=files,
        )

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
        with ThreadPoolExecutor(1) as pool:
            sums = pool.map(sha256_of, [self._staging / key for key in new])
            for keys, force in ((repaired, True), (new, False)):
                if keys:
                    self._bucket.upload(
                        self._staging, keys, lambda done, _: progress(done, total), force=force
                    )
            for key, digest in zip(new, sums, strict=True):
                self._staged[key]["sha256"] = digest
        folders = sorted({key.partition("/")[0] for key in self._staged})
        arrived = {
            found.key: found for name in folders for found in self._bucket.objects(f"{name}/")
        }
        for key, file in self._staged.items():
            if key not in arrived or arrived[key].size != file["size"]:
                raise Fault("unavailable", f"{key} has not arrived in {self._bucket.url}")
            file["etag"] = arrived[key].etag
        self._damaged -= set(repaired)
        if repaired:
            self._findings.append(
                f"{len(repaired)} objects were deleted or replaced in the bucket, such as "
                f"{repaired[0]}, and were uploaded again"
            )

    def _publish(self, sequence: int) -> Manifest:
        """Write the manifest. Hours may have passed, so everything is checked again."""
        self._source.require()
        ownership.settle_intent(self._bucket, self._seal, self._source.path)
        self._findings += ownership.check_owner(self._bucket, self._seal, self._me)
        head = {
            "id": secrets.token_hex(16),
            "sequence": sequence + 1,
            "url": self._bucket.url,
            "at_s": self._now_s(),
            "writer": self._me["vault"],
        }
        data, path = self._seal.manifest(head, self._repositories), self._source.path
        ownership.write_durably(path / NEXT, data)
        self._bucket.write(MANIFEST, data)
        (path / NEXT).replace(path / MANIFEST)
        written = self._seal.read_manifest(data)
        assert written is not None, "it was sealed just now"
        return written

    def _delete(self, keys: set[str]) -> None:
        if keys:
            self._sleep(SETTLE_S)
            self._source.require()
            ownership.standing(self._bucket, self._seal, self._source.path)
            self._bucket.delete(sorted(keys))

    def _result(self, manifest: str, at_s: float, size: int) -> Result:
        lost = self._damaged & objects_of(self._repositories).keys()
        broken = {key.partition("/")[0] for key in lost}
        self._problems += [
            f"objects of {name} are missing or replaced in the bucket" for name in sorted(broken)
        ]
        backups: dict[str, list[str]] = {}
        for known in self._repositories.values():
            if known["folder"] not in broken:
                backups.setdefault(known["name"], []).extend(known["backups"])
        return Result(
            manifest=manifest,
            at_s=at_s,
            size=size,
            backups=backups,
            sent_bytes=sum(file["size"] for file in self._staged.values()),
            pending_bytes=self._pending_bytes,
            again=self._again,
            findings=self._findings[:FINDINGS_MAX],
            problems=self._problems[:FINDINGS_MAX],
        )


def _described(path: Path, old: File | None) -> File:
    """Return a file's entry; without a hash unless it is the file that was uploaded."""
    found = path.stat()
    if old is not None and (old["size"], old["mtime_ns"]) == (found.st_size, found.st_mtime_ns):
        return old.copy()
    return File(size=found.st_size, sha256="", mtime_ns=found.st_mtime_ns, etag="")


def _strays(keys: set[str]) -> set[str]:
    """Return the keys that look like files of a repository; others are not this vault's."""
    return {key for key in keys - {MANIFEST, OWNER} if is_repository_file(key.partition("/")[2])}
