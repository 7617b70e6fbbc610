"""Binds VMs to nodes, permits their starts, and ends the attempts that a reboot has ended.

An *attempt* is one run of a VM, on one node, in one boot of that node. Its *generation* is a
fencing token, which only this module, a migration's claim and ``LocateVm`` issue. The next
generation is issued only after the previous attempt has provably ended: by a report that says "not
running, and never again under this permit" (``reports.py``), by a reboot of the node, or by proof
that the node is off.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.live.growth import growth_limits
from controlplane.commands.member_health import for_new_guest
from controlplane.commands.memory.resuming import memory_for_start, resume_for_permit
from controlplane.commands.network.leaving_nics import after_guest_ended
from controlplane.commands.operations import (
    REVERT_RESTART,
    STARTS,
    put_vm,
    waits_for_people,
)
from controlplane.commands.peers.marks import check_acknowledged
from controlplane.commands.reservations import check_start_unreserved
from controlplane.commands.resources.disk_keys import key_hold
from controlplane.commands.restored import RECOVERED, check_recovered
from controlplane.commands.start_order.queue import dequeued, queued
from controlplane.commands.stop_proof import starts_alone
from controlplane.commands.tpm_reports import with_tpm_used
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.cpu import model_to_start, settle_model
from controlplane.commands.vm.next_image import with_next_image
from controlplane.commands.vm.next_size import (
    sized_for_start,
    without_untried_size,
)
from shared.derived.maintenance import start_ban
from shared.derived.states import (
    ATTEMPT_TRANSITIONS,
    AttemptEvent,
    advance,
)
from shared.derived.vm_properties import (
    CONNECTED,
    HELD_UP,
    NICS_ATTACHED,
    NICS_CHECKED,
    PLACED,
    condition,
    is_held_for_revert,
    is_moving,
    is_watched,
    keeps_reservation,
    may_have_run,
    may_run_elsewhere,
    ovn_nics,
    settings_hold,
    start_hold,
)
from shared.errors import StateConflict
from shared.model import (
    Attempt,
    AttemptState,
    Condition,
    ObservedPower,
    Power,
    Vm,
    VmStatus,
)
from shared.parts.ovn import NOT_CONNECTED_YET

NodeCheck = Callable[[Transaction, Vm, str], None]


class BindVm(Struct, frozen=True, kw_only=True):
    """Binds a VM to a node. ``check`` verifies the fit again in the transaction, or raises."""

    vm_id: str
    node_id: str
    by: Author
    check: NodeCheck

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.vm(self.vm_id)
        if vm.status.node is not None or vm.deleting or vm.spec.power is Power.STOPPED:
            raise StateConflict(f"{vm.name!r} is no longer waiting for a node")
        if may_run_elsewhere(vm):
            raise StateConflict(f"{vm.name!r} may still be running on another node")
        check_recovered(transaction, vm)
        self.check(transaction, vm, self.node_id)
        node = transaction.node(self.node_id)
        transaction.event(
            "vm.placed", vm.id, self.by, tenant=vm.tenant, node=node.id, node_name=node.name
        )
        placed = Condition(type=PLACED, status=True, since=transaction.now)
        status = with_condition(replace(vm.status, node=node.id, rests_on=node.id), placed)
        put_vm(transaction, replace(vm, status=status))


class PermitStart(Struct, frozen=True, kw_only=True):
    """Issues the next generation for a bound VM. Returns it. Raises StateConflict.

    ``check`` verifies again that the VM fits: a stopped VM reserves no memory. The VM gets its
    next size here.
    """

    vm_id: str
    by: Author
    check: NodeCheck

    def decide(self, transaction: Transaction) -> int:
        vm = after_guest_ended(transaction, transaction.vm(self.vm_id))
        attempt = vm.status.attempt
        if vm.status.node is None or vm.deleting or vm.spec.power is Power.STOPPED:
            raise StateConflict(f"{vm.name!r} is not waiting for a start")
        if vm.status.migration is not None or may_run_elsewhere(vm):
            raise StateConflict(f"{vm.name!r} may still be running on another node")
        if is_watched(vm):
            raise StateConflict(f"{vm.name!r} is not managed by NovaCron")
        if attempt is not None and attempt.state is not AttemptState.ENDED:
            raise StateConflict(f"generation {attempt.generation} of {vm.name!r} has not ended yet")
        if vm.status.backup is not None and vm.status.backup.restores:
            raise StateConflict(f"the disks of {vm.name!r} are not complete yet")
        if is_held_for_revert(vm):
            raise StateConflict(f"the disks of {vm.name!r} are not reverted yet")
        if why := start_hold(vm):
            raise StateConflict(f"{vm.name!r} must not start: {why}")
        check_recovered(transaction, vm)
        check_start_unreserved(transaction, vm)
        node = transaction.node(vm.status.node)
        if why := start_ban(transaction.cluster(), node, vm) or key_hold(transaction, vm):
            raise StateConflict(why)
        check_acknowledged(transaction, vm, node)
        if (memory := memory_for_start(vm)) is None:
            vm = sized_for_start(transaction, vm, self.check, self.by)
            vm = with_next_image(transaction, vm, self.by)
        else:
            self.check(transaction, vm, node.id)  # Its next size and image wait for a boot.
        if why := settings_hold(vm):
            raise StateConflict(f"{vm.name!r} must not start: {why}")
        settle_model(transaction, self.by)
        generation = vm.status.generation + 1
        status = replace(
            vm.status,
            generation=generation,
            attempt=Attempt(
                generation=generation,
                node=node.id,
                boot_id=node.boot_id,
                state=AttemptState.PERMITTED,
                permitted_at=transaction.now,
                alone=starts_alone(transaction, vm, node),
            ),
            rests_on="",
            has_run=may_have_run(vm),
            power_seen=_before_start(vm.status.power_seen),
            # An earlier fault that held the start up is checked again.
            fault=None if waits_for_people(vm) else vm.status.fault,
            unrecorded_nics=None,
            growth_limits=growth_limits(vm.spec),
            virtualization="",
            cpu=model_to_start(transaction, vm, node) if memory is None else memory.cpu,
            resume=resume_for_permit(transaction, vm, generation),
        )
        status = with_condition(status, Condition(type=PLACED, status=True, since=transaction.now))
        status = without_condition(status, RECOVERED)
        if ovn_nics(vm):
            status = with_condition(status, _not_connected_yet(transaction))
        transaction.event("vm.starting", vm.id, self.by, tenant=vm.tenant, generation=generation)
        put_vm(transaction, for_new_guest(transaction, replace(vm, status=status), self.by))
        return generation


def _before_start(seen: ObservedPower) -> ObservedPower:
    """Forget a power-off, or the start's operation would take it for that of the new guest."""
    return ObservedPower.STOPPED if seen is ObservedPower.SHUT_OFF else seen


def _not_connected_yet(transaction: Transaction) -> Condition:
    """Return the condition of a guest that starts; the leader removes it once OVN says so."""
    return Condition(
        type=CONNECTED,
        status=False,
        reason="waiting",
        message=NOT_CONNECTED_YET,
        since=transaction.now,
    )


class NotePlacement(Struct, frozen=True, kw_only=True):
    """Sets the condition ``Placed=False`` with the reason; writes nothing if unchanged."""

    vm_id: str
    message: str
    reason: str = "unschedulable"

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None or vm.deleting or vm.spec.power is Power.STOPPED:
            return
        known = condition(vm, PLACED)
        if known is not None and not known.status and known.message == self.message:
            return
        noted = Condition(
            type=PLACED,
            status=False,
            reason=HELD_UP if keeps_reservation(vm) else self.reason,
            message=self.message,
            since=transaction.now if known is None or known.status else known.since,
        )
        put_vm(transaction, replace(vm, status=with_condition(vm.status, noted)))


class EndAttempt(Struct, frozen=True, kw_only=True):
    """Ends an attempt from an earlier boot of its node: no guest outlives the boot it ran in."""

    vm_id: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.vm(self.vm_id)
        attempt = vm.status.attempt
        if attempt is None or attempt.state is AttemptState.ENDED:
            return
        if is_moving(vm) or vm.status.unproven is not None:
            raise StateConflict(f"{vm.name!r} may have moved before its node rebooted")
        if not is_lost(transaction, vm):
            node = transaction.node(attempt.node)
            raise StateConflict(
                f"{node.name!r} has not rebooted since {vm.name!r} was permitted to start"
            )
        end_lost_attempt(transaction, vm, self.by)


def is_lost(transaction: Transaction, vm: Vm) -> bool:
    """Return whether a VM's node has rebooted since its open attempt was permitted."""
    attempt = vm.status.attempt
    if attempt is None or attempt.state is AttemptState.ENDED:
        return False
    return transaction.node(attempt.node).boot_id != attempt.boot_id


def end_lost_attempt(transaction: Transaction, vm: Vm, by: Author) -> Vm:
    """End an attempt that a reboot of its node has ended, and return the VM."""
    vm = without_untried_size(vm)
    assert vm.status.attempt is not None, "what was lost was attempted"
    node_id = vm.status.attempt.node
    if vm.spec.hardware.tpm:
        # A guest on a node that was cut off may have stored keys without ever being reported.
        vm = with_tpm_used(transaction, vm, vm.status.attempt.generation)
    ended = advance_attempt(vm.status, AttemptEvent.NODE_REBOOTED)
    transaction.event("vm.lost_with_node", vm.id, by, tenant=vm.tenant, node=node_id)
    vm = queued(transaction, replace(vm, status=replace(ended, power_seen=ObservedPower.STOPPED)))
    if vm.status.start_order is not None and _is_start_requested(transaction, vm):
        vm = dequeued(transaction, vm)
    put_vm(transaction, vm)
    return transaction.vm(vm.id)


def _is_start_requested(transaction: Transaction, vm: Vm) -> bool:
    kinds = (operation.kind for operation in transaction.operations_on(vm.id))
    return any(kind in STARTS or kind == REVERT_RESTART for kind in kinds)


def advance_attempt(status: VmStatus, event: AttemptEvent) -> VmStatus:
    assert status.attempt is not None, "only an attempt advances"
    state = advance(ATTEMPT_TRANSITIONS, status.attempt.state, event)
    status = replace(status, attempt=replace(status.attempt, state=state))
    if state is not AttemptState.ENDED:
        return status
    for kind in (CONNECTED, NICS_ATTACHED, NICS_CHECKED):
        status = without_condition(status, kind)
    return status
