"""Defines the calls by which replicas direct a vault, and how nodes bring and fetch data there.

A vault has one port, with mTLS. A replica sends ``CALL_MAGIC``, then a request: four bytes of
length, most significant first, and MessagePack; the answer has the same form. A node sends what
any relay sends (``shared/relay/link.py``), with a token that the vault made for one disk of one
piece of work. From then on both ends speak NBD through the relay: for a backup the vault is the
client, for a restore the server. A replica that exports a backup connects as a restoring node does.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.messages.buckets import BucketAnswer, BucketRequest
from shared.messages.source_calls import SourceAnswer, SourceRequest
from shared.model import Problem
from shared.parts.cloud_instance import Account
from shared.parts.cluster.buckets import CopyState
from shared.records.backups import Backup
from shared.text.open_enum import OpenEnum

CALL_MAGIC = b"nvc1"
# The record of a VM, and an index of thousands of backups, are far smaller.
CALL_BYTES_MAX = 64 * 1024 * 1024
VAULT_PORT = 8446


class VaultPlace(Struct, frozen=True, kw_only=True):
    """Where a node brings or fetches data: the vault's name, by which it is verified, and its
    ``host:port``.
    """

    name: str
    address: str


# Requests.


class ReadStatus(Struct, frozen=True, kw_only=True, tag="status"):
    """Answered with ``VaultStatus``."""


class MakeTarget(Struct, frozen=True, kw_only=True, tag="make_target"):
    """Make a target, which has to be empty. Answered with ``TargetMade``; a repeated request gets
    the same passphrase until the target is used.
    """

    target: str
    url: str


class AdoptTarget(Struct, frozen=True, kw_only=True, tag="adopt_target"):
    """Take over a target that another vault has made. Answered with ``TargetAdopted``."""

    target: str
    url: str
    passphrase: str

    def __repr__(self) -> str:
        return f"AdoptTarget(target={self.target!r}, …)"  # the passphrase stays out of logs


class ForgetTarget(Struct, frozen=True, kw_only=True, tag="forget_target"):
    """Forget a target with its passphrase; its backups stay where they are. Answered with
    ``Accepted``.
    """

    target: str


class SaveDisks(Struct, frozen=True, kw_only=True, tag="save"):
    """Begin a backup, or poll it: answered with ``VaultJobState`` at any time.

    ``base`` is the backup that unchanged parts are taken from; empty to read everything.
    ``sizes_bytes`` are the disks, by name; ``record`` is the VM's, as ``ArchivedVm`` in JSON;
    ``plan`` is the id of the plan that asked, and comes back with an adopted target. The work ends
    by itself when all disks were read, or when a node's connection breaks. After a restart of the
    vault it has failed.

    ``record_follows``: the record lacks the TPM state and UEFI variables, which are read with the
    disks. The backup is committed only with the record of a later request without this flag.
    """

    target: str
    vm: str
    backup: str
    base: str = ""
    sizes_bytes: dict[str, int]
    record: bytes = b""
    plan: str = ""
    record_follows: bool = False

    def __repr__(self) -> str:
        return f"SaveDisks(backup={self.backup!r}, …)"  # the TPM state stays out of logs


class OfferDisks(Struct, frozen=True, kw_only=True, tag="offer"):
    """Offer disks of a backup for reading, until ``EndJob``. Answered with ``VaultJobState``.

    ``work`` is the id of the restore's operation. QEMU opens a disk again at each start of its
    guest and after each cut, so a token admits any number of connections, also at the same time.
    ``allow_damaged``: also disks that have lost data, with zeros in its place.
    ``for_export``: a replica reads the disks, and the offer soon ends unless it is polled or read.
    ``expires``: it ends as soon, but a node reads them. A vault of 0.7 keeps it for a week.
    """

    target: str
    vm: str
    backup: str
    work: str
    disks: tuple[str, ...]
    allow_damaged: bool = False
    for_export: bool = False
    expires: bool = False


class VerifyBackup(Struct, frozen=True, kw_only=True, tag="verify"):
    """Read a whole backup and compare it with its checksums. Answered with ``VaultJobState``."""

    target: str
    vm: str
    backup: str
    work: str


class CheckCloud(Struct, frozen=True, kw_only=True, tag="check_cloud"):
    """Log in at a cloud, and check that the vault may call the hosts for an upload. Answered with
    ``Accepted``. Refused as a request to an import source is.
    """

    account: Account


class UploadDisks(Struct, frozen=True, kw_only=True, tag="upload"):
    """Begin to write disks of a backup to a cloud, or poll that. Answered with ``VaultJobState``.

    ``artifacts`` are by disk: the ids of EBS snapshots to fill and complete, or that of one Glance
    image. The vault never stores the account, so after its restart only a repeated request
    continues the job, which skips what is complete. A retryable failure is reported once; the next
    request tries again.
    """

    target: str
    vm: str
    backup: str
    work: str
    account: Account
    artifacts: dict[str, str]


class EndJob(Struct, frozen=True, kw_only=True, tag="end_work"):
    """End a piece of work by its id (a backup's own id, or ``work``). An unfinished backup is
    discarded. Answered with ``Accepted``, also if there is none.
    """

    work: str


class ReadRecord(Struct, frozen=True, kw_only=True, tag="read_record"):
    """Answered with ``RecordRead``."""

    target: str
    vm: str
    backup: str


class DeleteBackups(Struct, frozen=True, kw_only=True, tag="delete"):
    """Answered with ``BackupsDeleted``: the vault refuses to delete what is younger than its own
    configuration allows, by its own clock. A repeated request joins a deletion in progress.

    ``relies_on`` are the backups that make these dispensable: if one is absent, nothing is deleted.
    A vault of 0.7 does not check that.
    """

    target: str
    vm: str
    backups: tuple[str, ...]
    relies_on: tuple[str, ...] = ()


class FileRetention(Struct, frozen=True, kw_only=True):
    """Retains the newest file, and all from the last ``days`` days on which any was written.

    Files whose names sort before ``first_name`` are neither counted nor deleted.
    """

    days: int = 0
    first_name: str = ""


class KeepFile(Struct, frozen=True, kw_only=True, tag="keep_file"):
    """Store a small file in a target, encrypted as backups are: a backup of the control plane, or
    the screenshot of a verified guest. Answered with ``Accepted``. The newest ``keep`` of its
    ``kind`` are retained, as are all that are younger than the vault's minimum age.
    ``retention`` replaces ``keep``, except in a vault of 0.7, which does not know it.
    """

    target: str
    kind: str
    name: str
    data: bytes
    keep: int = 30
    retention: FileRetention | None = None


class ReadFile(Struct, frozen=True, kw_only=True, tag="read_file"):
    """Read what ``KeepFile`` has stored. Answered with ``FileRead``."""

    target: str
    kind: str
    name: str


VaultRequest = (
    ReadStatus
    | MakeTarget
    | AdoptTarget
    | ForgetTarget
    | SaveDisks
    | OfferDisks
    | VerifyBackup
    | CheckCloud
    | UploadDisks
    | EndJob
    | ReadRecord
    | DeleteBackups
    | KeepFile
    | ReadFile
    | SourceRequest
    | BucketRequest
)


# Answers.


class TargetState(Struct, frozen=True, kw_only=True):
    """``problem`` is why a target cannot be used now, empty if it can.

    ``disks`` are the physical disks below its directory, if known.
    """

    target: str
    url: str
    free_bytes: int | None = None
    problem: str = ""
    disks: tuple[str, ...] | None = None
    copy: CopyState | None = None


class VaultStatus(Struct, frozen=True, kw_only=True, tag="status"):
    """``min_age_days`` is the least age at which the vault deletes a backup; ``at`` is its time."""

    version: str
    at: datetime
    min_age_days: float
    targets: tuple[TargetState, ...] = ()


class TargetMade(Struct, frozen=True, kw_only=True, tag="target_made"):
    passphrase: str

    def __repr__(self) -> str:
        return "TargetMade(…)"  # the passphrase stays out of logs


class FoundSeries(Struct, frozen=True, kw_only=True):
    """All backups of one VM in an adopted target; its name and tenant are those of the newest."""

    vm: str
    vm_name: str
    tenant: str
    backups: tuple[Backup, ...]


class TargetAdopted(Struct, frozen=True, kw_only=True, tag="target_adopted"):
    series: tuple[FoundSeries, ...]


class Stage(OpenEnum):
    """WAITING: for the node's connections. WORKING: data is being read or offered."""

    WAITING = "waiting"
    WORKING = "working"
    DONE = "done"
    FAILED = "failed"
    UNKNOWN = "unknown"


class VaultJobState(Struct, frozen=True, kw_only=True, tag="work"):
    """``tokens`` are by disk; for ``SaveDisks`` each admits one connection. There are none
    until the target was opened, so ask again. ``backup`` is the finished one.

    ``base_missing``: the target no longer has the base, so that everything has to be read: the
    work has not begun. An offer can go on with a ``problem``: a part of a disk is damaged.
    ``awaits_record`` confirms ``SaveDisks.record_follows``, which a vault of 0.6 ignores.
    ``admits_replicas`` confirms ``OfferDisks.for_export``, which a vault of 0.7 ignores.
    """

    stage: Stage
    tokens: dict[str, str] = {}
    bytes_done: int = 0
    bytes_total: int = 0
    base_missing: bool = False
    backup: Backup | None = None
    problem: Problem | None = None
    awaits_record: bool = False
    admits_replicas: bool = False

    def __repr__(self) -> str:
        return f"VaultJobState(stage={self.stage!r}, …)"  # the tokens stay out of logs


class RecordRead(Struct, frozen=True, kw_only=True, tag="record"):
    record: bytes

    def __repr__(self) -> str:
        return "RecordRead(…)"  # the TPM state stays out of logs


class FileRead(Struct, frozen=True, kw_only=True, tag="file"):
    data: bytes


class BackupsDeleted(Struct, frozen=True, kw_only=True, tag="deleted"):
    """``kept`` has the reason for each backup that stays. ``absent`` are those of ``relies_on``
    that the target does not have.
    """

    deleted: tuple[str, ...] = ()
    kept: dict[str, str] = {}
    absent: tuple[str, ...] = ()


class Accepted(Struct, frozen=True, kw_only=True, tag="accepted"):
    pass


class Refused(Struct, frozen=True, kw_only=True, tag="refused"):
    problem: Problem


VaultAnswer = (
    VaultStatus
    | TargetMade
    | TargetAdopted
    | VaultJobState
    | RecordRead
    | FileRead
    | BackupsDeleted
    | Accepted
    | Refused
    | SourceAnswer
    | BucketAnswer
)
