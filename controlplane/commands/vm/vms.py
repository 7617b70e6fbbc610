"""Creates and deletes VMs, and changes their power.

Each command changes the desired state and opens the operation that a client follows; reconcilers
and agents carry it out.
"""

from __future__ import annotations

from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.container_checks import NOT_MOUNTED, root_image, unmounted_volumes
from controlplane.commands.deleted.keeping import (
    PURGED_NOTE,
    deletion_outcome,
    new_deletion,
    without_kept_disks,
)
from controlplane.commands.expiry import (
    ExpiryOrder,
    check_expiry_level,
    new_expiry,
    without_restart,
)
from controlplane.commands.generation_ids import first_generation_id
from controlplane.commands.member_health import after_power_request, after_start_request
from controlplane.commands.memory.resuming import with_resume
from controlplane.commands.network.nic_groups import with_default_group
from controlplane.commands.network.virtual_ips import refusal_of
from controlplane.commands.network.vm_allocation import check_overlays_exist, parts_of
from controlplane.commands.operations import (
    CREATE,
    DELETE,
    open_operation,
    open_operation_id,
    put_vm,
    record_done,
    vm_gone_from_node,
)
from controlplane.commands.reservations import check_start_unreserved
from controlplane.commands.resources.disk_keys import new_disk_state
from controlplane.commands.schedule_marks import is_off_by_schedule, with_power_request
from controlplane.commands.standby_series import (
    delete_standby_of,
    deletion_refused,
    retire,
    why_copies_stay,
)
from controlplane.commands.start_order.queue import dequeued
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    HARDWARE_LEVEL,
    IMAGES_LEVEL,
    check_spec,
    has_level,
    require_level,
)
from controlplane.commands.vm.backup_claims import deletable
from controlplane.commands.vm.lost_deletions import (
    delete_without_nodes,
    give_up_lost_node,
    waits_for_off_nodes,
)
from shared.derived.disk_claims import backup_tie
from shared.derived.standby_rules import usable_copies
from shared.derived.states import VmAction, check_action
from shared.derived.vm_properties import (
    PLACED,
    attempt_generation,
    is_told_to_stop,
    undeletable_data,
)
from shared.errors import FieldError, NameTaken, StateConflict, ValidationFailed
from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.firmware.secure_boot_keys import with_secure_boot
from shared.model import Operation, Power, Record, Vm, VmSpec
from shared.parts.attachments import DiskOrigin
from shared.parts.guest_requests import GuestRequest, RequestKind
from shared.parts.nic_places import NicPlaces
from shared.parts.spec_parts import Firmware
from shared.records.cloud_init import SealedSeed
from shared.records.flavors import Flavor
from shared.records.images import Image
from shared.records.templates import Template
from shared.runtime.ids import domain_uuid

R = TypeVar("R", bound=Record)

_REQUESTS: dict[VmAction, RequestKind] = {
    VmAction.SHUTDOWN: RequestKind.SHUTDOWN,
    VmAction.REBOOT: RequestKind.REBOOT,
    VmAction.RESET: RequestKind.RESET,
}
# systemd gives a guest's services 90 s to end.
REBOOT_DEADLINE_S = 180.0
_POWERS: dict[VmAction, Power] = {
    VmAction.START: Power.RUNNING,
    VmAction.RESUME: Power.RUNNING,
    VmAction.PAUSE: Power.PAUSED,
    VmAction.STOP: Power.STOPPED,
    VmAction.SHUTDOWN: Power.STOPPED,
}


class CreateVm(Struct, frozen=True, kw_only=True, tag="create_vm"):
    """Returns the id of the operation. Raises NameTaken, UpgradeUnfinished, ValidationFailed.

    ``seed`` is the encrypted data for cloud-init in the guest; None for none. The spec was derived
    from ``flavor`` and ``template``, given by their ids: neither ever changes, so an existing one
    still applies. ``nic_places`` are those of the VM whose disks and NICs it gets. Its NICs'
    addresses were validated for the networks with the ids ``overlays``.
    """

    name: str
    tenant: str
    description: str = ""
    labels: dict[str, str]
    spec: VmSpec
    by: Author
    seed: SealedSeed | None = None
    flavor: str | None = None
    template: str | None = None
    nic_places: NicPlaces = NicPlaces()
    expiry: ExpiryOrder | None = None
    overlays: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> str:
        since, vm = transaction.savepoint(), self.make(transaction)
        # A VM that is to stay stopped has nothing to wait for.
        stopped = self.spec.power is Power.STOPPED
        operation_id = (record_done if stopped else open_operation)(
            transaction, CREATE, vm, self.by
        )
        if vm.spec.container is not None:
            warnings = unmounted_volumes(root_image(transaction, vm.tenant, vm.spec), vm.spec)
            transaction.add_notes(since, warnings)
            transaction.warnings |= dict.fromkeys(warnings, NOT_MOUNTED)
        transaction.audit("vm.create", vm.id, self.by, self.tenant)
        transaction.event("vm.created", vm.id, self.by, tenant=self.tenant, name=self.name)
        put_vm(transaction, vm)
        return operation_id

    def make(self, transaction: Transaction) -> Vm:
        """Return the new VM, which is not written yet. Raises as ``decide``."""
        check_name_free(transaction, self.tenant, self.name)
        check_spec(transaction, self.spec)
        if self.description:
            require_level(transaction, HARDWARE_LEVEL, "a VM description")
        if self.expiry is not None:
            check_expiry_level(transaction)
        flavor = _still_there(transaction, Flavor, self.flavor, "/flavor")
        _still_there(transaction, Template, self.template, "/template")
        check_overlays_exist(transaction, self.overlays, "/spec/nics")
        vm_id = transaction.new_id("vm")
        parts = parts_of(transaction, self.tenant, vm_id, self.spec)
        if parts.faults:
            raise refusal_of(parts.faults)
        if self.seed is not None:
            require_level(transaction, IMAGES_LEVEL, "cloud-init")
            transaction.put(replace(self.seed, created_at=transaction.now))
        nics = tuple(
            with_default_group(transaction, self.tenant, nic, port, self.by)
            for nic, port in zip(self.spec.nics, parts.ports, strict=True)
        )
        return Vm(
            id=vm_id,
            name=self.name,
            tenant=self.tenant,
            description=self.description,
            labels=self.labels,
            created_at=transaction.now,
            updated_at=transaction.now,
            spec=replace(self.spec, cdroms=parts.cdroms, nics=nics),
            domain_name=vm_id,
            domain_uuid=domain_uuid(vm_id),
            ports=parts.ports if has_level(transaction, IMAGES_LEVEL) else (),
            nic_places=self.nic_places,
            uefi_variables=_first_variables(transaction, self.spec, parts.origins),
            generation_id=first_generation_id(transaction, vm_id),
            origins=parts.origins,
            disks=new_disk_state(transaction, self.tenant, self.spec.disks),
            seed=None if self.seed is None else self.seed.id,
            flavor=None if flavor is None else flavor.name,
            expiry=None if self.expiry is None else new_expiry(transaction, self.expiry),
        )


def _first_variables(
    transaction: Transaction, spec: VmSpec, origins: tuple[DiskOrigin, ...]
) -> bytes:
    """Return a new VM's UEFI variables. A system from another VM may lack the fallback loader."""
    variables = b""
    if spec.boot.firmware is Firmware.UEFI and origins and origins[0].disk == spec.disks[0].name:
        is_from_vm = transaction.resource(Image, origins[0].image).from_vm is not None
        variables = KNOWN_LOADERS if is_from_vm else b""
    return with_secure_boot(variables, True) if spec.boot.secure_boot else variables


def check_name_free(transaction: Transaction, tenant: str, name: str) -> None:
    """Raise NameTaken if a VM of the tenant has the name."""
    existing = transaction.vm_by_name(tenant, name)
    if existing is not None:
        gone = "a VM that is being deleted: try again when the deletion has finished"
        holder = gone if existing.deleting else "another VM"
        raise NameTaken(f"the name {name!r} is taken by {holder}")


def _still_there(
    transaction: Transaction, kind: type[R], record_id: str | None, pointer: str
) -> R | None:
    """Return the flavor or template of a request, if any. Raises ValidationFailed if it is gone."""
    found = None if record_id is None else transaction.find(kind, record_id)
    if record_id is not None and found is None:
        fault = FieldError(pointer, "not_found", f"{record_id} has just been deleted")
        raise ValidationFailed((fault,))
    return found


class ActOnVm(Struct, frozen=True, kw_only=True, tag="act_on_vm"):
    """Returns the id of the operation. Raises NotFound, StateConflict, UpgradeUnfinished.

    A repeated request gets the operation in progress: all open operations on one VM must fit into
    the transaction that ends them. A new operation gets the ``notes``.
    """

    vm_id: str
    action: VmAction
    by: Author
    deadline_s: float = 60.0
    notes: tuple[str, ...] = ()
    # A start boots the guest, also after a revert to a snapshot with memory.
    discard_memory: bool = False

    def decide(self, transaction: Transaction) -> str:
        before = transaction.vm(self.vm_id)
        if _POWERS.get(self.action) is Power.STOPPED and not transaction.is_automatic:
            given_up = give_up_lost_node(transaction, before, self.by)
            if given_up is not before:
                return self._keep_off(transaction, with_power_request(transaction, given_up))
        vm = without_restart(with_power_request(transaction, before))
        if _POWERS.get(self.action) is Power.STOPPED and is_off_by_schedule(transaction, before):
            return self._keep_off(transaction, vm)
        check_action(self.action, vm)
        if _POWERS.get(self.action) is Power.RUNNING:
            vm = after_start_request(transaction, vm)
        if self.discard_memory:
            vm = with_resume(vm, None)
        if self.action is VmAction.START:
            vm = dequeued(transaction, vm)
        request = self._request(vm)
        status = vm.status
        if self.action is VmAction.START:
            check_start_unreserved(transaction, vm)
            # A VM that is not restarted by itself tries another node at its user's third start.
            failed = () if vm.spec.ha.restart else status.failed_on
            status = replace(status, crashes=0, not_before=None, fault=None, failed_on=failed)
        if vm.spec.power is Power.STOPPED:
            status = without_condition(status, PLACED)  # Its capacity may have been reallocated.
        # Only a person cuts short the shutdown of a guest for maintenance.
        kept = vm.request if transaction.is_automatic and is_told_to_stop(vm) else None
        changed = replace(
            vm,
            spec=replace(vm.spec, power=_POWERS.get(self.action, vm.spec.power)),
            request=request or kept,
            request_number=vm.request_number + (1 if request is not None else 0),
            status=status,
        )
        since = transaction.savepoint() if self.notes else None
        operation_id = self._operation(transaction, vm, request)
        if since is not None:
            transaction.add_notes(since, self.notes)
        transaction.audit(f"vm.{self.action}", vm.id, self.by, vm.tenant)
        transaction.event(f"vm.{self.action}_requested", vm.id, self.by, tenant=vm.tenant)
        put_vm(transaction, after_power_request(transaction, changed))
        return operation_id

    def _keep_off(self, transaction: Transaction, vm: Vm) -> str:
        """Record the stop of a VM that has no guest, so that no schedule starts it."""
        transaction.audit(f"vm.{self.action}", vm.id, self.by, vm.tenant)
        transaction.event(f"vm.{self.action}_requested", vm.id, self.by, tenant=vm.tenant)
        put_vm(transaction, vm)
        return record_done(transaction, f"vm.{self.action}", vm, self.by)

    def _operation(self, transaction: Transaction, vm: Vm, request: GuestRequest | None) -> str:
        kind = f"vm.{self.action}"
        if request is not None:
            return open_operation(transaction, kind, vm, self.by, request.number)
        return open_operation_id(transaction, kind, vm) or open_operation(
            transaction, kind, vm, self.by
        )

    def _request(self, vm: Vm) -> GuestRequest | None:
        kind = _REQUESTS.get(self.action)
        if kind is None:
            return None
        pending = vm.request is not None and vm.status.answered_request < vm.request.number
        meant = (
            pending and vm.request is not None and vm.request.generation == attempt_generation(vm)
        )
        if meant and vm.request is not None and not _replaces(kind, vm.request.kind):
            raise StateConflict(
                f"a {vm.request.kind.value} of {vm.name!r} is already in progress: wait for it to "
                "finish"
            )
        return GuestRequest(
            number=vm.request_number + 1,
            kind=kind,
            generation=attempt_generation(vm),
            deadline_s=REBOOT_DEADLINE_S if kind is RequestKind.REBOOT else self.deadline_s,
        )


def _replaces(kind: RequestKind, earlier: RequestKind) -> bool:
    """Return whether ``kind`` may replace ``earlier``, which the guest may be ignoring, or which
    may take hours.
    """
    is_ignored = earlier is RequestKind.REBOOT and kind is not RequestKind.REBOOT
    return is_ignored or earlier in (RequestKind.MERGE, RequestKind.SOFT_SHUTDOWN)


class DeleteVm(Struct, frozen=True, kw_only=True, tag="delete_vm"):
    """Returns the id of the operation. Raises NotFound, StateConflict.

    A VM that was never bound to a node, or whose node is off, is deleted at once; any other when
    its node has cleaned up. Without ``purge``, its disks are kept for an undelete if possible.
    With it, a deletion in progress becomes final.
    """

    vm_id: str
    by: Author
    purge: bool = False

    def decide(self, transaction: Transaction) -> str:
        vm = transaction.vm(self.vm_id)
        if not transaction.is_automatic:
            vm = give_up_lost_node(transaction, vm, self.by)
        running_id = open_operation_id(transaction, DELETE, vm) if self.purge else None
        if running_id is not None and not (vm.deletion and vm.deletion.is_recorded):
            if vm.deletion is not None:
                transaction.audit("vm.purge", vm.id, self.by, vm.tenant)
                put_vm(transaction, without_kept_disks(transaction, vm, PURGED_NOTE))
            return running_id
        if vm.transit is not None and not vm.deleting:
            from controlplane.commands.peers.transit import before_deletion

            if vm.transit.arrival is not None and not self.purge:
                return replace(self, purge=True).decide(transaction)  # It has no disks yet.
            vm = before_deletion(transaction, vm)
        if vm.moved is not None and transaction.is_automatic and not vm.deleting:
            raise StateConflict(f"only a person can delete {vm.name!r}: {vm.moved.why_held}")
        vm = deletable(transaction, vm)
        check_action(VmAction.DELETE, vm)
        if tie := backup_tie(vm):
            raise StateConflict(f"cannot delete {vm.name!r} now: {tie}")
        if vm.protected:
            raise StateConflict(
                f"{vm.name!r} is protected from deletion: unprotect it first (novacron vm "
                f"unprotect {vm.name})"
            )
        why = why_copies_stay(vm, transaction.standby_series_of(vm.id))
        if why and (transaction.is_automatic or not self.purge):
            raise deletion_refused(vm, why)
        unknown = undeletable_data(vm)
        if unknown:
            raise StateConflict(
                f"NovaCron cannot delete everything that {vm.name!r} has on its node "
                f"({'; '.join(unknown)}): release it (novacron vm release {vm.name}), and delete "
                f"domain {vm.domain_name!r} there"
            )
        since = transaction.savepoint()
        operation_id = open_operation(transaction, DELETE, vm, self.by)
        _, note = deletion_outcome(transaction, vm, purge=self.purge)
        transaction.add_notes(since, (note,))
        transaction.audit("vm.delete", vm.id, self.by, vm.tenant)
        transaction.event("vm.delete_requested", vm.id, self.by, tenant=vm.tenant)
        _delete_copies(transaction, vm, operation_id)
        delete_standby_of(transaction, vm, self.by)
        deletion = None if self.purge else new_deletion(transaction, vm, self.by)
        deleting = replace(vm, deleting=True, deletion=deletion)
        if vm.status.node is None:
            vm_gone_from_node(transaction, deleting, self.by)
        elif waits_for_off_nodes(transaction, deleting):
            delete_without_nodes(transaction, deleting, self.by)
        else:
            put_vm(transaction, deleting)
        return operation_id


def _delete_copies(transaction: Transaction, vm: Vm, operation_id: str) -> None:
    """Have the copies of a VM's standby deleted, and say so in the operation that deletes it."""
    series = transaction.standby_series_of(vm.id)
    operation = transaction.find(Operation, operation_id)
    if operation is not None and usable_copies(series):
        note = "its standby copies are deleted with it"
        transaction.put(replace(operation, notes=(*operation.notes, note)))
    retire(transaction, series)
