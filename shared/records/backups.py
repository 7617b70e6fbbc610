"""Defines the records of backups: vaults, targets, plans, and the index of what there is.

The index can be rebuilt from a target alone (``AdoptTarget`` in ``shared/messages/vault.py``): a
backup contains the record of its VM.
"""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct, field

from shared.model import DEFAULT_TENANT, Record, Vm
from shared.parts.cluster.buckets import CopyState
from shared.parts.schedules import Schedule
from shared.text.names import Labels, Name, OneLine
from shared.text.open_enum import OpenEnum

VAULTS_MAX = 16
TARGETS_MAX = 64
PLANS_MAX = 200
# Of one VM in one target. Each is some 200 bytes of one record.
BACKUPS_MAX = 400


class BackupMode(OpenEnum):
    FULL = "full"
    INCREMENTAL = "incremental"
    UNKNOWN = "unknown"


class Verification(Struct, frozen=True, kw_only=True, gc=False):
    """``booted``: a test VM from the backup started and responded; some guests cannot respond.
    ``problem`` is why the backup is not good, empty if it is. ``damaged``: the vault has found
    wrong or missing data. Without it, a ``problem`` is from a check by an earlier release, which
    may have failed for any reason. ``screenshot`` is the name of the picture that the vault keeps.
    """

    at: datetime
    booted: bool = False
    problem: str = ""
    damaged: bool = False
    screenshot: str = ""


class BackupFailure(Struct, frozen=True, kw_only=True, gc=False):
    """Consecutive failed attempts; ``detail`` is the reason for the last failure."""

    at: datetime
    code: str
    detail: str
    count: int = 1


class Verdict(OpenEnum):
    USUAL = "usual"
    UNUSUAL = "unusual"
    NOT_JUDGED = "not_judged"
    UNKNOWN = "unknown"


class Judgement(Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """How a backup compares with the earlier ones of its VM. ``reason`` is why it is not judged.

    An unusual backup ``holds`` the last ones before it: they are not deleted before ``until``,
    unless it is ``accepted``.
    """

    verdict: Verdict
    reason: str = ""
    usual_read_bytes: int = 0
    usual_kept_bytes: int = 0
    holds: tuple[str, ...] = ()
    until: datetime | None = None
    accepted: bool = False


class Increment(Struct, frozen=True, gc=False):
    """The figures of an incremental backup, which was made ``gap_s`` after the one before."""

    read_bytes: int
    kept_bytes: int
    gap_s: int


class Backup(Struct, frozen=True, kw_only=True, gc=False):
    """One backup. Each needs no other one, however little was read for it.

    ``why_full`` is the reason why everything was read although an earlier backup exists.
    ``read_bytes`` were read from the disks, ``kept_bytes`` were added to the target. ``plan`` is
    the id of the plan that made it; without one, it stays until somebody deletes it.
    ``off_site``: it is whole in the bucket that has its target's copy.
    ``check_failure``: it could not be checked since ``verification``, which proves nothing.
    ``many_moments``: it was copied from a guest at an import source while that ran, so that its
    parts do not fit together. ``missing_disks``: disks that the guest had and the backup lacks,
    because another tool had attached them.
    """

    id: str
    at: datetime
    mode: BackupMode
    why_full: str = ""
    disks: tuple[str, ...] = ()
    size_gib: int = 0
    quiesced: bool = False
    read_bytes: int = 0
    kept_bytes: int = 0
    took_s: float = 0.0
    plan: str = ""
    verification: Verification | None = None
    check_failure: BackupFailure | None = None
    off_site: bool = False
    many_moments: bool = False
    missing_disks: tuple[str, ...] = ()
    judgement: Judgement | None = None


class BackupSeries(Record, frozen=True, kw_only=True):
    """The backups of one VM in one target, oldest first. Its id is ``series_id``.

    It outlives the VM. ``base`` is the backup whose checkpoint the VM's disks have: the next one
    reads what has changed since. ``base_change`` is the number of the disks' last change then.
    ``failure`` is None after a good backup. ``expired``: the VM was a self-test's, and all its
    backups are deleted as soon as their vault allows it. ``history`` is what new backups are
    compared with; it outlasts pruning, and has no outlier that nobody has accepted.
    ``full_bytes`` were read by the last full backup.
    """

    vm: str
    vm_name: str
    tenant: str = DEFAULT_TENANT
    target: str
    backups: tuple[Backup, ...] = ()
    base: str = ""
    base_change: int = 0
    failure: BackupFailure | None = None
    expired: bool = False
    history: tuple[Increment, ...] = ()
    full_bytes: int = 0


class ArchivedVm(Struct, frozen=True, kw_only=True):
    """A VM as a backup contains it, in JSON: its record, and the name of its tenant.

    Its status is that of the moment of the backup, and of no use for a restore. ``tpm_state`` is
    swtpm's file, and ``env`` a container's environment; only the archive is encrypted, so that its
    passphrase is all that a restore needs.
    """

    vm: Vm
    tenant_name: str = ""
    tpm_state: bytes = b""
    env: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"ArchivedVm(vm={self.vm.id!r}, …)"


def lack_of(missing_disks: tuple[str, ...]) -> str:
    """Say which disks a backup lacks."""
    return f"the backup does not include disks attached by another tool: {', '.join(missing_disks)}"


def series_id(vm_id: str, target_id: str) -> str:
    return f"{vm_id}.{target_id}"


def checkpoint_name(backup_id: str) -> str:
    """Return the name of the checkpoint, and of the dirty bitmap, that a backup begins."""
    return f"novacron-{backup_id}"


class Vault(Record, frozen=True, kw_only=True):
    """A machine that keeps backups. ``address`` is where nodes and replicas reach it.

    ``serial`` is that of its newest certificate. ``problem`` is why it cannot be used now.
    """

    name: Name
    created_at: datetime
    address: str
    serial: str = ""
    expires_at: datetime | None = None
    version: str = ""
    problem: str = ""


class BackupTarget(Record, frozen=True, kw_only=True):
    """A place for backups that a vault writes to: a directory of its own, or ``ssh://…``.

    Its passphrase is known to the vault alone, and to whoever wrote it down at the creation.
    ``control_plane_at`` is the time of the control plane's last daily backup there, and
    ``control_plane_newest_at`` that of any; changes are backed up ``control_plane_interval_s``
    after that. ``disks`` are the physical disks below its directory, as the vault reports them;
    None if unknown. ``copy`` is its copy in a bucket, also as the vault reports it.
    """

    name: Name
    created_at: datetime
    vault: str
    url: str
    free_bytes: int | None = None
    problem: str = ""
    control_plane_at: datetime | None = None
    control_plane_newest_at: datetime | None = None
    control_plane_interval_s: int = 0
    disks: tuple[str, ...] | None = None
    copy: CopyState | None = None


Count = Annotated[int, Meta(ge=0, le=BACKUPS_MAX)]


class Keep(Struct, frozen=True, kw_only=True, gc=False):
    """A plan's retention: the number of latest, daily, weekly and monthly backups to keep."""

    last: Count = 3
    daily: Count = 7
    weekly: Count = 4
    monthly: Count = 6


class BackupPlan(Record, frozen=True, kw_only=True):
    """Backs up matching VMs: those with all of ``labels``, in ``tenants`` (ids), by default any.

    ``alarm_h``: an alert fires when a VM of the plan has had no good backup for so long.
    ``verify_days``: each VM's newest backup is checked so often; 0 for never. ``boot``: a guest of
    it is started for that.
    """

    name: Name
    created_at: datetime
    description: OneLine = ""
    labels: Labels = field(default_factory=dict)
    tenants: tuple[str, ...] = ()
    targets: tuple[str, ...]
    schedule: Schedule = Schedule()
    keep: Keep = Keep()
    alarm_h: int = 50
    verify_days: int = 0
    boot: bool = False
    paused: bool = False
