"""Defines the view of what automation will do once a restore is confirmed."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Vm


class PendingAction(Struct, frozen=True, kw_only=True):
    """Something that automation stops or deletes unless it is on hold.

    ``action`` is in words. ``at`` is null if it is due already. ``by`` is its author, as operations
    name it. ``remedy`` says how to prevent it. The VM may have been deleted, and have left backups.
    ``vm`` is empty for the control plane's own data.
    """

    vm: str
    vm_name: str
    tenant: str
    action: str
    at: datetime | None = None
    by: str
    remedy: str = ""


def pending_for_cluster(action: str, remedy: str) -> PendingAction:
    return PendingAction(
        vm="", vm_name="(control plane)", tenant="", action=action, by="leader", remedy=remedy
    )


def pending(
    vm: Vm, action: str, by: str, remedy: str = "", at: datetime | None = None
) -> PendingAction:
    return PendingAction(
        vm=vm.id, vm_name=vm.name, tenant=vm.tenant, action=action, at=at, by=by, remedy=remedy
    )


class UnrecordedVmView(Struct, frozen=True, kw_only=True):
    """A VM that ``nodes`` have and the restored records lack. ``group`` is its VM group.

    Without ``has_copy``, little is known about it, and its domain can only be adopted.
    """

    id: str
    name: str
    tenant_name: str
    nodes: tuple[str, ...]
    is_running: bool
    has_copy: bool
    addresses: tuple[str, ...]
    group: str


class RestoreReview(Struct, frozen=True, kw_only=True):
    """The last restore, which began ``epoch``, and what its confirmation will allow.

    ``actions`` are sorted by tenant and VM. If there are too many, ``actions_total`` is larger, and
    the list has the earliest. ``recovering``: some nodes have not reported, so the lists are
    incomplete, and the restore cannot be confirmed yet.
    """

    epoch: int
    backup_at: datetime
    restored_at: datetime
    recovering: bool
    awaits_review: bool
    actions: tuple[PendingAction, ...]
    actions_total: int
    unrecorded: tuple[UnrecordedVmView, ...]


class RestoreConfirmation(Struct, frozen=True, kw_only=True):
    """``epoch`` is that of the review; if given, no later restore is confirmed by mistake."""

    epoch: int | None = None
