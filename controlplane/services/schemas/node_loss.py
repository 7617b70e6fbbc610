"""Explains why a VM waits for an unreachable or powered-off node, and the remedy. Pure."""

from __future__ import annotations

from datetime import datetime

from shared.derived.maintenance import is_under_update
from shared.derived.unpinned_vms import is_proven_stopped, tie_to_node
from shared.derived.vm_properties import PLACED, condition
from shared.model import Node, NodeState, Power, Vm


def node_loss(vm: Vm, node: Node | None) -> str:
    """Return a message about a VM's unreachable node; empty while the node reports the VM."""
    if node is not None and is_under_update(node) and not node.is_off:
        return "" if node.unreachable_since is None else "its node is being updated"
    if node is not None and node.state is NodeState.READY and node.libvirt_down_since is not None:
        return (
            f"libvirt on its node {node.name} has not responded since "
            f"{_minute(node.libvirt_down_since)}; a running VM keeps running. Check on the node: "
            "systemctl status libvirtd"
        )
    if node is None or node.state is not NodeState.SILENT:
        return ""
    if node.off is not None:
        placed = condition(vm, PLACED)
        recorded = "" if placed is None or placed.status else placed.message
        waits = recorded if vm.spec.power is not Power.STOPPED else ""
        return waits or f"its node {node.name} has been off since {_minute(node.off.at)}"
    since = f"its node {node.name} has been unreachable since {_minute(node.state_since)}"
    if is_proven_stopped(vm) and not tie_to_node(vm, node, node.state_since):
        return f"{since}; the VM is stopped, and can start on another node"
    unreachable = f"{since}; it is not confirmed to be off"
    means, watchdog = [], node.watchdog
    if node.power is not None and node.power.devices:
        means.append(f"Its power devices should fence it: see novacron node show {node.name}")
    if watchdog is not None and watchdog.hold is not None:
        means.append(f"Watchdog: {watchdog.hold.why}")
    elif watchdog is not None and watchdog.enabled and watchdog.is_tested:
        means.append("Its watchdog's partners are being asked")
    if means:
        return ". ".join((unreachable, *means))
    return (
        f"{unreachable}. Check the machine, and if it is off, confirm that: novacron node "
        f"confirm-off {node.name}"
    )


def _minute(at: datetime) -> str:
    return at.strftime("%Y-%m-%d %H:%M UTC")
