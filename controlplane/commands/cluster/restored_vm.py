"""Converts a VM's record from a backup or a record copy into one of the new epoch. Pure."""

from __future__ import annotations

from collections.abc import Container
from datetime import datetime

from msgspec.structs import replace

from controlplane.commands.vm.lazy_disks import with_own_files
from shared.derived.start_order import START_ALLOWED
from shared.derived.vm_properties import (
    ON_ITS_NODE,
    is_watched,
    may_have_run,
    nodes_of,
    reverts_disks,
    stopped_move_of,
    switches_pool,
)
from shared.journals.backups import BackupClaim
from shared.journals.imports import Hold
from shared.journals.peers import LEAVING_STAGES, Transit
from shared.model import Power, Vm
from shared.parts.live.changes import ChangeKind
from shared.parts.restores import Unproven
from shared.records.deleted import Deleted


def restored_vm(vm: Vm, floor: int, now: datetime, following: Container[str] = ()) -> Vm:
    """Keep a VM's desired state and its nodes; hold back all other activity.

    Migrations and cleanups must first wait for the nodes' reports. A VM that is being deleted
    keeps its pending cleanups. ``following`` are the restores whose guests still read from a vault.
    """
    if vm.cloud is not None:
        # It may have been created, or released, since: so it is searched, and not deleted.
        launch = vm.cloud.launch and replace(vm.cloud.launch, attempts=floor)
        return replace(vm, deleting=False, cloud=replace(vm.cloud, launch=launch))
    status, claim = vm.status, None if stopped_move_of(vm) else vm.status.backup
    follows = claim is not None and claim.operation in following
    if follows and vm.disks.lazy and vm.disks_before is None:
        # Its disks may have begun to follow since the backup: then they have these files.
        vm = with_own_files(vm)
    # Files created since the backup also have numbers.
    disks = replace(vm.disks, change=max(vm.disks.change, floor))
    if not switches_pool(vm):
        disks = replace(disks, move=None)  # its operation ends, and its node deletes the copies
    before = vm.disks_before
    if before is not None and reverts_disks(vm):
        before = replace(before, state=disks)
    vm = _with_holds(vm)
    # A backup that was taken during a recovery has the generation of the one before.
    generation = None if status.unproven is None else status.unproven.generation
    generation = status.generation if generation is None else generation
    return replace(
        vm,
        updated_at=now,
        temporary=False,  # Its operation has ended, and will not delete it.
        deletion=vm.deletion and replace(vm.deletion, is_restored=True),
        disks=disks,
        disks_before=before,
        # Later changes may have replaced it, so the record only follows the guest.
        live_change=vm.live_change and replace(vm.live_change, kind=ChangeKind.OBSERVE),
        request=None,
        request_number=max(vm.request_number, floor),
        status=replace(
            status,
            generation=max(status.generation, floor),
            answered_request=max(status.answered_request, floor),
            observed_revision=0,
            crashes=0,
            not_before=None,
            fault=None,
            migration=None,
            backup=claim if follows else _lasting_claim(vm, claim),
            leftovers=status.leftovers if vm.deleting else (),
            has_run=may_have_run(vm),
            rests_on="",
            start_order=None,
            resume=None,  # A guest may have run since.
            # The nodes' reports locate a VM that another tool had migrated, like any other.
            conditions=tuple(
                condition
                for condition in status.conditions
                if condition.type not in (ON_ITS_NODE, START_ALLOWED)
            ),
            # A domain that is only watched is never started, so its location needs no proof.
            unproven=None
            if is_watched(vm)
            else Unproven(nodes=nodes_of(vm), generation=generation),
        ),
    )


def _lasting_claim(vm: Vm, claim: BackupClaim | None) -> BackupClaim | None:
    """Keep a new VM from starting if its disks were still being restored or cloned."""
    if claim is None or may_have_run(vm):
        return None
    if vm.transit is not None or vm.old_self is not None:
        return claim  # Its peer or its import decides what becomes of it.
    return replace(claim, operation="") if claim.restores else None


def _with_holds(vm: Vm) -> Vm:
    """Return a restored VM whose guest may also belong to another tool or cluster."""
    if vm.adoption is not None and vm.adoption.created:
        # Its node tells whether it was released: it may also have refused that.
        vm = replace(vm, adoption=None)
    if vm.old_self is not None and vm.old_self.hold is not Hold.BACK:
        # Its old guest may have been started again since, or have been stopped.
        vm = replace(vm, old_self=replace(vm.old_self, hold=Hold.RESTORED))
    if vm.transit is not None:
        vm = _in_transit(vm, vm.transit)
    return vm


def _in_transit(vm: Vm, transit: Transit) -> Vm:
    if transit.arrival is not None:
        arrival = replace(transit.arrival, is_doubtful=True)
        return replace(vm, transit=replace(transit, arrival=arrival))
    if transit.stage in LEAVING_STAGES:
        # Only the node that had it last tells whether it has left since, and that may be gone.
        vm = replace(vm, spec=replace(vm.spec, power=Power.STOPPED))
    return vm if transit.why_held else replace(vm, transit=None)


def restored_deleted(deleted: Deleted, floor: int, now: datetime) -> Deleted:
    """Have a deleted VM or volume come back with numbers and holds as if it had been restored."""
    if (vm := deleted.vm) is None:
        assert deleted.volume is not None, "it is a VM or a volume"
        change = max(deleted.volume.change, floor)
        return replace(deleted, volume=replace(deleted.volume, change=change))
    restored = restored_vm(vm, floor, now)
    # A purge deletes the copies of an unfinished move.
    disks = replace(restored.disks, move=vm.disks.move)
    status = replace(restored.status, unproven=None, attempt=None, generation=vm.status.generation)
    return replace(deleted, vm=replace(restored, disks=disks, status=status))
