"""Begins a change of a running guest, and makes the record follow its node's observation."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from controlplane.commands.network.leaving_nics import without_nics
from controlplane.commands.network.virtual_ips import without_leaving_ips
from controlplane.commands.operations import LIVE_CHANGES, end_operation, open_operation
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from shared.derived.live_changes import change_tie, has_open_attempt, pending_change
from shared.derived.problems import problem
from shared.derived.states import RUNNING_POWERS, OperationEvent, vm_phase
from shared.derived.vm_properties import (
    attempt_generation,
    disks_change,
    may_run_elsewhere,
    migration_of,
    ports_of,
    unknown_node,
)
from shared.errors import StateConflict
from shared.messages.protocol import VmReport
from shared.model import NicSpec, Vm, VmPhase
from shared.parts.live.changes import (
    ChangeKind,
    LiveChange,
    LiveHardware,
    LiveResult,
    OnlineSize,
)
from shared.parts.nic_places import with_port_of_last


def check_live_change(transaction: Transaction, vm: Vm, what: str, *, plugs: bool) -> None:
    """Raise StateConflict, with all reasons, unless a VM's ``what`` can be changed now."""
    require_level(transaction, REVIEW_LEVEL, f"changing the {what} of a running VM")
    if reasons := "; ".join(obstacles(vm, plugs=plugs)):
        raise StateConflict(f"the {what} of {vm.name!r} cannot be changed now: {reasons}")


def obstacles(vm: Vm, *, plugs: bool) -> Iterator[str]:
    """Yield what prevents a change. Only one that ``plugs`` hardware needs the guest's help."""
    if vm.adoption is not None:
        yield f"it was adopted, so change domain {vm.domain_name!r} with virsh on its node"
    if vm.status.unproven is not None:
        yield unknown_node(vm)
    elif migration_of(vm) is not None or may_run_elsewhere(vm):
        yield "it is being migrated: wait until the migration has finished, or cancel it"
    if tie := change_tie(vm):
        yield tie
    if not plugs:
        return
    phase = vm_phase(vm)
    if phase is VmPhase.PAUSED:
        yield f"it is paused: resume it first (novacron vm resume {vm.name})"
    elif phase not in (VmPhase.RUNNING, VmPhase.UNKNOWN):
        yield f"it is {phase.value}: wait until it runs or has stopped"
    if disks_change(vm):
        yield "its disks are being changed: wait until that has finished"
    if vm.spec.container is not None:
        yield f"a container gets its hardware at its start: run novacron vm shutdown {vm.name}"


def with_live_change(
    transaction: Transaction,
    before: Vm,
    changed: Vm,
    kind: ChangeKind,
    by: Author,
    *,
    mac: str = "",
    plugs: bool = False,
    connects: bool = False,
) -> Vm:
    """Return a ``changed`` VM with the order to apply that to its guest, if it has one."""
    if not has_open_attempt(before):
        return changed
    number = 1 if before.live_change is None else before.live_change.number + 1
    change = LiveChange(
        number=number,
        operation=open_operation(transaction, LIVE_CHANGES[kind], before, by, number),
        kind=kind,
        mac=mac,
        plugs=plugs,
        connects=connects,
        flavor=before.flavor,
    )
    return replace(changed, live_change=change)


def with_live_report(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm:
    """Return a VM after its node's report on the hardware of its guest."""
    if report.generation != attempt_generation(vm) or report.power not in RUNNING_POWERS:
        return vm
    change, result = pending_change(vm), report.live_result
    if change is not None and result is not None and result.number == change.number:
        vm = _as_observed(transaction, vm, change, result, by)
        vm = replace(vm, live_change=replace(change, pending=False))
        _note_result(transaction, vm, change, result, by)
    released = [mac for mac in vm.leaving_nics if mac in report.released_nics]
    return without_nics(transaction, vm, released, by)


def _as_observed(
    transaction: Transaction, vm: Vm, change: LiveChange, result: LiveResult, by: Author
) -> Vm:
    hardware = result.hardware
    if change.mac and hardware.nic(change.mac) is None:
        # A NIC that another tool has detached stays in the record, and returns at the next start.
        return without_nics(transaction, vm, (change.mac,) if change.plugs else (), by)
    if not change.mac:
        return _with_resources(vm, change, result)
    ports = ports_of(vm.id, vm.spec, vm.ports)
    nics = tuple(
        _observed_nic(nic, hardware, port.mac) if port.mac == change.mac else nic
        for nic, port in zip(vm.spec.nics, ports, strict=True)
    )
    vm = replace(vm, spec=replace(vm.spec, nics=nics))
    if change.kind is ChangeKind.SET_NIC and not result.refusal:
        vm = without_leaving_ips(vm, change.mac)
    seen = hardware.nic(change.mac)
    # After a restore, the record may lack the NIC.
    is_last = [port.mac for port in ports[-1:]] == [change.mac]
    is_added = change.plugs and is_last and change.mac not in vm.leaving_nics
    if is_added and seen is not None and seen.port:
        return replace(vm, nic_places=with_port_of_last(vm.nic_places, seen.port))
    return vm


def _observed_nic(nic: NicSpec, hardware: LiveHardware, mac: str) -> NicSpec:
    """A link that is to be down stays so in the record, and the agent keeps trying."""
    seen = hardware.nic(mac)
    assert seen is not None, "the caller has found it"
    link = nic.link if seen.link == "up" else seen.link
    return replace(nic, link=link, mbit_per_s=seen.mbit_per_s)


def _with_resources(vm: Vm, change: LiveChange, result: LiveResult) -> Vm:
    hardware, spec = result.hardware, vm.spec
    if not change.plugs:
        return replace(vm, spec=replace(spec, cpu_limit=hardware.cpu_limit))
    is_complete = (hardware.vcpus, hardware.memory_mib) == (spec.vcpus, spec.memory_mib)
    seen = replace(
        spec, vcpus=hardware.vcpus, memory_mib=hardware.memory_mib, cpu_limit=hardware.cpu_limit
    )
    return replace(vm, spec=seen, flavor=vm.flavor if is_complete else change.flavor)


def _note_result(
    transaction: Transaction, vm: Vm, change: LiveChange, result: LiveResult, by: Author
) -> None:
    """Fail the operation of a refused change; ``put_vm`` completes that of any other."""
    notes = () if result.online is None else tuple(_use_notes(result.hardware, result.online))
    if result.refusal:
        transaction.event("vm.change_failed", vm.id, by, tenant=vm.tenant, detail=result.refusal)
    elif change.plugs and change.kind is ChangeKind.RESOURCES:
        size = {"vcpus": vm.spec.vcpus, "memory_mib": vm.spec.memory_mib}
        transaction.event("vm.resized", vm.id, by, tenant=vm.tenant, **size)
    for operation in transaction.operations_on(vm.id):
        if operation.id != change.operation:
            continue
        noted = replace(operation, notes=(*operation.notes, *notes))
        if result.refusal:
            fault = problem(result.code, result.refusal)
            end_operation(transaction, noted, OperationEvent.FAILED, fault)
        else:
            transaction.put(noted)


def _use_notes(hardware: LiveHardware, online: OnlineSize) -> Iterator[str]:
    remedy = "set them online in the guest (docs/hot-plug.md)"
    for unit, has, uses in (
        ("vCPUs", hardware.vcpus, online.vcpus),
        ("MiB of memory", hardware.memory_mib, online.memory_mib),
    ):
        if uses is None:
            yield f"no guest agent tells whether the guest uses all {has} {unit}: if not, {remedy}"
        elif uses < has:
            yield f"the guest uses only {uses} of {has} {unit}: {remedy}"
        else:
            yield f"the guest uses all {has} {unit}"
