"""Decides what happens to each guest of a node that is updated. Pure."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator

from shared.derived.maintenance import has_guest_on, unfinished_work
from shared.derived.unpinned_vms import unshared_disks
from shared.derived.vm_properties import (
    device_tie,
    is_being_released,
    is_job,
    is_watched,
    migration_blocker,
    settings_hold,
    start_hold,
)
from shared.model import Node, Power, Vm
from shared.records.maintenance import RunOptions


class Fate(enum.Enum):
    """STOP: it is shut down for the update. WAIT: a job, which ends by itself."""

    MIGRATE = "migrate"
    STOP = "stop"
    WAIT = "wait"
    BLOCK = "block"


def fate_of(vm: Vm, node: Node, options: RunOptions, pin: str = "") -> tuple[Fate, str]:
    """Return what becomes of a guest, and why. ``pin``: no other node could ever run it."""
    if is_watched(vm) or is_being_released(vm):
        return Fate.BLOCK, migration_blocker(vm)
    tie = migration_blocker(vm) or device_tie(vm) or pin
    if is_job(vm):
        return (Fate.WAIT, f"it is a job, and {tie}") if tie else (Fate.MIGRATE, "")
    local = unshared_disks(vm, node) if options.stop_local else ()
    if not tie and not local:
        return Fate.MIGRATE, ""
    if vm.spec.power is Power.PAUSED:
        why = f"{tie}, and a paused guest cannot shut down: resume or stop it"
        return (Fate.BLOCK, why) if tie else (Fate.MIGRATE, "")
    if hold := start_hold(vm) or settings_hold(vm):
        why = f"it can neither migrate nor start again after a shutdown: {hold}"
        return (Fate.BLOCK, why) if tie else (Fate.MIGRATE, "")
    if options.stop_pinned or options.stop_local:
        return Fate.STOP, tie or f"its disks would be copied ({', '.join(local)})"
    return Fate.BLOCK, f"{tie}. To shut it down for the update, add --stop-pinned"


def unmanaged_domains(node: Node) -> list[str]:
    """Return the names of the running domains that NovaCron neither moves nor starts again."""
    return [load.name for load in (node.inventory.foreign_loads if node.inventory else ())]


def obstacles(node: Node, vms: Iterable[Vm], ignored: Iterable[str] = ()) -> Iterator[str]:
    """Yield what keeps a node from being evacuated, apart from the guests of ``ignored`` VMs."""
    staying = set(ignored)
    yield from (f"the unmanaged domain {name} is running" for name in unmanaged_domains(node))
    for vm in vms:
        if work := unfinished_work(vm, node):
            yield f"{vm.name}: {work}"
        elif has_guest_on(vm, node) and vm.id not in staying:
            yield f"{vm.name} is still running"
