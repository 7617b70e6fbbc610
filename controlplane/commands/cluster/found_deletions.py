"""Follows the deletions and undeletes that a restore has lost, by what the nodes report.

Generations order these events: a deletion's number exceeds all generations before it, and an
undelete continues from that number. A copy's ``as_of`` does not, since a restored leader also
writes copies of outdated records. Nothing here deletes a file or stops a guest.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.copied_records import put_images, put_secrets
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.cluster.restored_vm import restored_deleted
from controlplane.commands.deleted.freed_volumes import free_volumes
from controlplane.commands.deleted.keeping import with_kept_disks
from controlplane.commands.operations import vm_removed
from controlplane.commands.resources.returning_records import forget_deleted
from controlplane.commands.restored import must_tell
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.commands.vm.locate_vm import ReportedDomain, is_stopped
from controlplane.commands.vm.recovered_nics import is_not_found
from shared.derived.disk_claims import incomplete_disks
from shared.derived.vm_properties import attempt_generation, is_arriving, is_deleted, may_have_run
from shared.model import DEFAULT_TENANT, Vm
from shared.parts.expiry import Retention
from shared.parts.restores import NUMBERS_PER_S
from shared.records.deleted import Deleted, KeptImage
from shared.records.identity import Tenant
from shared.records.volumes import Volume


def last_generation(vm: Vm) -> int:
    """Return the last generation that a record knows of; a restore raises it only for a live VM."""
    if vm.deletion is not None:
        return vm.deletion.number - 1
    return attempt_generation(vm) if vm.deleting else vm.status.generation


def newest_copy(copies: Sequence[RecordCopy]) -> RecordCopy | None:
    """Return the copy of a deleted VM only if no other copy is from after that deletion."""
    live = max((c for c in copies if c.deleted_at is None), key=lambda c: c.as_of, default=None)
    deleted = [c for c in copies if c.deleted_at is not None]
    last = max(deleted, key=lambda c: (last_generation(c.vm), c.as_of), default=None)
    if last is None or (live is not None and last_generation(live.vm) > last_generation(last.vm)):
        return live
    return last


def is_overtaken(
    vm: Vm, seen: Sequence[ReportedDomain], copy: RecordCopy | None, *, is_released: bool
) -> bool:
    """Return whether a deletion, undelete, arrival or finished copy has outdated a record."""
    known = _recorded_generation(vm)
    copied = -1 if copy is None else last_generation(copy.vm)
    newest = max((found.generation for found in seen), default=-1)
    is_finished = _is_deleted_since(vm, copy)
    if vm.deleting:
        if max(copied, newest) > known:
            return True
        # The copy of a finished deletion has the guest's last TPM state.
        deletion = vm.deletion
        return deletion is not None and (is_released or (is_finished and not deletion.is_recorded))
    if is_arriving(vm):
        return bool(seen) or is_released or (copy is not None and _is_further(copy.vm, vm))
    if incomplete_disks(vm) and _is_completed(vm, seen, copy):
        return True
    if copy is None or copied < known or is_released or not all(map(is_stopped, seen)):
        return False
    domains = [found.generation for found in seen if not found.sighting.is_undeleted]
    if copy.vm.deletion is not None:
        return max(domains, default=-1) <= copied if is_finished else not seen
    # Until an undeleted VM starts, only its copy has its TPM state and the list of its files.
    return known < newest <= copied and newest not in domains


def _is_completed(vm: Vm, seen: Sequence[ReportedDomain], copy: RecordCopy | None) -> bool:
    """Return whether a new VM's disks were completed, and its record cannot follow a domain."""
    if seen:
        return vm.status.unproven is None
    if copy is None or copy.vm.deleting:
        return False
    claim = copy.vm.status.backup
    return may_have_run(copy.vm) and not (claim is not None and claim.restores)


def _is_further(copied: Vm, vm: Vm) -> bool:
    """Return whether a held VM has since arrived, got its last copy, or followed its original."""
    now, then = (None if it.transit is None else it.transit.arrival for it in (copied, vm))
    if now is None or then is None:
        return True
    if vm.transit is not None and vm.transit.is_standby:
        is_same = (copied.spec, copied.domain_uuid) == (vm.spec, vm.domain_uuid)
        return then.is_doubtful and not (is_same and now.series == then.series)
    return bool(now.copy) and not then.copy


def _is_deleted_since(vm: Vm, copy: RecordCopy | None) -> bool:
    if copy is None or copy.deleted_at is None:
        return False
    return last_generation(copy.vm) >= _recorded_generation(vm)


def _recorded_generation(vm: Vm) -> int:
    unproven = vm.status.unproven
    if is_arriving(vm):
        return 0
    if vm.deletion is not None:
        return last_generation(vm)
    if unproven is not None and unproven.generation is not None:
        return unproven.generation
    is_missing = unproven is None and is_not_found(vm) and not vm.deleting
    return attempt_generation(vm) if is_missing else vm.status.generation


def give_up_record(
    transaction: Transaction,
    vm: Vm,
    seen: Sequence[ReportedDomain],
    copy: RecordCopy | None,
    by: Author,
) -> None:
    """Delete an overtaken record. Its VM is then a deleted VM, or one that a person recovers."""
    if vm.transit is not None and vm.transit.is_standby:
        from controlplane.commands.cluster.found_members import give_up_standby

        is_held = not seen and copy is not None and is_arriving(copy.vm)
        give_up_standby(transaction, vm, copy, has_run=not is_held)
    holder = None if copy is None else transaction.node_by_name(copy.node)
    is_gone = _is_deleted_since(vm, copy)
    deletion = RestoreDeleted(copy=copy, node_id=holder.id) if is_gone and copy and holder else None
    if deletion is not None:
        last = transaction.node_by_name(deletion.copy.volumes_node)
        status = replace(vm.status, node=deletion.node_id if last is None else last.id)
        _free_volumes(transaction, replace(deletion.copy.vm, status=status))
    elif vm.deletion is not None:
        with_kept_disks(transaction, vm)
        deleted = transaction.find(Deleted, vm.id)
        if deleted is not None:  # It was undeleted, so only a mark can confirm another deletion.
            transaction.put(replace(deleted, deletion=replace(deleted.deletion, is_restored=False)))
    _free_volumes(transaction, vm)
    if is_gone and not is_deleted(vm):
        transaction.event("vm.deleted", vm.id, by, tenant=vm.tenant, name=vm.name)
    vm_removed(transaction, vm)
    if deletion is not None:
        deletion.decide(transaction)
    # These report their VMs without a record again; until then, they keep their copies.
    for node_id in sorted({found.node_id for found in seen} | ({holder.id} if holder else set())):
        if not must_tell(transaction.cluster(), node := transaction.node(node_id)):
            transaction.put(replace(node, recovery=replace(node.recovery, told=0)))


def _free_volumes(transaction: Transaction, vm: Vm) -> None:
    """Detach volumes without their counting as used since the restore.

    The record is from before the restore, so guests may have written to their top files since.
    """
    before = [transaction.find(Volume, disk.volume or "") for disk in vm.spec.disks]
    free_volumes(transaction, vm)
    for volume in filter(None, before):
        if (freed := transaction.find(Volume, volume.id)) is not None and freed != volume:
            transaction.put(replace(freed, updated_at=volume.updated_at, unconfirmed_top=None))


class RestoreDeleted(Struct, frozen=True, kw_only=True):
    """Records a deleted VM from a node's copy, unless the records have a later state of it.

    Nodes then have to confirm the deletion, as for one in the backup. Returns False if it has to
    wait for the end of an upgrade. Its images are recreated only with ``replicas``.
    """

    copy: RecordCopy
    node_id: str
    replicas: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> bool:
        cluster, copy, vm = transaction.cluster(), self.copy, self.copy.vm
        assert vm.deletion is not None, "it is the copy of a deleted VM"
        assert copy.deleted_at is not None, "it is the copy of a deleted VM"
        if cluster is None or not has_level(transaction, REVIEW_LEVEL):
            return False
        known = transaction.find(Deleted, vm.id)
        is_newer = known is None or known.deletion.number < vm.deletion.number
        if transaction.find(Vm, vm.id) is not None:
            return True
        if is_newer:
            forget_deleted(transaction, vm.id)
            put_secrets(transaction, copy)
            deleted = Deleted(
                id=vm.id,
                tenant=vm.tenant,
                name=vm.name,
                deleted_at=copy.deleted_at,
                deletion=replace(vm.deletion, is_recorded=False, is_restored=False),
                vm=replace(vm, deleting=False, deletion=None),
                node=self.node_id,
                number=vm.deletion.number,
                epoch=0,
                retention=Retention(at=transaction.now, epoch=cluster.epoch),
            )
            floor = cluster.epoch * NUMBERS_PER_S
            transaction.put(restored_deleted(deleted, floor, transaction.now))
        has_tenant = vm.tenant == DEFAULT_TENANT or transaction.find(Tenant, vm.tenant)
        if self.replicas and has_tenant:
            lost = tuple(i for i in copy.images if transaction.find(KeptImage, i.id) is None)
            put_images(transaction, replace(copy, images=lost), vm.tenant, self.replicas, [])
        return True
