"""Ends a round: without users and faults, the cluster must come to rest with every guest well."""

from __future__ import annotations

import math
import time

from sdk.errors import ClientError
from sdk.views.vm import VmView
from tests.soak import guest
from tests.soak.cell import GROUP, Cell

# Longer than a guest's scan of its disk, and than a boot, on a busy machine.
WRITE_WITHIN_S, SPOILED_AFTER_S = 5.0, 30.0
# A guest gets a probe every two or three seconds.
HEAR_LIMIT_S, QUIET_S = 60.0, 10.0


def come_to_rest(cell: Cell) -> None:
    """Raises Failed."""
    cell.require(lambda: _unready_nodes(cell))
    cell.require(lambda: _running_operations(cell))
    resets: dict[str, float] = {}
    cell.require(lambda: _unwell_guests(cell, resets) or _running_operations(cell))
    _check_network(cell)
    listed = cell.vms()
    for vm_id in cell.kept - {vm.id for vm in listed}:
        name = cell.ledger.guest(vm_id).name
        cell.history.fail(f"{name} is lost: nobody has deleted it", name)
    cell.kept = {vm.id for vm in listed if not vm.vm_group}
    for vm in listed:
        cell.ledger.runs_again(vm.id)
        cell.ledger.guest(vm.id).lost_node = False
    delete_loose_volumes(cell)
    cell.require(lambda: list(cell.findings("failed").values()))


def delete_loose_volumes(cell: Cell) -> None:
    """Delete salvaged volumes, and those that an interrupted action has left."""

    def remaining() -> list[str]:
        loose = [volume for volume in cell.api.volumes.list() if volume.vm is None]
        for volume in (volume for volume in loose if not volume.deleting):
            cell.api.volumes.update(volume.id, protected=False)
            cell.api.volumes.delete(volume.id, purge=True)
        return [f"{volume.name} is not deleted" for volume in loose]

    cell.require(remaining)


def _unready_nodes(cell: Cell) -> list[str]:
    nodes = cell.api.nodes.list()
    for node in (node for node in nodes if node.cordoned):
        cell.api.nodes.uncordon(node.id)
    return [f"{node.name} is {node.state}" for node in nodes if node.state != "ready"]


def _running_operations(cell: Cell) -> list[str]:
    running = cell.api.operations.list(state=["pending", "running", "cancelling"])
    return [f"{it.target_name} has {it.kind} in {it.phase}: {it.waits}" for it in running]


def _unwell_guests(cell: Cell, resets: dict[str, float]) -> list[str]:
    found = [f"{vm.name} {why}" for vm in cell.vms() if (why := _tend(cell, vm, resets))]
    group = cell.api.vm_groups.get(GROUP)
    if group.outdated or group.ready_members != group.wanted or len(group.members) != group.wanted:
        found.append(f"{GROUP} has {group.members}: {group.problem}")
    return found


def _tend(cell: Cell, vm: VmView, resets: dict[str, float]) -> str:
    """Finish what an interrupted action has begun; return why a VM is not well yet."""
    known, now = cell.ledger.guest(vm.id), time.time()
    if vm.id in cell.deleted:
        cell.kept.discard(vm.id)
        cell.ledger.may_stop(vm.id, now)
        cell.api.vms.delete(vm.id, wait=False)
        return "is being deleted"
    if vm.spec.power != "running" and not vm.vm_group:
        if known.is_asked or known.first_found is None:
            _start(cell, vm)
        else:
            cell.history.fail(f"{vm.name} was stopped without a cause: {vm.status}", vm.name)
        return "is stopped"
    if known.doubted is not None:
        return "has lost blocks, and the API does not say why"
    if vm.status.phase != "Running" or vm.status.left_on or vm.live_change:
        return f"is not settled: {vm.status}"
    silent_s = now - max(known.active_at, resets.setdefault(vm.id, now))
    if silent_s > SPOILED_AFTER_S and cell.lab.has_migrated(vm.id):
        _reset(cell, vm, "is silent")
        # Only once: its boot may be slow, and emulation does not explain a second silence.
        resets[vm.id] = math.inf
    return "does not write" if now - known.wrote_at > WRITE_WITHIN_S else ""


def _start(cell: Cell, vm: VmView) -> None:
    """Start a VM, or delete it if its restore or clone was lost with the control plane."""
    try:
        cell.api.vms.start(vm.id, wait=False)
    except ClientError as error:
        if "may be incomplete" not in str(error) or cell.ledger.guest(vm.id).first_found:
            raise
        cell.history.note(f"{vm.name} is incomplete, and is deleted", "incomplete VMs")
        cell.api.vms.delete(vm.id, purge=True, wait=False)
    else:
        cell.history.note(f"{vm.name} is started at the end of the round")


def _reset(cell: Cell, vm: VmView, why: str) -> None:
    cell.history.note(f"{vm.name} {why} after a migration, and is reset", "spoiled guests")
    cell.ledger.may_stop(vm.id, time.time())
    cell.api.vms.reset(vm.id)


def _check_network(cell: Cell) -> None:
    allowed = cell.api.security_groups.get(guest.SECURITY_GROUP).allow
    is_open = any(str(guest.SWITCHED_PORT) in rule for rule in allowed)
    port = guest.SWITCHED_PORT if is_open else guest.OPEN_PORT
    vms, began = cell.vms(), time.time()

    def heard(vm: VmView, number: int) -> bool:
        return cell.ledger.guest(vm.id).heard_at.get(number, 0.0) > began

    cell.history.sleep(QUIET_S)
    while time.time() < began + HEAR_LIMIT_S and not all(heard(vm, port) for vm in vms):
        cell.history.sleep(1)
    for vm in vms:
        if not is_open and heard(vm, guest.SWITCHED_PORT):
            cell.history.fail(f"{vm.name} is reachable on a port that was closed", vm.name)
        # A reset keeps the guest's tap and port, so it repairs only the guest.
        if not heard(vm, port) and cell.lab.has_migrated(vm.id):
            _reset(cell, vm, "hears nothing")
    cell.require(
        lambda: [f"{vm.name} is unreachable" for vm in vms if not heard(vm, port)], 2 * HEAR_LIMIT_S
    )
