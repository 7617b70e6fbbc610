"""Answers the calls of replicas, as ``shared/messages/vault.py`` defines them."""

from __future__ import annotations

import base64
import logging
import math
import secrets
import threading
from collections.abc import Callable
from concurrent.futures import Future
from concurrent.futures import TimeoutError as NoResultYet
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from shared.errors import (
    FieldError,
    NovacronError,
    Unavailable,
    ValidationFailed,
)
from shared.messages.buckets import AdoptFetched, FetchCopy, PollFetch, ReadCopy, SetCopy, StopCopy
from shared.messages.source_calls import (
    CopyDisks,
    InspectGuests,
    ListVms,
    LockGuest,
    ReadHostKey,
    ReleaseGuest,
    ShutDownGuest,
)
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    BackupsDeleted,
    CheckCloud,
    DeleteBackups,
    EndJob,
    FileRead,
    FileRetention,
    ForgetTarget,
    FoundSeries,
    KeepFile,
    MakeTarget,
    OfferDisks,
    ReadFile,
    ReadRecord,
    ReadStatus,
    RecordRead,
    SaveDisks,
    TargetAdopted,
    TargetMade,
    UploadDisks,
    VaultAnswer,
    VaultRequest,
    VaultStatus,
    VerifyBackup,
)
from shared.model import DEFAULT_TENANT
from shared.providers.settings import CloudSettings
from shared.records.backups import Backup
from shared.runtime.clock import Clock
from shared.runtime.ids import ALPHABET
from shared.version import VERSION
from vault.copies.calls import Copies
from vault.engine.order_types import Access, CopyOrder, JobOrder, Order
from vault.engines import ANSWER_LIMIT_S, Engines
from vault.faults import EngineFault, error_of_input, error_of_job
from vault.jobs import EngineRequest, Jobs
from vault.locations import check_disks, check_file, check_ids, checked_url
from vault.source_routes import SourceRoutes
from vault.sources import Sources
from vault.target_files import KnownTarget, TargetFiles
from vault.target_watch import TargetWatch

log = logging.getLogger(__name__)

# 130 random bits in groups that people can copy from paper.
PASSPHRASE_GROUPS, PASSPHRASE_GROUP = 5, 5
# A replica waits this long for a backup of the control plane to be stored: that takes minutes over
# a slow link to the target.
KEEP_LIMIT_S = 290.0
# Leftovers are freed once nothing has come to them for a day.
SEARCH_PERIOD_S = 86400.0
# The result of a slow deletion is retained for its repetition, which retention sends each minute.
DELETION_RESULT_S = 600.0


class _ArchivedVm(Struct, frozen=True):
    """What is needed of ``ArchivedVm``, so that a vault of this release keeps later ones' too."""

    name: str = ""
    tenant: str = DEFAULT_TENANT


class _Record(Struct, frozen=True):
    vm: _ArchivedVm = _ArchivedVm()


class _Deletion(Struct):
    """A deletion in progress, or one whose result no caller has got yet."""

    result: Future[BackupsDeleted]
    expires_s: float = math.inf


class VaultService:
    """All that a vault does for replicas; called from several threads."""

    def __init__(
        self,
        engines: Engines,
        state_dir: Path,
        min_age_days: float,
        clock: Clock,
        clouds: CloudSettings | None = None,
    ) -> None:
        self._engines = engines
        self._state_dir = state_dir
        self._min_age_days = min_age_days
        self._clock = clock
        self._targets = TargetFiles(state_dir / "targets")
        self.watch = TargetWatch(self._targets, engines, clock)
        self.jobs = Jobs(engines, state_dir / "works", clock, self._order_of)
        self.copies = Copies(self._targets, engines, state_dir, min_age_days, clock)
        self._routes = SourceRoutes(state_dir / ".ssh", clouds)
        self.sources = Sources(self._routes, state_dir / "sources", clock)
        # By URL: when a target was searched for leftovers.
        self._searched_s: dict[str, float] = {}
        self._making = threading.Lock()
        self._adoptions: dict[AdoptTarget, Future[TargetAdopted]] = {}
        self._deleting = threading.Lock()
        self._deletions: dict[DeleteBackups, _Deletion] = {}
        self._answers: dict[type[Any], Callable[[Any], VaultAnswer]] = {
            ReadStatus: self._read_status,
            MakeTarget: self._make_target,
            AdoptTarget: self._adopt_target,
            ForgetTarget: self._forget_target,
            SaveDisks: self._save,
            OfferDisks: lambda asked: self._check(asked.work, asked),
            VerifyBackup: lambda asked: self._check(asked.work, asked),
            CheckCloud: self._check_cloud,
            UploadDisks: self._upload,
            EndJob: self._end_job,
            ReadRecord: self._read_record,
            DeleteBackups: self._delete,
            KeepFile: self._keep_file,
            ReadFile: self._read_file,
            CopyDisks: self._copy,
            SetCopy: self.copies.set_copy,
            StopCopy: self.copies.stop_copy,
            ReadCopy: self.copies.read_copy,
            FetchCopy: self.copies.fetch_copy,
            PollFetch: self.copies.poll_fetch,
            AdoptFetched: lambda asked: self._adopt_target(self.copies.adoption_of(asked), True),
            **dict.fromkeys(
                (ReadHostKey, ListVms, InspectGuests, ShutDownGuest, LockGuest, ReleaseGuest),
                self.sources.answer,
            ),
        }

    def clean_up(self) -> None:
        """End and free what nobody comes for."""
        self.jobs.clean_up()
        self.sources.clean_up()
        with self._deleting:
            for asked, deletion in list(self._deletions.items()):
                if deletion.expires_s < self._clock.boottime_s():
                    del self._deletions[asked]
        self._find_leftovers()
        passphrases = {each.url: each.passphrase for each in self._targets.all()}
        self._engines.free_leftovers(passphrases.get, self._clock.boottime_s())

    def _find_leftovers(self) -> None:
        """Search each directory now and then for what an earlier release has left there."""
        now_s = self._clock.boottime_s()
        for state in self.watch.states():
            known = self._targets.find(state.target)
            if known is None or state.free_bytes is None:
                continue
            if now_s - self._searched_s.get(known.url, -SEARCH_PERIOD_S) < SEARCH_PERIOD_S:
                continue
            self._searched_s[known.url] = now_s
            try:
                self._engines.start({"do": "find_leftovers", **known.access}, lambda _: None)
            except NovacronError as error:
                log.info("cleanup of %s is postponed: %s", known.url, error)
                del self._searched_s[known.url]

    def answer(self, request: VaultRequest) -> VaultAnswer:
        """Answer a request. Raises NovacronError."""
        return self._answers[type(request)](request)

    def _read_status(self, _: ReadStatus) -> VaultStatus:
        return VaultStatus(
            version=VERSION,
            at=self._clock.now(),
            min_age_days=self._min_age_days,
            targets=tuple(map(self.copies.with_copy, self.watch.states())),
        )

    def _make_target(self, asked: MakeTarget) -> TargetMade:
        url = checked_url(asked.url)
        check_ids(target=asked.target)
        with self._making:
            # A creation whose answer was lost is repeated, also under another id.
            known = self._targets.all()
            same = [each for each in known if each.url == url or each.target == asked.target]
            if any(each.is_used or each.url != url for each in same):
                message = f"{same[0].target} at {same[0].url} already contains backups"
                raise ValidationFailed((FieldError("/url", "not_empty", message),))
            self._targets.check_place(url, self._state_dir)
            passphrase = same[0].passphrase if same else _new_passphrase()
            made = KnownTarget(target=asked.target, url=url, passphrase=passphrase)
            self._targets.put(made)
            try:
                self._engines.ask({"do": "make", **made.access})
            except EngineFault as fault:
                if not same:
                    self._targets.drop(asked.target)
                if fault.code == "wrong_passphrase":
                    fault = EngineFault("not_empty", f"{url} already contains backups: adopt it")
                raise error_of_input(fault) from fault
        self.watch.check_now(asked.target)
        return TargetMade(passphrase=passphrase)

    def _adopt_target(self, asked: AdoptTarget, ends_copy: bool = False) -> TargetAdopted:
        """Adopt a target; a repeated call waits for the same result. A rescan keeps its copy."""
        known = KnownTarget(
            target=asked.target,
            url=checked_url(asked.url),
            passphrase=asked.passphrase.strip(),
            is_used=True,
        )
        check_ids(target=asked.target)
        self._targets.check_place(known.url, self._state_dir)
        self._targets.check_same(known)
        with self._making:
            adoption = self._adoptions.get(asked)
            if adoption is None:
                adoption = self._adoptions[asked] = Future()
                arguments = known, adoption, ends_copy
                threading.Thread(target=self._adopt, args=arguments, daemon=True).start()
        try:
            return adoption.result(ADOPTION_LIMIT_S)
        except NoResultYet:
            raise Unavailable("the vault is still scanning the target: retry") from None
        finally:
            if adoption.done():
                self._adoptions.pop(asked, None)

    def _adopt(self, known: KnownTarget, adoption: Future[TargetAdopted], ends_copy: bool) -> None:
        try:
            found = self._engines.ask({"do": "adopt", **known.access}, limit_s=None)
            old = self._targets.find(known.target)
            if ends_copy or old is None or old.access != known.access:
                self._targets.put(known)
            else:
                self._targets.change(known.target, is_used=True)
            self.copies.end_dropped()
            self._engines.on_change(known.url)
            series = tuple(
                _series(vm, entries) for vm, entries in found["series"].items() if entries
            )
        except EngineFault as fault:
            adoption.set_exception(error_of_input(fault))
        except BaseException as error:
            adoption.set_exception(error)
        else:
            self.watch.check_now(known.target)
            adoption.set_result(TargetAdopted(series=series))

    def _forget_target(self, asked: ForgetTarget) -> Accepted:
        self._targets.forget(asked.target)
        self.copies.end_dropped()
        return Accepted()

    def _save(self, asked: SaveDisks) -> VaultAnswer:
        if not asked.sizes_bytes:
            raise ValidationFailed((FieldError("/sizes_bytes", "missing", "names no disk"),))
        return self._backup_status(asked)

    def _copy(self, asked: CopyDisks) -> VaultAnswer:
        check_disks(asked.disks)
        return self._backup_status(asked)

    def _check_cloud(self, asked: CheckCloud) -> Accepted:
        self.sources.answer(asked)
        return Accepted()

    def _upload(self, asked: UploadDisks) -> VaultAnswer:
        if not asked.artifacts:
            raise ValidationFailed((FieldError("/artifacts", "missing", "names no disk"),))
        return self._check(asked.work, asked)

    def _backup_status(self, asked: SaveDisks | CopyDisks) -> VaultAnswer:
        known = self._targets.get(asked.target)
        if not known.is_used:
            self._targets.change(known.target, is_used=True)
        return self._check(asked.backup, asked)

    def _check(self, job_id: str, asked: EngineRequest) -> VaultAnswer:
        check_ids(work=job_id, vm=asked.vm, backup=asked.backup)
        return self.jobs.poll(job_id, asked)

    def _end_job(self, asked: EndJob) -> Accepted:
        check_ids(work=asked.work)
        self.jobs.end(asked.work)
        self.copies.end_fetch(asked.work)
        return Accepted()

    def _read_record(self, asked: ReadRecord) -> RecordRead:
        check_ids(vm=asked.vm, backup=asked.backup)
        access = self._targets.get(asked.target).access
        found = self._ask({"do": "record", **access, "vm": asked.vm, "backup": asked.backup})
        return RecordRead(record=found["record"].encode())

    def _delete(self, asked: DeleteBackups) -> BackupsDeleted:
        """Delete backups; a repeated call waits for the same result."""
        check_ids(vm=asked.vm)
        with self._deleting:
            deletion = self._deletions.get(asked)
            if deletion is None:
                self._check_not_deleting(asked)
                deletion = _Deletion(Future())
                arguments = asked, deletion
                threading.Thread(target=self._run_deletion, args=arguments, daemon=True).start()
                self._deletions[asked] = deletion
        try:
            deletion.result.exception(ANSWER_LIMIT_S)
        except NoResultYet:
            raise Unavailable("the vault is still processing this request: retry") from None
        with self._deleting:
            if self._deletions.get(asked) is deletion:
                del self._deletions[asked]
        return deletion.result.result()

    def _check_not_deleting(self, asked: DeleteBackups) -> None:
        """Raise Unavailable if a request relies on a backup that is about to be deleted."""
        for other, deletion in self._deletions.items():
            is_same_series = (other.target, other.vm) == (asked.target, asked.vm)
            doomed = set(other.backups).intersection(asked.relies_on)
            if is_same_series and doomed and not deletion.result.done():
                raise Unavailable(f"the vault is still deleting {min(doomed)}: retry")

    def _run_deletion(self, asked: DeleteBackups, deletion: _Deletion) -> None:
        try:
            deletion.result.set_result(self._delete_in_engine(asked))
        except BaseException as error:
            deletion.result.set_exception(error)
        deletion.expires_s = self._clock.boottime_s() + DELETION_RESULT_S

    def _delete_in_engine(self, asked: DeleteBackups) -> BackupsDeleted:
        access = self._targets.get(asked.target).access
        if self._engines.is_saving(access["url"], asked.vm):
            raise Unavailable(
                f"a backup of {asked.vm} is in progress: delete other backups when it has finished"
            )
        in_use = self.jobs.read_now(asked.target, asked.vm).intersection(asked.backups)
        retained = dict.fromkeys(in_use, "it is in use by a restore, an export or a verification")
        found = self._ask(
            {
                "do": "delete",
                **access,
                "vm": asked.vm,
                "backups": [backup for backup in asked.backups if backup not in in_use],
                "relies_on": list(asked.relies_on),
                "min_age_days": self._min_age_days,
            },
            limit_s=None,
        )
        return BackupsDeleted(
            deleted=tuple(found["deleted"]),
            kept=found["kept"] | retained,
            absent=tuple(found.get("absent", ())),
        )

    def _keep_file(self, asked: KeepFile) -> Accepted:
        check_file(asked.kind, asked.name)
        known = self._targets.get(asked.target)
        if not known.is_used:
            self._targets.change(known.target, is_used=True)
        retention = asked.retention or FileRetention()
        self._ask(
            {
                "do": "keep_file",
                **known.access,
                "kind": asked.kind,
                "name": asked.name,
                "data": base64.b64encode(asked.data).decode(),
                "rule": {
                    "keep": 1 if asked.retention else asked.keep,
                    "days": retention.days,
                    "first_name": retention.first_name,
                    "min_age_days": self._min_age_days,
                },
            },
            KEEP_LIMIT_S,
        )
        return Accepted()

    def _read_file(self, asked: ReadFile) -> FileRead:
        check_file(asked.kind, asked.name)
        access = self._targets.get(asked.target).access
        found = self._ask({"do": "read_file", **access, "kind": asked.kind, "name": asked.name})
        return FileRead(data=base64.b64decode(found["data"]))

    def _ask(self, order: Order, limit_s: float | None = ANSWER_LIMIT_S) -> Any:
        """Return an engine's result for short work. Raises NovacronError."""
        try:
            return self._engines.ask(order, limit_s)
        except EngineFault as fault:
            raise error_of_job(fault) from fault

    def _order_of(self, asked: EngineRequest, is_repeated: bool) -> JobOrder:
        access = self._targets.get(asked.target).access
        if isinstance(asked, SaveDisks):
            about = _about(asked.record)
            return {
                "do": "save",
                **access,
                "vm": asked.vm,
                "backup": asked.backup,
                "base": asked.base,
                "disks": asked.sizes_bytes,
                "record": asked.record.decode(),
                "vm_name": about.name,
                "tenant": about.tenant,
                "plan": asked.plan,
                "record_follows": asked.record_follows,
                "is_repeated": is_repeated,
            }
        if isinstance(asked, CopyDisks):
            return self._copy_order(asked, access)
        if isinstance(asked, UploadDisks):
            return {
                "do": "send",
                **access,
                "vm": asked.vm,
                "backup": asked.backup,
                "route": self._routes.to_cloud(asked.account),
                "artifacts": asked.artifacts,
            }
        if isinstance(asked, OfferDisks):
            return {
                "do": "offer",
                **access,
                "vm": asked.vm,
                "backup": asked.backup,
                "disks": asked.disks,
                "allow_damaged": asked.allow_damaged,
                "is_repeated": is_repeated,
            }
        return {
            "do": "verify",
            **access,
            "vm": asked.vm,
            "backup": asked.backup,
            "is_repeated": is_repeated,
        }

    def _copy_order(self, asked: CopyDisks, access: Access) -> CopyOrder:
        about = _about(asked.record)
        return {
            "do": "copy",
            **access,
            "vm": asked.vm,
            "backup": asked.backup,
            "route": self._routes.find(asked.place),
            "key": asked.key,
            "disks": [
                {"name": disk.name, "ref": disk.ref, "size_bytes": disk.size_bytes}
                for disk in asked.disks
            ],
            "at_rest": asked.at_rest,
            "snapshots": asked.snapshots,
            "record": asked.record.decode(),
            "vm_name": about.name,
            "tenant": about.tenant,
        }


# A replica waits longer for this than for any other answer: each VM of the target is opened.
ADOPTION_LIMIT_S = 600.0


def _about(record: bytes) -> _ArchivedVm:
    """Return what a VM's record says of it. Raises ValidationFailed."""
    if not record:
        return _ArchivedVm()
    try:
        return msgspec.json.decode(record, type=_Record).vm
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ValidationFailed((FieldError("/record", "bad_format", str(error)),)) from error


def _series(vm: str, entries: list[dict[str, Any]]) -> FoundSeries:
    """Return a VM's backups, oldest first; the newest tells its name and tenant."""
    newest = entries[-1]
    return FoundSeries(
        vm=vm,
        vm_name=newest.get("vm_name") or vm,
        tenant=newest.get("tenant") or DEFAULT_TENANT,
        backups=tuple(msgspec.convert(entry["backup"], Backup) for entry in entries),
    )


def _new_passphrase() -> str:
    groups = (
        "".join(secrets.choice(ALPHABET) for _ in range(PASSPHRASE_GROUP))
        for _ in range(PASSPHRASE_GROUPS)
    )
    return "-".join(groups)
