"""Gives a VM another size at its next start, and takes that back if the start fails.

The spec always names the size of the guest that runs or is permitted to start. So a permit moves
the next size into the spec, and notes the old one in ``status.earlier_sizes`` until a guest is seen
to run. All of it happens in the transactions of permits and reports: a new leader has nothing to
resume, and a migration, which needs no permit, never changes a size.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.transaction import Author, Transaction
from shared.derived.vm_properties import PLACED, attempt_generation, fallback_size
from shared.errors import DiskLocked, StateConflict, SwitchUnavailable
from shared.messages.protocol import VmReport
from shared.model import ObservedPower, Vm
from shared.parts.next_size import EarlierSize, NextSize, Postponed
from shared.parts.spec_parts import MemoryMib, Vcpus
from shared.records.flavors import Flavor
from shared.text.names import Name

# Each start that does not come about adds two; libvirt holds a start up for minutes at most.
EARLIER_SIZES_MAX = 16
# For this long after a node failure, free capacity is reserved for its VMs that await a new node.
AFTER_NODE_LOSS = timedelta(minutes=15)

NodeCheck = Callable[[Transaction, Vm, str], None]


class NextSizePatch(Struct, frozen=True, kw_only=True):
    """An omitted value comes from ``flavor``, then from the pending size, then from the VM."""

    vcpus: Vcpus | UnsetType = UNSET
    memory_mib: MemoryMib | UnsetType = UNSET
    flavor: Name | UnsetType = UNSET


def present_size(vm: Vm) -> NextSize:
    return NextSize(vcpus=vm.spec.vcpus, memory_mib=vm.spec.memory_mib, flavor=vm.flavor)


def with_size(vm: Vm, size: NextSize) -> Vm:
    """Return a VM that has a size; its next size is gone if that is the same."""
    spec = replace(vm.spec, vcpus=size.vcpus, memory_mib=size.memory_mib)
    waits = vm.next_size is not None and _numbers(vm.next_size) != _numbers(size)
    return replace(vm, spec=spec, flavor=size.flavor, next_size=vm.next_size if waits else None)


def with_next_size(vm: Vm, patch: NextSizePatch, flavor: Flavor | None) -> Vm:
    """Return a VM with the next size of a request; ``flavor`` is the one that this names.

    A VM that waits for its first node gets the size at once, so that it is placed by it.
    """
    base = vm.next_size or present_size(vm)
    if flavor is not None:
        base = NextSize(vcpus=flavor.vcpus, memory_mib=flavor.memory_mib, flavor=flavor.name)
    numbers = patch.vcpus or base.vcpus, patch.memory_mib or base.memory_mib
    size = base if numbers == _numbers(base) else NextSize(vcpus=numbers[0], memory_mib=numbers[1])
    if numbers == _numbers(present_size(vm)):
        return replace(vm, next_size=None, flavor=size.flavor or vm.flavor)
    if vm.status.node is None and not vm.status.generation and vm.status.unproven is None:
        return with_size(replace(vm, next_size=None), size)
    return replace(vm, next_size=size)


def sized_for_start(transaction: Transaction, vm: Vm, check: NodeCheck, by: Author) -> Vm:
    """Return a bound VM with the size to start with: its next size, if that fits the node.

    Raises what ``check`` raises for the present size, if the VM can start with neither.
    """
    node_id, wanted = vm.status.node or "", vm.next_size
    if wanted is None or (wanted.postponed is Postponed.START_FAILED and vm.status.earlier_sizes):
        check(transaction, vm, node_id)
        return vm  # After a failed start, a guest runs with the old size before the next try.
    asking = with_size(vm, wanted)
    grows = wanted.vcpus > vm.spec.vcpus or wanted.memory_mib > vm.spec.memory_mib
    if grows:  # Its reservation covers no larger size.
        asking = replace(asking, status=without_condition(vm.status, PLACED))
    if not (grows and _follows_node_loss(transaction, vm)) and _fits(transaction, asking, check):
        return _changed_to(vm, wanted, has_room=_fits(transaction, vm, check))
    check(transaction, vm, node_id)
    return _postponed(transaction, vm, Postponed.NO_ROOM, by)


def with_size_of_guest(transaction: Transaction, vm: Vm, by: Author) -> Vm:
    """Return a VM with the size of its attempt, whose guest runs or has run."""
    earlier, generation = vm.status.earlier_sizes, attempt_generation(vm)
    if not earlier:
        return vm
    size = next((each.size for each in earlier if generation <= each.generation), present_size(vm))
    if size != present_size(vm):  # libvirt has carried out a start late
        vm = with_size(replace(vm, next_size=vm.next_size or present_size(vm)), size)
    if size != earlier[0].size:
        _emit_event(transaction, "vm.resized", vm, size, by)
    return replace(vm, status=replace(vm.status, earlier_sizes=()))


def with_found_size(vm: Vm, found: tuple[int, int] | None) -> Vm:
    """Return a restored VM with the size of its guest, which may have started since the backup."""
    if found is None or vm.adoption is not None:
        return vm
    known = (present_size(vm), vm.next_size, *(each.size for each in vm.status.earlier_sizes))
    unknown = NextSize(vcpus=found[0], memory_mib=found[1])
    size = next((each for each in known if each and _numbers(each) == found), unknown)
    return with_size(replace(vm, status=replace(vm.status, earlier_sizes=())), size)


def without_untried_size(vm: Vm) -> Vm:
    """Return a VM whose open attempt ends; a size that no guest was seen with waits again."""
    before = fallback_size(vm)
    if before is None:
        return vm
    return _changed_to(replace(vm, next_size=vm.next_size or present_size(vm)), before)


def failed_by_size(vm: Vm, report: VmReport) -> bool:
    """Return whether a report ends a VM's first start with a new size, which may be the cause."""
    has_failed = report.power in (ObservedPower.FAILED, ObservedPower.CRASHED)
    code = "" if report.fault is None else report.fault.code
    has_other_cause = code in (DiskLocked.code, SwitchUnavailable.code)
    return has_failed and not has_other_cause and fallback_size(vm) is not None


def sized_at_end(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm:
    """Return a VM whose attempt a report ends, with its old size unless the new one has worked."""
    if report.power is ObservedPower.SHUT_OFF:
        return with_size_of_guest(transaction, vm, by)
    undone = without_untried_size(vm)
    # A next size at this point is a third one, which its user has asked for meanwhile.
    if vm.next_size is not None or not failed_by_size(vm, report):
        return undone
    return _postponed(transaction, undone, Postponed.START_FAILED, by)


def _follows_node_loss(transaction: Transaction, vm: Vm) -> bool:
    """Return whether a VM starts on a new node, soon after a node was lost."""
    cluster = transaction.cluster()
    lost_at = None if cluster is None else cluster.node_lost_at
    has_moved = vm.status.attempt is None and vm.status.generation > 0
    return has_moved and lost_at is not None and abs(transaction.now - lost_at) < AFTER_NODE_LOSS


def _fits(transaction: Transaction, vm: Vm, check: NodeCheck) -> bool:
    # A check subtracts the VM that it is given from the node's load, so the record must agree.
    savepoint = transaction.savepoint()
    transaction.put(vm)
    try:
        check(transaction, vm, vm.status.node or "")
    except StateConflict:
        return False
    finally:
        transaction.rollback(savepoint)
    return True


def _changed_to(vm: Vm, size: NextSize, *, has_room: bool = False) -> Vm:
    until_now = EarlierSize(
        generation=vm.status.generation, size=present_size(vm), has_room=has_room
    )
    earlier = (*vm.status.earlier_sizes, until_now)[-EARLIER_SIZES_MAX:]
    return with_size(replace(vm, status=replace(vm.status, earlier_sizes=earlier)), size)


def _postponed(transaction: Transaction, vm: Vm, why: Postponed, by: Author) -> Vm:
    if vm.next_size is None or vm.next_size.postponed is why:
        return vm
    _emit_event(transaction, "vm.resize_postponed", vm, vm.next_size, by, reason=why.value)
    return replace(vm, next_size=replace(vm.next_size, postponed=why))


def _emit_event(
    transaction: Transaction, kind: str, vm: Vm, size: NextSize, by: Author, **more: str
) -> None:
    transaction.event(
        kind, vm.id, by, tenant=vm.tenant, vcpus=size.vcpus, memory_mib=size.memory_mib, **more
    )


def _numbers(size: NextSize) -> tuple[int, int]:
    return size.vcpus, size.memory_mib
