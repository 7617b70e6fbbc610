"""Describes where a VM is and in which state, and reads VMs from their short rows."""

from __future__ import annotations

import msgspec

from controlplane.cli.core.client import decode
from controlplane.cli.core.output import stamp
from sdk.errors import Problem
from sdk.views.vm import (
    Adoption,
    FailedStarts,
    MovedView,
    NicSpec,
    VmCloudView,
    VmRow,
    VmSpec,
    VmStatusView,
    VmView,
)


def state_of(vm: VmView) -> str:
    """Return the phase, with notes on storage, NICs, a migration, a lost node and an adoption."""
    status, adoption = vm.status, vm.adoption
    is_held = status.node_off_since is not None or bool(start_order_wait(vm))
    waits = is_held and status.phase == "Starting"
    unreachable = "node unreachable" if status.node_silent_since else ""
    notes = (
        _peer_state(vm) or ("Waiting" if waits else status.phase),
        f"held (move to {vm.moved.cloud})" if vm.moved else "",
        "held" if vm.cloud and vm.cloud.held else "",
        _io_fault(status),
        "network disconnected" if _is_disconnected(status) else "",
        "link down" if any(nic.link == "down" for nic in vm.spec.nics) else "",
        "moving" if status.migration else "",
        "node off" if status.node_off_since else unreachable,
        "" if adoption is None or adoption.stage == "managed" else "watched",
        f"as of {stamp(vm.cloud.as_of)}" if vm.cloud and vm.cloud.as_of else "",
    )
    return ", ".join(filter(None, notes))


def _peer_state(vm: VmView) -> str:
    """Return the state of a VM that migrates between clusters, or has; empty for any other."""
    if (seen := vm.peer_migration) is None or vm.status.phase in ("Deleting", "Unknown"):
        return ""
    states = {"arriving": "Arriving", "received": "Arriving", "migrated": "Migrated"}
    if seen.stage == "standby":
        return "Standby"
    if seen.stage == "resuming":
        return vm.status.phase
    return states.get(seen.stage, f"{vm.status.phase}, leaving for {seen.peer}")


def peer_fields(vm: VmView) -> list[tuple[str, str]]:
    """Return where a VM has gone, or how far its migration between clusters is."""
    if (seen := vm.peer_migration) is None:
        return []
    other = f"{seen.peer} (cluster {seen.cluster}), as {seen.vm}"
    if seen.stage == "migrated":
        remedy = f"once it works there, delete this old VM (novacron vm rm {vm.name})"
        return [("Migrated to", f"{other}, at {stamp(seen.since)}\n{remedy}")]
    if seen.stage == "standby":
        return [("Standby of", f"{seen.vm} in {seen.peer} (novacron recovery ls)")]
    arrives = seen.stage in ("arriving", "received")
    where = f"novacron op show {seen.operation}" if arrives else f"{seen.operation} in {seen.peer}"
    return [
        ("Migrates from" if arrives else "Migrates to", other),
        ("Stage", f"{seen.stage} since {stamp(seen.since)} ({where})"),
        ("Waits for", seen.waits_for),
    ]


def start_order_wait(vm: VmView) -> str:
    """Return for which VM a VM waits after a node's boot or failure; empty if for none."""
    fault = vm.status.fault  # A row has its reason here.
    if fault is not None and fault.code == "start_order":
        return fault.detail
    return next((c.message for c in vm.status.conditions if c.reason == "start_order"), "")


def _io_fault(status: VmStatusView) -> str:
    """Return why a guest waits for storage, such as "pool fast is full (disk root)"."""
    fault = status.fault
    if fault is None or fault.code not in ("pool_full", "disk_io_error", "pool_stalled"):
        return ""
    return fault.detail.partition(":")[0]


def _is_disconnected(status: VmStatusView) -> bool:
    reasons = [condition.reason for condition in status.conditions]
    return "nic_disconnected" in (*reasons, status.fault and status.fault.code)


def node_of(vm: VmView) -> str:
    """Return the node's name, the ID of a node that was removed, or an empty string."""
    return vm.status.node_name or vm.status.node or ""


def describe_failed(starts: FailedStarts) -> str:
    times = "once" if starts.count == 1 else f"{starts.count} times"
    return f"{starts.node_name} has failed to start it {times}: {starts.detail}"


def vm_of_row(item: msgspec.Raw) -> VmView:
    """Return a VM as far as a table shows it."""
    row = decode(item, VmRow)
    waits, down = row.waits, (NicSpec(link="down"),) * row.links_down
    cloud = VmCloudView(name=row.cloud or "", as_of=row.cloud_as_of, held=row.cloud_held)
    return VmView(
        id=row.id,
        name=row.name,
        tenant=row.tenant,
        created_at=row.created_at,
        adoption=None if row.adoption is None else Adoption(stage=row.adoption),
        cloud=None if row.cloud is None else cloud,
        moved=None if row.moved_to is None else MovedView(cloud=row.moved_to),
        peer_migration=row.peer_migration,
        spec=VmSpec(vcpus=row.vcpus, memory_mib=row.memory_mib, nics=down),
        status=VmStatusView(
            phase=row.phase,
            fault=None if waits is None else Problem(code=waits.code, detail=waits.message),
            node=row.node,
            node_name=row.node_name,
            addresses=row.addresses,
            migration=row.migration,
            node_silent_since=row.node_silent_since,
            node_off_since=row.node_off_since,
        ),
    )
