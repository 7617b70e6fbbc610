"""Gives a restored VM the hold of a move to a cloud, or frees it, by what its node knows.

A move creates no instance before the original's node has stored a record copy with the hold.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.found_changes import is_changed_since
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Transaction
from shared.model import Vm


def with_found_move(transaction: Transaction, vm: Vm, copy: RecordCopy | None, *, runs: bool) -> Vm:
    """Return the VM for the caller to write, and hold the instance of a move that it has undone.

    A copy may be older than the backup, so only a later guest proves that the VM was freed.
    """
    moved = vm.moved
    if runs:
        moved = None
    elif copy is not None and (copied := copy.vm.moved) is not None:
        is_later = moved is None or copied.vm > moved.vm  # Ids begin with their time.
        moved = copied if is_later and not is_changed_since(copy.vm, vm) else moved
    elif copy is not None and is_changed_since(vm, copy.vm):
        moved = None
    if moved == vm.moved:
        return vm
    there = None if vm.moved is None else transaction.find(Vm, vm.moved.vm)
    if there is not None and there.cloud is not None:
        put_vm(transaction, replace(there, cloud=replace(there.cloud, held=True)))
    return replace(vm, moved=moved)
