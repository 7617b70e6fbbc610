"""Checks a node's counted devices and huge pages: those that a guest has for itself."""

from __future__ import annotations

from controlplane.scheduler.node_view import DeviceView, NodeView
from controlplane.scheduler.reasons import PlacementContext, Reason, ReasonCode
from controlplane.scheduler.request import PlacementRequest
from shared.parts.spec_parts import DEVICE


def devices(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    """Return the first name of which too few devices are free."""
    if not node.known:
        return None
    for name, amount in sorted(request.devices.items()):
        found = node.devices.get(name)
        if found is not None and amount <= found.free:
            continue
        needed, free = amount / DEVICE, 0.0 if found is None else found.free / DEVICE
        has = (
            "the node has none"
            if found is None
            else f"only {free:g} of {found.capacity / DEVICE:g} are free"
        )
        if found is not None and found.faults:
            has += f"; guests cannot use {'; '.join(found.faults)}"
        return Reason(
            ReasonCode.INSUFFICIENT_DEVICES,
            f"the VM needs {needed:g} of device {name}, but {has}",
            needed,
            free,
            f"of device {name}",
        )
    return None


def hugepages(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if not node.known or not request.hugepages_mib:
        return None
    found = node.hugepages.get(request.hugepages_mib, DeviceView(0))
    if request.memory_mib <= found.free:
        return None
    pages = f"huge pages of {request.hugepages_mib} MiB"
    return Reason(
        ReasonCode.INSUFFICIENT_HUGEPAGES,
        f"the VM needs {request.memory_mib} MiB in {pages}, but only {found.free} of "
        f"{found.capacity} MiB are free",
        request.memory_mib,
        found.free,
        f"MiB in {pages}",
    )
