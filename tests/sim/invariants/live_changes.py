"""Invariants of changes of running guests, judged by what the guests have."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from shared.derived.live_changes import has_open_attempt, pending_change
from shared.derived.vm_properties import attempt_generation
from shared.model import Vm
from tests.sim.observers.events import Committed, HardwareSeen, SimEvent
from tests.sim.observers.replay import Replay


def guest_has_no_more_than_its_record(before: Replay, event: SimEvent) -> Iterator[str]:
    """I47: A guest has no vCPU, memory or NIC that its record does not reserve."""
    pairs: Iterable[tuple[HardwareSeen, object]] = ()
    if isinstance(event, HardwareSeen):
        pairs = ((event, before.vms.get(event.vm_id)),)
    elif isinstance(event, Committed):
        written = {vm_id: vm for kind, vm_id, vm in event.records if kind is Vm}
        pairs = ((seen, written.get(seen.vm_id)) for seen in before.hardware.guests.values())
    for seen, vm in pairs:
        if not isinstance(vm, Vm) or not _is_of(before, seen, vm):
            continue
        has, spec = seen.hardware, vm.spec
        if has.vcpus > spec.vcpus or has.memory_mib > spec.memory_mib:
            yield (
                f"{vm.id} runs with {has.vcpus} vCPUs and {has.memory_mib} MiB, and its record "
                f"reserves {spec.vcpus} and {spec.memory_mib}"
            )
        unrecorded = vm.status.unrecorded_nics
        reserved = {port.mac for port in (*vm.ports, *(unrecorded.ports if unrecorded else ()))}
        for nic in has.nics:
            if nic.mac not in reserved:
                yield f"{vm.id} runs with the NIC {nic.mac}, which its record lacks"


def nic_has_one_guest(before: Replay, event: SimEvent) -> Iterator[str]:
    """I47: No guest gets a MAC or an address that another one still has."""
    if not isinstance(event, HardwareSeen) or _is_disowned(before, event):
        return
    for other in before.hardware.guests.values():
        if other.vm_id != event.vm_id and not _is_disowned(before, other):
            for address in sorted({*event.addresses} & {*other.addresses}):
                yield f"{event.vm_id} and {other.vm_id} both run with {address}"


def virtual_ip_has_one_tenant(before: Replay, event: SimEvent) -> Iterator[str]:
    """I47: Records give a virtual IP to one tenant, and no guest can use another's address."""
    if isinstance(event, Committed):
        written = {vm_id: vm for kind, vm_id, vm in event.records if kind is Vm}
        for vm in (vm for vm in written.values() if isinstance(vm, Vm) and _virtual_ips(vm)):
            vms = (other for other in (before.vms | written).values() if isinstance(other, Vm))
            for other in (other for other in vms if other.tenant != vm.tenant):
                for address in sorted(_virtual_ips(vm) & _virtual_ips(other)):
                    yield f"{vm.id} and {other.id}, of another tenant, both have {address}"
    elif isinstance(event, HardwareSeen) and not _is_disowned(before, event):
        for seen in before.hardware.guests.values():
            if seen.vm_id != event.vm_id and not _is_disowned(before, seen):
                yield from _usurped(before, event, seen)
                yield from _usurped(before, seen, event)


def _virtual_ips(vm: Vm) -> set[str]:
    return {f"{ip} in {nic.network}" for nic in vm.spec.nics for ip in nic.virtual_ips}


def _usurped(replay: Replay, user: HardwareSeen, other: HardwareSeen) -> Iterator[str]:
    """The workload has virtual IPs in only one network, whose subnet no other one has."""
    tenants = {vm.tenant for seen in (user, other) if (vm := replay.vms.get(seen.vm_id))}
    own = {address.partition("/")[0] for address in other.addresses}
    for address in user.virtual_ips:
        if address in own or (len(tenants) > 1 and address in other.virtual_ips):
            yield f"{user.vm_id} can use {address}, which {other.vm_id} has"


def link_stays_down(before: Replay, event: SimEvent) -> Iterator[str]:
    """I47: A link that was set down is down in every guest, until a user sets it up."""
    if not isinstance(event, HardwareSeen) or _is_disowned(before, event):
        return
    for nic in event.hardware.nics:
        first = before.hardware.down.get((event.vm_id, nic.mac))
        if nic.link == "up" and first is not None and event.generation >= first:
            yield f"the link of {nic.mac} of {event.vm_id} is up on {event.node}"


def changes_have_settled(replay: Replay) -> Iterator[str]:
    """I47: No change is pending, and each guest has the hardware of its record."""
    for seen in replay.hardware.guests.values():
        vm, has = replay.vms.get(seen.vm_id), seen.hardware
        if vm is None or not _is_of(replay, seen, vm) or vm.status.unrecorded_nics:
            continue
        if (change := pending_change(vm)) is not None:
            yield f"{change.operation} is still changing {vm.id}"
        nics = zip(vm.ports, vm.spec.nics, strict=True)
        recorded = (vm.spec.vcpus, vm.spec.memory_mib, vm.spec.cpu_limit)
        recorded += tuple((port.mac, nic.link, nic.mbit_per_s) for port, nic in nics)
        found = (has.vcpus, has.memory_mib, has.cpu_limit)
        found += tuple((nic.mac, nic.link, nic.mbit_per_s) for nic in has.nics)
        recorded += tuple(sorted({ip for nic in vm.spec.nics for ip in nic.virtual_ips}))
        found += seen.virtual_ips
        if found != recorded:
            yield f"{vm.id} runs with {found}, and its record says {recorded}"


def _is_disowned(replay: Replay, seen: HardwareSeen) -> bool:
    return (seen.vm_id, seen.generation) in replay.disowned


def _is_of(replay: Replay, seen: HardwareSeen, vm: Vm) -> bool:
    """Return whether a record claims to describe a guest."""
    claim = vm.status.migration
    generations = (attempt_generation(vm), claim and claim.generation)
    is_known = has_open_attempt(vm) and vm.status.unproven is None
    return is_known and seen.generation in generations and not _is_disowned(replay, seen)
