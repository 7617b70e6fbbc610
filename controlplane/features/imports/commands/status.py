"""Tells where an import stands, from its record and those of its VM and its operation."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from controlplane.commands.object_names import Records
from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.transaction import Transaction
from controlplane.features.clouds.commands.clouds import check_transferable, check_writable
from controlplane.features.clouds.commands.holds import why_import_refused
from shared.derived.source_commands import to_start
from shared.derived.vm_properties import is_deleted
from shared.errors import StateConflict
from shared.journals.backups import RestoreJournal
from shared.journals.imports import Hold
from shared.messages.source_vms import FoundVm, OldGuest, OldPower
from shared.model import DEFAULT_TENANT, Operation, Vm
from shared.records.backups import ArchivedVm, BackupSeries, series_id
from shared.records.clouds import Cloud
from shared.records.identity import Tenant
from shared.records.imports import Import, ImportSource, Runs, SourceKind

COPY, START, BACK = "import.copy", "vm.import", "import.back"
NOT_COPIED_WHILE_ON = (
    "ESXi locks the disks of a running guest, so only the import is recorded; novacron import "
    "start copies them after the shutdown"
)
# Obstacles that are one for the old host, too.
_KEEP_FROM_STARTING = frozenset(
    {"cannot_control", "cannot_start", "locked", "missing", "no_disk", "unreadable"}
)


def import_id_of(operation: Operation) -> str:
    """Return the import of an operation; that of a start has the new VM as its target."""
    return operation.saga.vm if isinstance(operation.saga, RestoreJournal) else operation.target


def source_of(records: Records, record: Import) -> ImportSource:
    source = records.find(ImportSource, record.source)
    assert source is not None, "a source is deleted after its imports"
    return source


def series_of(records: Records, record: Import) -> BackupSeries | None:
    return records.find(BackupSeries, series_id(record.id, source_of(records, record).target))


def vm_of(records: Records, record: Import) -> Vm | None:
    """Return the VM that was made of an import, also while it is being deleted."""
    vm = records.find(Vm, record.vm)
    return None if vm is None or is_deleted(vm) else vm


def hold_of(vm: Vm | None) -> Hold:
    return Hold.NONE if vm is None or vm.old_self is None else vm.old_self.hold


def with_hold(vm: Vm, hold: Hold) -> Vm:
    assert vm.old_self is not None, "its import has not ended"
    return replace(vm, old_self=replace(vm.old_self, hold=hold))


def why_busy(records: Records, record: Import) -> str:
    """Return which operation an import waits for; empty if there is none."""
    operation = records.find(Operation, record.operation)
    if operation is None:
        return ""
    verb = {COPY: "is copying it", START: "is starting it"}.get(
        operation.kind, "is rolling it back"
    )
    cancel = "" if operation.undoing else f", or cancel it (novacron op cancel {operation.id})"
    return f"{operation.id} {verb}: wait for it to finish{cancel}"


def why_already_imported(records: Records, record: Import) -> str:
    """Return why a VM cannot be copied or started, since it has come over; empty if it can."""
    vm = vm_of(records, record)
    if vm is not None and vm.deleting:
        return f"the VM {vm.name!r} from the last attempt is being deleted: retry in a moment"
    if vm is not None and hold_of(vm) is not Hold.NONE:
        return (
            f"the VM {vm.name!r} from the last attempt still exists, with all data written to it: "
            f"delete it first ({deletion_of(records, vm)})"
        )
    if vm is not None or record.runs is Runs.NEW:
        return (
            "it was already started in this cluster: to roll back, run novacron import back "
            f"{record.name}"
        )
    return ""


def deletion_of(records: Records, vm: Vm) -> str:
    """Return the command that deletes a VM, and not one of its name in another tenant."""
    tenant = None if vm.tenant == DEFAULT_TENANT else records.find(Tenant, vm.tenant)
    return f"novacron {'' if tenant is None else f'--tenant {tenant.name} '}vm rm {vm.name}"


def has_locked_disks(source: ImportSource, guest: OldGuest) -> bool:
    """Return whether a source cannot read a VM's disks now, because its guest is not off."""
    return source.kind is SourceKind.VSPHERE and guest.power is not OldPower.OFF


def why_unstoppable(
    source: ImportSource, record: Import, guest: OldGuest, *, confirmed: bool
) -> str:
    """Return why a start must leave an old guest alone; empty if it can stop and lock it."""
    if source.kind is SourceKind.FILES:
        if guest.power in (OldPower.RUNNING, OldPower.PAUSED):
            return (
                "its files are locked, probably by a running guest: shut the guest down, or delete "
                "stale lock files left by a crash"
            )
        nobody = (
            "with files, NovaCron cannot check that the source VM is off: shut it down and confirm"
        )
        return "" if confirmed else f"{nobody} (--confirm-off)"
    if guest.power is OldPower.PAUSED:
        return "its source VM is paused, and cannot shut down: resume it"
    if guest.power is OldPower.UNKNOWN:
        return f"{source.name!r} cannot report whether the source VM is running: check on that host"
    if guest.locked and record.runs is not Runs.NEITHER:
        return (
            "it is locked, by a migration at the source or by another import: make sure that it is "
            f"not running elsewhere; then, {to_start(source, record)}"
        )
    if confirmed and guest.power is OldPower.RUNNING:
        return "its source VM is running: omit --confirm-off to shut it down"
    return ""


def why_different_vm(record: Import, found: FoundVm) -> str:
    """Return why the VM that has an import's key is not its own: ids and paths are used again."""
    if not record.blueprint.uuid or found.uuid.lower() in ("", record.blueprint.uuid):
        return ""
    return (
        f"{found.key} has a different UUID than the VM that was copied as {record.name!r}: remove "
        f"that import (novacron import rm {record.name})"
    )


def why_old_cannot_start(record: Import, found: FoundVm) -> str:
    """Return why an old guest could not take over again; empty if nothing speaks against it."""
    if why := why_different_vm(record, found):
        return why
    if found.guest.power is OldPower.UNKNOWN:
        return (
            "the source cannot report the VM's state: check whether the VM has moved to another "
            "host"
        )
    faults = [
        obstacle.message for obstacle in found.obstacles if obstacle.code in _KEEP_FROM_STARTING
    ]
    if faults and found.guest.power is not OldPower.RUNNING:
        return f"the source VM could not start: {'; '.join(faults)}"
    return ""


def check_all_known(transaction: Transaction) -> None:
    """Raise StateConflict while a guest may run here that was imported after the last backup of
    the control plane, and so has no record.
    """
    if is_recovering(transaction.cluster()):
        raise StateConflict(RECOVERING)
    if names := sorted(node.name for node in transaction.nodes() if node.recovery.unrecorded):
        raise StateConflict(
            f"since the cluster was restored, {', '.join(names)} has guests without a record, one "
            "of which may be this VM: recover them first (novacron cluster restore-review)"
        )


def holder_of_uuid(vms: Iterable[Vm], uuid: str, but: str = "") -> Vm | None:
    """Return the VM, other than ``but``, whose guest sees a hardware UUID."""
    return next((vm for vm in vms if vm.domain_uuid == uuid and vm.id != but), None)


def archived(records: Records, record: Import) -> ArchivedVm:
    """Return the VM as its copies contain it."""
    tenant = records.find(Tenant, record.for_tenant)
    vm = Vm(
        id=record.id,
        name=record.name,
        tenant=record.for_tenant,
        created_at=record.created_at,
        updated_at=record.created_at,
        spec=record.blueprint.spec,
        domain_name=record.old_name,
        domain_uuid=record.blueprint.uuid,
        uefi_variables=record.blueprint.uefi_variables,
    )
    return ArchivedVm(vm=vm, tenant_name="" if tenant is None else tenant.name)


def check_cloud(transaction: Transaction, record: Import, kind: str) -> None:
    """Raise StateConflict if an operation must not act at an import's cloud now."""
    cloud = transaction.by_name(Cloud, source_of(transaction, record).cloud_name)
    if cloud is None:
        return
    (check_writable if kind == BACK else check_transferable)(cloud)
    why = why_import_refused(transaction, cloud, record.key, starts_it=kind == BACK)
    if why and kind != COPY:
        raise StateConflict(f"import {record.name!r} cannot change its source VM: {why}")
