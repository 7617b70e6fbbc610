"""Merges files that other tools have put over a VM's disks, as its user asks."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import MERGE, open_operation, open_operation_id, put_vm
from controlplane.commands.transaction import Author, Transaction
from shared.derived.disk_claims import backup_tie
from shared.derived.states import check_managed, vm_phase
from shared.derived.vm_properties import attempt_generation, data_elsewhere
from shared.errors import StateConflict
from shared.model import Vm, VmPhase
from shared.parts.guest_requests import GuestRequest, RequestKind


class MergeFiles(Struct, frozen=True, kw_only=True, tag="merge_files"):
    """Returns the operation's id. Raises NotFound; StateConflict unless the VM runs and has such
    files.
    """

    vm_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = transaction.vm(self.vm_id)
        if (known := open_operation_id(transaction, MERGE, vm)) is not None:
            return known
        _check(transaction, vm)
        number = vm.request_number + 1
        request = GuestRequest(
            number=number, kind=RequestKind.MERGE, generation=attempt_generation(vm)
        )
        operation_id = open_operation(transaction, MERGE, vm, self.by, number)
        transaction.audit(MERGE, vm.id, self.by, vm.tenant)
        put_vm(transaction, replace(vm, request=request, request_number=number))
        return operation_id


def _check(transaction: Transaction, vm: Vm) -> None:
    refusal = f"cannot merge files of {vm.name!r}"
    check_managed(vm, refusal)
    if vm.adoption is not None:
        raise StateConflict(
            f"{refusal}: NovaCron does not change the disks of adopted VMs; use virsh blockcommit "
            "on its node, with the disk's earlier file as --base (without it, libvirt also merges "
            "into files that other VMs may use)"
        )
    if not data_elsewhere(vm):
        raise StateConflict(
            f"{refusal}: its disks are in NovaCron's own files. A file just created by another "
            "tool is detected within 30 seconds"
        )
    phase = vm_phase(vm)
    if phase not in (VmPhase.RUNNING, VmPhase.PAUSED):
        raise StateConflict(
            f"{refusal} while it is {phase.value}: start it first (novacron vm start {vm.name})"
        )
    if vm.status.migration is not None:
        raise StateConflict(f"{refusal}: {vm.status.migration.operation} is migrating it")
    if tie := backup_tie(vm):
        raise StateConflict(f"{refusal} now: {tie}")
    if vm.request is not None and vm.status.answered_request < vm.request.number:
        raise StateConflict(f"{refusal} during its {vm.request.kind.value}: wait for it to finish")
    node = transaction.node(vm.status.node or "")
    if node.inventory is None or not node.inventory.merges:
        raise StateConflict(f"{refusal}: upgrade the agent of its node {node.name} first")
