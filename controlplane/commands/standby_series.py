"""Puts and deletes standby series, together with the space allocated on their nodes.

These are the standby helpers that commands of other subsystems need.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from shared.derived.standby_rules import copies_elsewhere
from shared.errors import DiskMissing, StateConflict
from shared.model import Node, Vm
from shared.records.standbys import Standby, StandbyDisk, StandbySeries, gib_by_pool
from shared.text.standby_text import stamp

ONLY_DATA = "so its standby copies may be its only data"


def retire(transaction: Transaction, series: Iterable[StandbySeries]) -> None:
    """Have series deleted: nothing starts from their copies any more."""
    for each in series:
        if each.node:
            put_series(transaction, replace(each, deleting=True, copies=(), problem=""))
        else:
            delete_series(transaction, each)


def why_copies_stay(vm: Vm, series: Iterable[StandbySeries]) -> str:
    """Return why only a person's purge may delete a VM's copies; empty if anything may."""
    fault = vm.status.fault
    if fault is None or fault.code != DiskMissing.code or not copies_elsewhere(series, vm):
        return ""
    return f"a disk is missing, {ONLY_DATA}"


def purge_by_administrator(vm: Vm) -> str:
    return f"have an administrator give the data up (novacron vm rm {vm.name} --purge)"


def deletion_refused(vm: Vm, why: str) -> StateConflict:
    return StateConflict(
        f"cannot delete {vm.name!r}: {why}, and an undelete would not restore them. Start it from "
        f"a copy (novacron standby start {vm.name}), or {purge_by_administrator(vm)}"
    )


def delete_standby_of(transaction: Transaction, vm: Vm, by: Author) -> None:
    """Delete the standby that is for one VM alone."""
    for standby in [each for each in transaction.all_of(Standby) if each.vm == vm.id]:
        transaction.delete(Standby, standby.id)
        transaction.event("standby.deleted", standby.id, by, tenant=vm.tenant, name=standby.name)


def with_copy_hint(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM whose fault, as just reported, names its newest copy if a disk is missing."""
    fault = vm.status.fault
    if fault is None or fault.code != DiskMissing.code:
        return vm
    copies = copies_elsewhere(transaction.standby_series_of(vm.id), vm)
    node = transaction.find(Node, copies[-1].series.node) if copies else None
    if node is None:
        return vm
    detail = (
        f"{fault.detail}. If the disk is lost, do not delete the VM: {node.name} has a standby "
        f"copy from {stamp(copies[-1].copy.at)} (novacron vm stop {vm.name}, then novacron "
        f"standby start {vm.name})"
    )
    return replace(vm, status=replace(vm.status, fault=replace(fault, detail=detail)))


def put_series(transaction: Transaction, series: StandbySeries) -> None:
    before = transaction.find(StandbySeries, series.id)
    if series != before:
        transaction.put(series)
        _update_allocation(
            transaction, series.node, () if before is None else before.disks, series.disks
        )


def delete_series(transaction: Transaction, series: StandbySeries) -> None:
    transaction.delete(StandbySeries, series.id)
    _update_allocation(transaction, series.node, series.disks, ())


def _update_allocation(
    transaction: Transaction,
    node_id: str,
    before: tuple[StandbyDisk, ...],
    after: tuple[StandbyDisk, ...],
) -> None:
    node = transaction.find(Node, node_id)
    if node is None or before == after:
        return
    allocated = Counter(node.standby_gib) + Counter(gib_by_pool(after))
    transaction.put(replace(node, standby_gib=dict(allocated - Counter(gib_by_pool(before)))))
