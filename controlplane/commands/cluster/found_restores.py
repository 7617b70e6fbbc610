"""Resumes or ends a live restore of a VM whose progress a restored backup lacks.

Until its data is copied, such a VM's disks are overlays that only a running operation keeps
connected to the vault. So its record copy has that operation. The VM is first settled as if the
overlays were ordinary files, and then follows into the files that the lost operation had chosen.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy, continues_backup
from controlplane.commands.sagas import new_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.lazy_disks import with_own_files
from controlplane.commands.vm.locate_vm import ReportedDomain
from shared.derived.vm_properties import disk_of_file, files_of
from shared.journals.backups import BackupClaim, RestoreJournal
from shared.model import Operation, StepState, Vm


def without_finished_restore(transaction: Transaction, vm: Vm, copy: RecordCopy) -> Vm:
    """Return a VM that no longer reads from a vault, if its copy is from after that has ended."""
    if not vm.disks.lazy or not continues_backup(transaction.cluster(), copy):
        return vm
    was_rolled_back = copy.vm.disks.rewound < vm.disks.rewound
    if was_rolled_back or _overlays(vm) & _overlays(copy.vm):
        return vm
    return replace(vm, disks=replace(vm.disks, lazy=(), discarded=()), disks_before=None)


def has_lost_restore(
    transaction: Transaction, vm: Vm, copy: RecordCopy, seen: ReportedDomain
) -> bool:
    """Return whether a VM's domain may still read from a vault, and no operation connects it."""
    if copy.restore is None or copy.node != seen.node_name:
        return False
    claim, overlays = vm.status.backup, _overlays(copy.vm)
    if vm.disks.lazy and claim is not None and transaction.find(Operation, claim.operation):
        return False
    if (copied := copy.vm.status.backup) is not None and copied.restores:
        return overlays <= _tops(vm)  # Otherwise the node may have refused these disks.
    disks, known = set(map(disk_of_file, overlays)), overlays | _own_files(copy.vm)
    tops = (files[-1] for files in seen.sighting.disks if files)
    return all(top in known for top in tops if disk_of_file(top) in disks)


def on_overlays(vm: Vm) -> Vm:
    """Return a VM as if the overlays of its live restore were complete files."""
    if not vm.disks.lazy:
        return vm
    state = replace(_on_overlays(vm).disks, change=vm.disks.change, lazy=())
    return replace(vm, disks=state, disks_before=None)


def seen_on_overlays(seen: ReportedDomain, copy: RecordCopy) -> ReportedDomain:
    """Return a domain as it was before any of its disks had switched to a complete file."""
    overlays = {disk_of_file(name): (name,) for name in _overlays(copy.vm)}
    disks = tuple(
        overlays.get(disk_of_file(files[-1]), files) if files else files
        for files in seen.sighting.disks
    )
    return replace(seen, sighting=replace(seen.sighting, disks=disks))


def with_resumed_restore(transaction: Transaction, vm: Vm, copy: RecordCopy, by: Author) -> Vm:
    """Open the last step of a copy's restore again, for the overlays of it that a VM has."""
    lost, node, overlays = copy.restore, vm.status.node, _overlays(copy.vm)
    chains = files_of(vm.id, vm.spec, vm.disks)
    lazy = tuple(chain.disk for chain in chains if chain.files[-1] in overlays)
    if lost is None or node is None or not lazy:
        return vm
    assert isinstance(lost.saga, RestoreJournal), "it is a restore"
    # The node may have begun to copy, into files that are named after this number.
    state = replace(vm.disks, change=_on_overlays(copy.vm).disks.change, lazy=lazy)
    following = with_own_files(replace(vm, disks=state))
    # A node copies nothing for the change that has rewound the disks.
    change = max(vm.disks.change, following.disks.change, vm.disks.rewound + 1)
    operation = new_saga(
        transaction,
        lost.kind,
        target=vm.id,
        tenant=vm.tenant,
        steps=tuple(step.name for step in lost.steps),
        no_return=frozenset(step.name for step in lost.steps if step.no_return),
        by=by,
        within=lost.deadline_at - lost.created_at,
        journal=replace(lost.saga, node=node, copied=change),
    )
    *earlier, last = (replace(step, at=transaction.now) for step in operation.steps)
    steps = (
        *(replace(step, state=StepState.DONE) for step in earlier),
        replace(last, state=StepState.RUNNING),
    )
    transaction.put(replace(operation, steps=steps, phase=last.name, automatic=False))
    transaction.audit(lost.kind, vm.id, by, vm.tenant)
    status = replace(vm.status, backup=BackupClaim(operation=operation.id, node=node), has_run=True)
    return replace(following, disks=replace(following.disks, change=change), status=status)


def _on_overlays(vm: Vm) -> Vm:
    """Return a VM as it was before its overlays began to follow into files of their own."""
    before = vm.disks_before
    if before is None or not vm.disks.lazy or before.state.lazy != vm.disks.lazy:
        return vm
    return replace(vm, disks=before.state, disks_before=None)


def _overlays(vm: Vm) -> set[str]:
    return _tops(_on_overlays(vm), only_lazy=True)


def _own_files(vm: Vm) -> set[str]:
    return _tops(with_own_files(_on_overlays(vm)), only_lazy=True)


def _tops(vm: Vm, *, only_lazy: bool = False) -> set[str]:
    chains = files_of(vm.id, vm.spec, vm.disks)
    return {chain.files[-1] for chain in chains if not only_lazy or chain.disk in vm.disks.lazy}
