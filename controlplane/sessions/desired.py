"""Derives the message that an agent gets about a VM from the VM's record. Pure.

The node that the VM is bound to gets the desired state; the other end of a migration gets an order.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable

from msgspec.structs import replace

from controlplane.state.cluster_state import Versioned
from shared.derived.disk_merges import has_mergeable_files
from shared.derived.live_changes import pending_change
from shared.derived.members import probe_of
from shared.derived.snapshot_memory import snapshot_to_resume
from shared.derived.start_order import is_in_stage
from shared.derived.unconfirmed_tops import unconfirmed_tops
from shared.derived.vm_properties import (
    attempt_generation,
    cleanups_of,
    disks_change,
    is_held_for_revert,
    is_job,
    is_told_to_stop,
    is_watched,
    may_run_elsewhere,
    ports_of,
    reverts_disks,
    switches_pool,
)
from shared.firmware.variable_store import PACKED_BYTES_MAX
from shared.journals.migration import Leftover, MigrationClaim, MigrationStage
from shared.journals.peers import Counterpart
from shared.messages.protocol import Desired, Intent, MigrationOrder, MigrationRole
from shared.model import AttemptState, Node, Operation, Power, Term, Vm
from shared.parts.adoption import AdoptionStage
from shared.parts.attachments import PendingResume
from shared.parts.live.start_order import StartStage
from shared.parts.membership import Probe, ReadyCheck
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import KIB

# Other VMs may wait until the guest agent answers.
_PING = Probe(check=ReadyCheck())
_INTENTS: dict[Power, Intent] = {
    Power.RUNNING: Intent.RUN,
    Power.PAUSED: Intent.PAUSE,
    Power.STOPPED: Intent.STOP,
}
_ADOPTION_INTENTS: dict[AdoptionStage, Intent] = {
    AdoptionStage.WATCHED: Intent.WATCH,
    AdoptionStage.MARKING: Intent.ADOPT,
    AdoptionStage.RELEASING: Intent.RELEASE,
}
# The time limit of a transfer grows with its size. A slow disk and a shared link of 1 Gbit/s copy a
# GiB in 20 s, and a guest that keeps writing makes them copy it several times.
TIMEOUT_MIN_S = 300.0 * TIMEOUT_FACTOR
TIMEOUT_S_PER_GIB = 150.0 * TIMEOUT_FACTOR
SIZE_MIN_GIB = 2.0

NodeName = Callable[[str], str]


def desired_of(
    versioned: Versioned[Vm],
    node: Node,
    term: Term,
    name_of: NodeName,
    operation: Operation | None = None,
) -> Desired | None:
    """Return the message about a VM for ``node``; None if the VM does not concern this node.

    No node gets a message about a VM that is known only from a restored backup. ``name_of`` returns
    a node's name by its id. ``operation`` is the open one on the VM, for log lines.
    """
    desired = _desired_of(versioned, node, term, name_of)
    if desired is None or operation is None:
        return desired
    span = "" if operation.spans is None else operation.spans.current(operation.id)
    return replace(desired, operation=operation.id, trace=operation.trace, span=span)


def _desired_of(
    versioned: Versioned[Vm], node: Node, term: Term, name_of: NodeName
) -> Desired | None:
    vm = versioned.record
    if vm.status.unproven is not None:
        return None
    claim = vm.status.migration
    if vm.status.node == node.id:
        desired = _owned(versioned, node, term)
        if claim is None or claim.source != node.id or not claim.generation:
            return desired
        return replace(desired, migration=_order(vm, claim, MigrationRole.SOURCE, name_of))
    if claim is not None and claim.generation and claim.destination == node.id:
        order = _order(vm, claim, MigrationRole.DESTINATION, name_of)
        return _part(versioned, node, term, Intent.RECEIVE, claim.generation, order)
    if claim is not None and claim.generation and claim.source == node.id:
        order = _order(vm, claim, MigrationRole.SOURCE, name_of)
        return _part(versioned, node, term, Intent.LEAVE, claim.source_generation, order)
    here = [cleanup for cleanup in cleanups_of(vm) if cleanup.node == node.id]
    if not here:
        return None
    # Newest first: older leftovers can be removed only after the newest domain is gone.
    left = max(here, key=lambda each: each.generation)
    intent = Intent.RECEIVE if left.arrival else Intent.LEAVE
    return _part(versioned, node, term, intent, left.generation, _sweep(vm, left))


def task_in(desired: Desired) -> str:
    """Return in a few words what a message asks of its node."""
    order = desired.migration
    if order is not None:
        return f"{order.role.value}, {order.stage.value}"
    return "start" if desired.permitted else desired.intent.value


def is_repeated(sent: Desired | None, desired: Desired) -> bool:
    """Return whether a message says what the last one has said, so that it need not be sent.

    One that differs only in its revision, or in the operation, would make the agent report again.
    """
    if sent is None:
        return False
    sent = replace(sent, operation=desired.operation, trace=desired.trace, span=desired.span)
    return replace(sent, revision=desired.revision) == desired


def _owned(versioned: Versioned[Vm], node: Node, term: Term) -> Desired:
    """Return the message for the node that the VM is bound to."""
    vm = versioned.record
    if vm.adoption is not None and is_watched(vm):
        intent = _ADOPTION_INTENTS.get(vm.adoption.stage, Intent.UNKNOWN)
        desired = _message(versioned, node, term, intent, vm.status.generation)
        variables = vm.uefi_variables if intent is Intent.RELEASE else b""
        return replace(desired, uefi_variables=variables)
    power = Power.STOPPED if is_held_for_revert(vm) or is_told_to_stop(vm) else vm.spec.power
    intent = Intent.REMOVE if vm.deleting else _INTENTS.get(power, Intent.UNKNOWN)
    if vm.deletion is not None and switches_pool(vm):
        intent = Intent.STOP  # Only the node knows which copy to keep, and forgets that at removal.
    attempt = vm.status.attempt
    permitted = (
        intent in (Intent.RUN, Intent.PAUSE)
        and attempt is not None
        and attempt.state is AttemptState.PERMITTED
        and attempt.node == node.id
        and attempt.boot_id == node.boot_id
    )
    pending = vm.request is not None and vm.request.number > vm.status.answered_request
    desired = _message(versioned, node, term, intent, attempt_generation(vm))
    departure = _departure_of(vm)
    return replace(
        desired,
        permitted=permitted,
        request=vm.request if pending else None,
        uefi_variables=vm.uefi_variables if permitted else b"",
        may_merge=_may_merge(vm),
        probe=probe_of(vm) or (_PING if is_in_stage(vm, StartStage.STARTING) else None),
        is_job=is_job(vm),
        resume=_resume_of(vm),
        live_change=pending_change(vm),
        departure=departure,
        stopped_generation=vm.status.generation if departure and attempt is None else 0,
    )


def _departure_of(vm: Vm) -> Counterpart | None:
    return None if vm.transit is None else vm.transit.departure


def _resume_of(vm: Vm) -> PendingResume | None:
    resume = vm.status.resume
    if resume is None or not 0 < resume.generation == attempt_generation(vm):
        return None
    return None if snapshot_to_resume(vm) is None else resume


def _may_merge(vm: Vm) -> bool:
    """A VM that is proven stopped can leave a node that does not answer, so that one must not
    work on its disks.
    """
    status = vm.status
    is_held = status.backup is not None or status.migration is not None or may_run_elsewhere(vm)
    is_held |= vm.deletion is not None
    return not is_held and not status.rests_on and has_mergeable_files(vm.disks)


def _part(
    versioned: Versioned[Vm],
    node: Node,
    term: Term,
    intent: Intent,
    generation: int,
    order: MigrationOrder,
) -> Desired:
    return replace(_message(versioned, node, term, intent, generation), migration=order)


def _message(
    versioned: Versioned[Vm], node: Node, term: Term, intent: Intent, generation: int
) -> Desired:
    vm = versioned.record
    return Desired(
        term=term,
        vm_id=vm.id,
        revision=versioned.revision,
        generation=generation,
        permitted=False,
        boot_id=node.boot_id,
        intent=intent,
        name=vm.name,
        tenant=vm.tenant,
        domain_name=vm.domain_name,
        domain_uuid=vm.domain_uuid,
        spec=vm.spec,
        has_run=vm.status.has_run is True,
        ports=ports_of(vm.id, vm.spec, vm.ports),
        nic_places=vm.nic_places,
        leaving_nics=vm.leaving_nics,
        generation_id=vm.generation_id,
        instance_id=vm.instance_id,
        mark=vm.replicated_to,
        origins=vm.origins,
        disks=vm.disks,
        disks_change=disks_change(vm),
        disks_final=vm.disks_before is None or reverts_disks(vm),
        unconfirmed_tops=unconfirmed_tops(vm, term.epoch),
        seeded=vm.seed is not None,
        adopted=vm.adoption is not None and not vm.adoption.created,
        autostart=vm.adoption is not None and vm.adoption.autostart,
        cpu=vm.status.cpu,
        uefi_sum=zlib.crc32(vm.uefi_variables),
        uefi_restored=vm.uefi_restored,
        uefi_bytes_max=PACKED_BYTES_MAX,
        keeps_disks=vm.deletion is not None,
    )


def _order(vm: Vm, claim: MigrationClaim, role: MigrationRole, name_of: NodeName) -> MigrationOrder:
    assert claim.destination is not None, "a generation is given out for a node"
    peer = claim.destination if role is MigrationRole.SOURCE else claim.source
    return MigrationOrder(
        operation=claim.operation,
        role=role,
        stage=claim.stage,
        generation=claim.generation,
        source_generation=claim.source_generation,
        boot_id=claim.boot_id,
        peer=name_of(peer),
        copied=claim.copied,
        over_images=claim.over_images if role is MigrationRole.DESTINATION else (),
        # QEMU needs about twenty passes to reach its highest throttle.
        timeout_s=_timeout_s(vm, claim.copied) * (2 if claim.auto_converge else 1),
        rebalances=claim.rebalances,
        memory=claim.memory,
        connections=claim.connections,
        auto_converge=claim.auto_converge,
        max_downtime_ms=claim.max_downtime_ms,
    )


def _sweep(vm: Vm, left: Leftover) -> MigrationOrder:
    """Return the order to remove a leftover: FINALIZE as a source with the leftover's generation,
    or CLEAN as a destination where the VM never arrived.
    """
    role, stage = MigrationRole.SOURCE, MigrationStage.FINALIZE
    if left.arrival:
        role, stage = MigrationRole.DESTINATION, MigrationStage.CLEAN
    return MigrationOrder(
        operation="",
        role=role,
        stage=stage,
        generation=left.generation if left.arrival else vm.status.generation,
        source_generation=left.generation,
        boot_id="",
        peer="",
        copied=left.disks,
        purge=vm.deleting,
        fetch=left.fetch,
        left_files=left.files,
        memory=left.memory,
    )


def _timeout_s(vm: Vm, copied: tuple[str, ...]) -> float:
    disks_gib = sum(
        max(disk.size_gib, SIZE_MIN_GIB) for disk in vm.spec.disks if disk.name in copied
    )
    size_gib = max(vm.spec.memory_mib / KIB, SIZE_MIN_GIB) + disks_gib
    return max(TIMEOUT_MIN_S, TIMEOUT_S_PER_GIB * size_gib)
