"""Simulates a vault's copies in buckets. An upload takes no time, and happens when it is polled."""

from __future__ import annotations

import asyncio
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from shared.errors import NotFound, StateConflict
from shared.messages.buckets import (
    AdoptFetched,
    BucketRequest,
    CopiedBackups,
    CopyChecked,
    FetchCopy,
    FetchPlan,
    PollFetch,
    ReadCopy,
    RecoveryPoint,
    SetCopy,
    StopCopy,
)
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    Stage,
    VaultAnswer,
    VaultJobState,
    VaultRequest,
)
from shared.parts.cluster.buckets import CheckResult, CopyState, Protection
from shared.records.backups import Backup
from shared.runtime.clock import Clock
from shared.text.units import GIB

CHECKS = ("versioning", "version_deletion", "lifecycle")


class Archive(Struct):
    backup: Backup
    record: bytes
    disks: dict[str, dict[int, int]]


class _Vault(Protocol):
    clock: Clock
    problem: str
    transfer_s: float
    targets: dict[str, str]
    urls: dict[str, str]
    passphrases: dict[str, str]
    archives: dict[tuple[str, str], dict[str, Archive]]

    def passphrase_of(self, url: str) -> str: ...

    def answer(self, request: VaultRequest) -> VaultAnswer: ...


class Manifest(Struct):
    """``archives`` are by VM and backup."""

    point: RecoveryPoint
    passphrase: str
    archives: dict[str, dict[str, Archive]]


class SimulatedBuckets:
    """``manifests`` are by URL, oldest first; ``copies`` and ``writers`` are by target.

    ``problem`` is why uploads fail, and ``protection`` is that of every bucket.
    """

    def __init__(self, vault: _Vault) -> None:
        self._vault = vault
        self.problem = ""
        self.protection = tuple(Protection(check=it, verdict=CheckResult.PASSED) for it in CHECKS)
        self.manifests: dict[str, list[Manifest]] = {}
        self.copies: dict[str, CopyState] = {}
        self.writers: dict[str, str] = {}
        self.fetches: dict[str, tuple[FetchCopy, Manifest, float]] = {}

    def answer(self, request: BucketRequest) -> VaultAnswer:
        """Raises NotFound, StateConflict."""
        match request:
            case SetCopy():
                return self._set(request)
            case StopCopy():
                self.copies.pop(request.target, None)
                return Accepted()
            case ReadCopy():
                copy = self.copies.get(request.target)
                whole = {} if copy is None else self._newest(copy.place.url)
                backups = {vm: tuple(archives) for vm, archives in whole.items()}
                return CopiedBackups(revision=copy.revision if copy else "", backups=backups)
            case FetchCopy():
                return self._fetch(request)
        return self._follow(request)

    def state_of(self, target: str) -> CopyState | None:
        """Upload what has changed, and return the copy's state."""
        if (copy := self.copies.get(target)) is None:
            return None
        vault, url, now = self._vault, copy.place.url, self._vault.clock.now()
        local, manifests = self._local(target), self.manifests.setdefault(url, [])
        if not (self.problem or vault.problem):
            if not manifests or local != self._newest(url):
                count, writer = sum(map(len, local.values())), self.writers[target]
                point = RecoveryPoint(at=now, vault=writer, size_bytes=_size(local), backups=count)
                manifests.append(Manifest(point, vault.passphrase_of(vault.targets[target]), local))
            if copy.compared_at is None or (now - copy.compared_at).days:
                stored = _size(*(manifest.archives for manifest in manifests))
                copy = replace(copy, compared_at=now, stored_bytes=stored)
        self.copies[target] = replace(
            copy,
            revision=str(len(manifests)),
            manifest_at=manifests[-1].point.at if manifests else None,
            pending_bytes=self._pending(target, url),
            protection=self.protection,
            problems=(self.problem,) if self.problem else (),
        )
        return self.copies[target]

    def _set(self, request: SetCopy) -> CopyChecked:
        failed = [it.check for it in self.protection if it.verdict is CheckResult.FAILED]
        if failed and not request.allow_unprotected:
            raise StateConflict(f"the bucket fails {', '.join(failed)}: use --allow-unprotected")
        if not request.dry_run:
            self.writers[request.target] = request.vault
            self.copies[request.target] = CopyState(
                place=request.place,
                since=self._vault.clock.now(),
                mib_per_s=request.mib_per_s,
                allow_unprotected=request.allow_unprotected,
            )
        pending = self._pending(request.target, request.place.url)
        return CopyChecked(protection=self.protection, pending_bytes=pending)

    def _fetch(self, request: FetchCopy) -> VaultAnswer:
        every = self.manifests.get(request.place.url, [])
        early = [it for it in every if request.at is None or it.point.at <= request.at]
        if not early or early[-1].passphrase != request.passphrase:
            raise StateConflict(f"{request.place.url} has no recovery point with this passphrase")
        if request.dry_run:
            points = tuple(it.point for it in reversed(early))
            return FetchPlan(points=points, chosen=points[0], free_bytes=100 * GIB)
        due_s = asyncio.get_running_loop().time() + self._vault.transfer_s
        self.fetches[request.work] = (request, early[-1], due_s)
        return self._follow(PollFetch(work=request.work))

    def _follow(self, request: PollFetch | AdoptFetched) -> VaultAnswer:
        if request.work not in self.fetches:
            raise NotFound(f"this vault has no download {request.work}")
        vault, (fetch, manifest, due_s) = self._vault, self.fetches[request.work]
        if isinstance(request, PollFetch):
            size = manifest.point.size_bytes
            if asyncio.get_running_loop().time() < due_s:
                return VaultJobState(stage=Stage.WORKING, bytes_done=size // 2, bytes_total=size)
            return VaultJobState(stage=Stage.DONE, bytes_done=size, bytes_total=size)
        target = request.target
        self.copies.pop(target, None)
        vault.urls[target], vault.passphrases[fetch.to] = fetch.to, fetch.passphrase
        vault.archives = {key: it for key, it in vault.archives.items() if key[0] != target}
        vault.archives |= {(target, vm): dict(it) for vm, it in manifest.archives.items()}
        return vault.answer(AdoptTarget(target=target, url=fetch.to, passphrase=fetch.passphrase))

    def _local(self, target: str) -> dict[str, dict[str, Archive]]:
        return {vm: dict(it) for (of, vm), it in self._vault.archives.items() if of == target}

    def _newest(self, url: str) -> dict[str, dict[str, Archive]]:
        return self.manifests[url][-1].archives if self.manifests.get(url) else {}

    def _pending(self, target: str, url: str) -> int:
        return _size(self._local(target), self._newest(url)) - _size(self._newest(url))


def _size(*states: dict[str, dict[str, Archive]]) -> int:
    archives = (it for state in states for of_vm in state.values() for it in of_vm.values())
    return sum({it.backup.id: it.backup.kept_bytes for it in archives}.values())
