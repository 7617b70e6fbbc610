"""Defines the requests and answers about the backups of VMs."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from controlplane.features.backups.anomaly import held_backups
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import PageQuery
from controlplane.state.cluster_state import ClusterState
from shared.model import DISKS_MAX
from shared.parts.firewall import GroupNames
from shared.parts.live.changes import Link
from shared.records.backups import (
    Backup,
    BackupFailure,
    BackupMode,
    BackupPlan,
    BackupSeries,
    BackupTarget,
    Judgement,
    Verification,
)
from shared.records.spec_patch import LabelChanges, SpecParts
from shared.text.names import Name, Reference


class BackupQuery(PageQuery, frozen=True, kw_only=True):
    """``vm``: a VM's id or name, also of a deleted one."""

    vm: Reference | None = None
    target: Reference | None = None


class NewBackup(Struct, frozen=True, kw_only=True):
    """``target``: by default the target of the VM's plan, or the only target."""

    target: Reference | None = None


class VerifyOrder(Struct, frozen=True, kw_only=True):
    """``boot``: after reading all data, also boot a test VM from the backup, without a network."""

    boot: bool = False


class RestoreInto(enum.StrEnum):
    NEW_VM = "new-vm"
    SAME_VM = "same-vm"
    VOLUME = "volume"


class RestoreOrder(Struct, frozen=True, kw_only=True):
    """How to restore a backup.

    A new VM has its own id, MACs and addresses, or, with ``keep_addresses``, those of the backed-up
    one. ``spec`` is a merge patch over the backed-up VM's spec, and ``labels`` over its labels.
    ``pool``: the storage pool for all disks. With ``start`` false, it stays stopped. With
    ``at_once``, the guest starts within seconds and reads from the backup, while its disks are
    copied to its node; until then it cannot migrate.

    NICs in ``spec`` keep the security groups of those that they replace. ``groups`` gives all NICs
    other ones, and ``unfiltered`` none. ``link`` is the link state of all NICs; by default the
    backed-up one.

    Over the same VM, which must be stopped, only ``disks`` are replaced, by default all. Its
    current disks are kept as a snapshot for as long as those of a deleted VM, and until the guest
    has run for ten minutes. It keeps its present settings and link states, unless ``link`` is down.

    As a volume, one ``disk`` is restored, which is then attached to the VM ``attach_to``.

    Damaged disks are rejected. With ``allow_damaged``, they are restored with zeros in place of the
    lost data.

    ``name``: the name of the new VM or volume.
    """

    into: RestoreInto = RestoreInto.NEW_VM
    name: Name | None = None
    spec: SpecParts | None = None
    labels: LabelChanges | UnsetType | None = UNSET
    pool: Name | None = None
    keep_addresses: bool = False
    start: bool = True
    at_once: bool = False
    disks: Annotated[tuple[Name, ...], Meta(max_length=DISKS_MAX)] = ()
    disk: Name | None = None
    attach_to: Reference | None = None
    allow_damaged: bool = False
    groups: GroupNames = ()
    unfiltered: bool = False
    link: Link | UnsetType = UNSET


class BackupView(Struct, frozen=True, kw_only=True):
    """A backup. ``vm_exists``: the backed-up VM still exists. ``why_full`` is the reason why
    everything was read although an earlier backup exists. ``read_bytes`` were read from the disks,
    ``kept_bytes`` were added to the target. ``plan`` is null for a backup outside any plan.
    ``off_site``: it is whole in the bucket that has its target's copy.
    ``check_failure``: the last verifications could not run, which says nothing about the backup.
    ``many_moments``: an import's copy of a running guest, which is not crash-consistent and can be
    tested but not restored. ``missing_disks``: the backup lacks these disks, which another tool had
    attached to the guest. ``judgement`` is null for a backup that was not compared with earlier
    ones yet. ``held_by``: this backup cannot be deleted until that unusual one, which may be
    itself, is accepted, or before ``held_until``.
    """

    id: str
    vm: str
    vm_name: str
    vm_exists: bool
    tenant: str
    target: str
    target_name: str
    at: datetime
    mode: BackupMode
    why_full: str
    disks: tuple[str, ...]
    size_gib: int
    quiesced: bool
    read_bytes: int
    kept_bytes: int
    took_s: float
    plan: str | None
    plan_name: str | None
    verification: Verification | None
    check_failure: BackupFailure | None
    off_site: bool
    many_moments: bool
    missing_disks: tuple[str, ...]
    judgement: Judgement | None
    held_by: str | None
    held_until: datetime | None


class BackupList(Struct, frozen=True, kw_only=True):
    items: tuple[BackupView, ...]
    next_cursor: str | None
    revision: str


def backup_view(
    state: ClusterState, series: BackupSeries, backup: Backup, now: datetime
) -> BackupView:
    outlier = held_backups(series.backups, now).get(backup.id)
    vm, target = state.vms.get(series.vm), state.find(BackupTarget, series.target)
    plan = state.find(BackupPlan, backup.plan) if backup.plan else None
    return view_from(
        BackupView,
        backup,
        vm=series.vm,
        vm_name=series.vm_name if vm is None or vm.record.deleting else vm.record.name,
        vm_exists=vm is not None and not vm.record.deleting,
        tenant=series.tenant,
        target=series.target,
        target_name="" if target is None else target.name,
        off_site=backup.off_site and target is not None and target.copy is not None,
        plan=backup.plan or None,
        held_by=None if outlier is None else outlier.id,
        held_until=outlier.judgement.until if outlier and outlier.judgement else None,
        plan_name=None if plan is None else plan.name,
    )
