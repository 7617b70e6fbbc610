"""Keeps an instance from running beside the VM that it was imported as, or was moved from."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Transaction
from controlplane.features.clouds.billing import instance_of
from shared.errors import StateConflict
from shared.journals.cloud_moves import Moved
from shared.journals.imports import Hold
from shared.model import Operation, Vm
from shared.providers.port import TAG, Instance
from shared.records.clouds import Cloud
from shared.records.imports import Import, ImportSource, Runs


def imports_of(transaction: Transaction, cloud_name: str, instance_id: str) -> Iterator[Import]:
    """Yield the imports that may have given an instance's right to run to a VM here."""
    for record in transaction.all_of(Import):
        source = transaction.find(ImportSource, record.source)
        if record.key != instance_id or source is None or source.cloud_name != cloud_name:
            continue
        vm = transaction.find(Vm, record.vm)
        is_undecided = vm is not None and vm.old_self and vm.old_self.hold is not Hold.BACK
        if record.runs is not Runs.OLD or is_undecided:
            yield record


def why_instance_held(transaction: Transaction, vm: Vm) -> str:
    """Return why a VM at a cloud must not start; empty if it may."""
    instance = instance_of(vm)
    if instance.held:
        return "its original was freed (vm migrate --back): import it for its data, or delete it"
    original = transaction.find(Vm, instance.original)
    if original is not None and original.status.unproven is not None:
        return f"since the cluster restore, no node has said whether {original.name!r} is running"
    for record in imports_of(transaction, instance.cloud_name, instance.id):
        return f"it is the source VM of an import: see novacron import show {record.name}"
    return ""


def why_import_refused(
    transaction: Transaction, cloud: Cloud, instance_id: str, *, starts_it: bool
) -> str:
    """Return why an import must not stop an instance now, or start it; empty if it may."""
    for vm in transaction.vms_at(cloud.id):
        if instance_of(vm).id != instance_id:
            continue
        if starts_it and instance_of(vm).held:
            return f"the original of VM {vm.name!r} was freed, so its instance must stay stopped"
        busy: Operation | None = next(iter(transaction.operations_on(vm.id)), None)
        if busy is not None:
            return f"{busy.id} ({busy.kind}) is changing its instance: wait for it to finish"
    return ""


def note_removal(transaction: Transaction, vm: Vm) -> None:
    """Leave with the original what a VM's record knew about its instance."""
    instance = instance_of(vm)
    original = transaction.find(Vm, instance.original)
    if original is not None and original.moved is not None and original.moved.vm == vm.id:
        moved = replace(original.moved, instance=instance.id, is_gone=not instance.exists)
        put_vm(transaction, replace(original, moved=moved))
    cloud = transaction.resource(Cloud, instance.cloud)
    others = tuple(artifact for artifact in cloud.artifacts if artifact.vm != vm.id)
    if instance.exists and cloud.provider != "aws" and others != cloud.artifacts:
        transaction.put(replace(cloud, artifacts=others))  # A released server keeps its image.


def _originals(transaction: Transaction, cloud_name: str) -> Iterator[tuple[Vm, Moved]]:
    for vm in transaction.all_of(Vm):
        if vm.moved is not None and vm.moved.cloud_name == cloud_name:
            yield vm, vm.moved


def with_original(transaction: Transaction, vm: Vm, found: Instance) -> Vm:
    """Return an adopted VM, tied to the held original whose VM at the cloud has no record.

    Raises StateConflict.
    """
    for original, moved in _originals(transaction, instance_of(vm).cloud_name):
        # A copy of an instance has its tag, but another token.
        is_created = found.tags.get(TAG) == moved.tag and found.token in ("", moved.vm)
        if transaction.find(Vm, moved.vm) or not (is_created or found.id == moved.instance):
            continue
        if original.tenant != vm.tenant:
            raise StateConflict(
                f"cannot adopt {found.id}: it was moved from VM {original.name!r}, so adopt it for "
                "the tenant of that VM"
            )
        moved = replace(moved, vm=vm.id, instance=found.id, is_created=True, is_gone=False)
        put_vm(transaction, replace(original, moved=moved))
        return replace(vm, cloud=replace(instance_of(vm), original=original.id))
    return vm


def note_imported(transaction: Transaction, cloud_name: str, record: Import) -> None:
    """Tell the original of an instance which VM has taken over from that, as the import ends."""
    for original, moved in list(_originals(transaction, cloud_name)):
        there = transaction.find(Vm, moved.vm)
        if record.key == (moved.instance if there is None else instance_of(there).id):
            put_vm(transaction, replace(original, moved=replace(moved, imported_as=record.vm)))
