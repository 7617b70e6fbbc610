"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..secret import Secret


class Schedule(Struct, frozen=True):
    at: tuple[str, ...] = ()
    days: tuple[str, ...] = ()
    timezone: str = ""
    window_min: int = 0


class Keep(Struct, frozen=True):
    last: int = 0
    daily: int = 0
    weekly: int = 0
    monthly: int = 0


class BackupPlanView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    description: str = ""
    labels: dict[str, str] = {}
    tenants: tuple[str, ...] = ()
    tenant_names: tuple[str, ...] = ()
    targets: tuple[str, ...] = ()
    target_names: tuple[str, ...] = ()
    schedule: Schedule = Schedule()
    keep: Keep = Keep()
    alarm_h: int = 0
    verify_days: int = 0
    boot: bool = False
    paused: bool = False
    vms: int = 0
    next_at: datetime | None = None


class BucketPlace(Struct, frozen=True):
    url: str = ""
    endpoint: str = ""
    region: str = ""


class Protection(Struct, frozen=True):
    check: str = ""
    verdict: str = ""
    detail: str = ""


class CopyFinding(Struct, frozen=True):
    at: datetime | None = None
    detail: str = ""


class CopyState(Struct, frozen=True):
    place: BucketPlace = BucketPlace()
    since: datetime | None = None
    mib_per_s: int = 0
    allow_unprotected: bool = False
    revision: str = ""
    manifest_at: datetime | None = None
    pending_bytes: int | None = None
    stored_bytes: int | None = None
    compared_at: datetime | None = None
    protection: tuple[Protection, ...] = ()
    problems: tuple[str, ...] = ()
    findings: tuple[CopyFinding, ...] = ()


class BackupTargetView(Secret, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    vault: str = ""
    vault_name: str = ""
    url: str = ""
    free_bytes: int | None = None
    problem: str | None = None
    copy: CopyState | None = None
    passphrase: str | None = None


class Verification(Struct, frozen=True):
    at: datetime | None = None
    booted: bool = False
    problem: str = ""
    damaged: bool = False
    screenshot: str = ""


class BackupFailure(Struct, frozen=True):
    at: datetime | None = None
    code: str = ""
    detail: str = ""
    count: int = 0


class Judgement(Struct, frozen=True):
    verdict: str = ""
    reason: str = ""
    usual_read_bytes: int = 0
    usual_kept_bytes: int = 0
    holds: tuple[str, ...] = ()
    until: datetime | None = None
    accepted: bool = False


class BackupView(Struct, frozen=True):
    id: str = ""
    vm: str = ""
    vm_name: str = ""
    vm_exists: bool = False
    tenant: str = ""
    target: str = ""
    target_name: str = ""
    at: datetime | None = None
    mode: str = ""
    why_full: str = ""
    disks: tuple[str, ...] = ()
    size_gib: int = 0
    quiesced: bool = False
    read_bytes: int = 0
    kept_bytes: int = 0
    took_s: float | None = None
    plan: str | None = None
    plan_name: str | None = None
    verification: Verification | None = None
    check_failure: BackupFailure | None = None
    off_site: bool = False
    many_moments: bool = False
    missing_disks: tuple[str, ...] = ()
    judgement: Judgement | None = None
    held_by: str | None = None
    held_until: datetime | None = None


class VaultView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    address: str = ""
    version: str = ""
    expires_at: datetime | None = None
    problem: str | None = None


class LackingVm(Struct, frozen=True):
    lack: str = ""
    vm: str = ""
    vm_name: str = ""
    tenant: str = ""
    target_names: tuple[str, ...] = ()
    last_at: datetime | None = None
    detail: str = ""


class BackupSummary(Struct, frozen=True):
    vms: int = 0
    planned: int = 0
    backed_up: int = 0
    overdue: int = 0
    failing: int = 0
    no_backup_yet: int = 0
    first_due_at: datetime | None = None
    without_data: int = 0
    no_plan: int = 0
    items: tuple[LackingVm, ...] = ()


class LastBackups(Struct, frozen=True):
    vms: dict[str, datetime | None] = {}


class BucketCopyPlan(Struct, frozen=True):
    protection: tuple[Protection, ...] = ()
    pending_bytes: int = 0


class RecoveryPoint(Struct, frozen=True):
    at: datetime | None = None
    vault: str = ""
    size_bytes: int = 0
    backups: int = 0


class BucketRecoveryPlan(Struct, frozen=True):
    points: tuple[RecoveryPoint, ...] = ()
    chosen: RecoveryPoint = RecoveryPoint()
    free_bytes: int = 0
    notes: tuple[str, ...] = ()
