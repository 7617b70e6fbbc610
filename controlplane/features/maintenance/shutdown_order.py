"""Decides when each guest of a cluster is shut down, and what keeps it from being safe. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence

from controlplane.features.maintenance.guests import unmanaged_domains
from shared.derived.live_changes import has_open_attempt
from shared.derived.maintenance import has_guest_on
from shared.derived.vm_properties import (
    is_held_for_revert,
    is_job,
    is_told_to_stop,
    is_watched,
    may_run_elsewhere,
)
from shared.derived.watchdogs import is_disarmed
from shared.journals.migration import MigrationStage
from shared.model import Node, Power, Vm
from shared.parts.cluster.maintenance import CommandState, UpdateStage

# They are part of the cluster's record.
CONCERNS_MAX = 50


def has_guest(vm: Vm) -> bool:
    """Return whether a VM has a guest on a node that NovaCron can shut down."""
    is_managed = vm.cloud is None and vm.status.unproven is None and not is_watched(vm)
    return is_managed and has_open_attempt(vm)


def is_migrating(vm: Vm) -> bool:
    """Return whether a guest's node and generation may still change."""
    claim = vm.status.migration
    return claim is not None and claim.stage is not MigrationStage.FINALIZE


def needs_request(vm: Vm, left_s: float) -> bool:
    """Return whether a guest can be told to end, and is not ending within the time that is left."""
    if not has_guest(vm) or is_migrating(vm):
        return False
    if left_s > 0:
        return not _is_ending(vm) and not is_job(vm)
    return not is_told_to_stop(vm) or (vm.request is not None and vm.request.deadline_s > 0)


def has_deadline(vm: Vm) -> bool:
    """Return whether a wanted guest is powered off unless it shuts down for maintenance."""
    is_wanted = vm.spec.power is not Power.STOPPED and not vm.deleting and has_guest(vm)
    return (
        is_wanted and is_told_to_stop(vm) and vm.request is not None and vm.request.deadline_s > 0
    )


def _is_ending(vm: Vm) -> bool:
    is_unwanted = vm.spec.power is Power.STOPPED or vm.deleting
    return is_unwanted or is_held_for_revert(vm) or is_told_to_stop(vm)


def due_guests(guests: Iterable[Vm], deadline_s: float, left_s: float) -> Iterator[Vm]:
    """Yield the guests to shut down now, of those on connected nodes."""
    tenants: dict[str, list[Vm]] = defaultdict(list)
    for vm in guests:
        if left_s > 0 and not is_job(vm):
            tenants[vm.tenant].append(vm)
        elif needs_request(vm, left_s):
            yield vm
    for own in tenants.values():
        yield from _next_tier(own, deadline_s, left_s)


def _next_tier(guests: Sequence[Vm], deadline_s: float, left_s: float) -> list[Vm]:
    """Return a tenant's guests of the lowest priority, once those before them have had their time.

    The highest priority gets the second half of the deadline, and the others share the first.
    """
    waiting = [vm for vm in guests if needs_request(vm, left_s)]
    priorities = {vm.spec.ha.priority for vm in waiting}
    if not priorities:
        return []
    lowest = min(priorities)
    before = [vm for vm in guests if vm.spec.ha.priority < lowest]
    # A request's deadline is the time that was left when it was made.
    told_s = (vm.request.deadline_s for vm in before if vm.request and is_told_to_stop(vm))
    half_s = deadline_s / 2
    shared_s = max(min(deadline_s, min(told_s, default=deadline_s)) - half_s, 0)
    if before and left_s > half_s + shared_s * (1 - 1 / len(priorities)):
        return []
    return [vm for vm in waiting if vm.spec.ha.priority == lowest]


def concerns(
    nodes: Mapping[str, Node], vms: Iterable[Vm], connected: Container[str], *, is_late: bool
) -> tuple[str, ...]:
    """Return what may be harmed by switching the machines off, besides guests that are ending.

    ``is_late``: guests and watchdogs of connected nodes have had their time, and count too.
    """
    unknown: Counter[str] = Counter()
    of_vms = []
    for vm in vms:
        if vm.status.unproven is not None and vm.cloud is None:
            of_vms.append(f"VM {vm.name} may be running: its node is not known")
        elif is_watched(vm) and (node := nodes.get(vm.status.node or "")):
            if has_guest_on(vm, node) and not node.is_off:
                of_vms.append(f"VM {vm.name} is running, and NovaCron only watches it")
        elif may_run_elsewhere(vm):
            of_vms.append(f"VM {vm.name} may still be running on a node that it has left")
        elif has_guest(vm) and vm.status.node not in connected:
            unknown[vm.status.node or ""] += 1
        elif has_guest(vm) and is_late:
            of_vms.append(f"VM {vm.name} is still {'migrating' if is_migrating(vm) else 'running'}")
    found = [
        f"node {node.name}: {text}"
        for node in sorted(nodes.values(), key=lambda node: node.name)
        if not node.is_off
        for text in _of_node(node, unknown[node.id], node.id in connected, is_late)
    ]
    found += sorted(of_vms)
    more = len(found) - CONCERNS_MAX
    return (*found[:CONCERNS_MAX], *([f"and {more} more"] if more > 0 else []))


def _of_node(node: Node, unknown: int, is_connected: bool, is_late: bool) -> Iterator[str]:
    if unknown:
        guests = "1 guest" if unknown == 1 else f"{unknown} guests"
        yield f"it is unreachable, and {guests} may still be running there"
    if names := unmanaged_domains(node):
        more = f" and {len(names) - 10} more" if len(names) > 10 else ""
        yield f"unmanaged domains are running: {', '.join(names[:10])}{more}"
    if count := len(node.recovery.unrecorded):
        yield f"VMs without a record may be running there: {count}"
    if (is_late or not is_connected) and not is_disarmed(node):
        yield "its watchdog is not confirmed as disarmed, and may reset the machine"
    if (mark := node.maintenance) is None:
        return
    if mark.command is CommandState.STARTED:
        yield "the command of its update may still be running"
    elif mark.stage is UpdateStage.UPDATING:
        yield "somebody may be updating it: uncordon it when that is done"
    elif mark.old_boot and mark.old_boot == node.last_boot_id:
        yield "it has not rebooted since its update began, which may still be running"
