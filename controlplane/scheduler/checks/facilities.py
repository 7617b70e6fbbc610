"""Checks what a VM needs on its node: networks, pools, images, firmware, swtpm, a CPU model."""

from __future__ import annotations

from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.reasons import PlacementContext, Reason, ReasonCode, listed
from controlplane.scheduler.request import PlacementRequest
from shared.parts.attachments import clashing
from shared.parts.cpu_models import offers
from shared.parts.firewall import NO_BRIDGE_FIREWALL


def networks(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    missing = [name for name in request.networks if name not in node.networks]
    if not missing or not node.known:
        return None
    return Reason(ReasonCode.MISSING_NETWORK, f"the node has no {listed('network', missing)}")


def bridges(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    if not node.known:
        return None
    missing = sorted({name for name, _, _ in request.bridges} - node.bridges.keys())
    if missing:
        return Reason(ReasonCode.MISSING_NETWORK, f"the node has no {listed('bridge', missing)}")
    plain = [name for name, vlan, _ in request.bridges if vlan and not node.bridges[name].vlans]
    if plain:
        message = f"the node's {listed('bridge', plain)} cannot connect guests to a VLAN"
        return Reason(ReasonCode.MISSING_NETWORK, message)
    plain = [name for name, _, trunk in request.bridges if trunk and not node.bridges[name].trunks]
    if plain:
        message = (
            f"the node's {listed('bridge', plain)} cannot connect guests to a trunk, which needs "
            "libvirt 11, and a VLAN-aware bridge whose default VLAN is 1 or none"
        )
        return Reason(ReasonCode.MISSING_NETWORK, message)
    return None


def subnets(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    # The network of a bound VM has been on the node before.
    is_there = request.bound_to is not None
    for network, subnet in request.nat_subnets:
        used = clashing(subnet, node.subnets, is_there=is_there)
        if used is not None:
            message = (
                f"network {network} ({subnet}) overlaps with {used.subnet}, which the node "
                f"already uses ({used.user})"
            )
            return Reason(ReasonCode.SUBNET_IN_USE, message)
    return None


def overlay_networks(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Require OVN on the node. A VM that is there already only waits for a switch that is down."""
    if not node.known:
        return None
    if node.ovn is None:
        message = "the node has no OVN, which overlay networks need (agent_ovn)"
    elif 0 < node.ovn.mtu < request.ovn_mtu:
        message = (
            f"the node's tunnels carry {node.ovn.mtu} bytes, but the VM's overlay network has an "
            f"MTU of {request.ovn_mtu}"
        )
    elif request.bound_to is not None and not node.ovn.switch_down:
        return None
    elif node.ovn.fault:
        message = f"the node cannot connect guests to overlay networks: {node.ovn.fault}"
    elif node.is_ovn_behind:
        message = "the node is not applying overlay network changes"
    else:
        return None
    return Reason(ReasonCode.MISSING_NETWORK, message)


def bridge_firewall(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if not request.filters_bridges or node.filters_bridges or not node.known:
        return None
    return Reason(ReasonCode.MISSING_BRIDGE_FIREWALL, NO_BRIDGE_FIREWALL)


def cpu_limit(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if not request.has_cpu_limit or node.limits_cpu or not node.known:
        return None
    message = "the node cannot enforce a CPU limit: its libvirt needs the cgroup controller cpu"
    return Reason(ReasonCode.CANNOT_LIMIT, message)


def nic_limit(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if not request.has_nic_limit or node.limits_nics or not node.known:
        return None
    message = "the node cannot enforce a NIC's rate limit: it needs the kernel's traffic control"
    return Reason(ReasonCode.CANNOT_LIMIT, message)


def direct_copies(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if not request.from_peer or node.copies_directly or not node.known:
        return None
    message = "the node cannot copy from another cluster: enable novacron-files.socket there"
    return Reason(ReasonCode.CANNOT_MIGRATE, message)


def artefacts(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    missing = [name for name in request.artefacts if name not in node.artefacts]
    if not missing or not node.known:
        return None
    return Reason(ReasonCode.MISSING_ARTEFACT, f"the node has no {listed('artefact', missing)}")


def tpm(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    if not request.tpm or node.tpm or not node.known:
        return None
    message = "the node cannot emulate a TPM: install swtpm and swtpm-tools on it"
    return Reason(ReasonCode.MISSING_SWTPM, message)


def secure_boot(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if not request.secure_boot or node.secure_boot or not node.known:
        return None
    message = "the node has no UEFI firmware with Secure Boot: install ovmf on it"
    return Reason(ReasonCode.MISSING_FIRMWARE, message)


def pools(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    missing = sorted({*request.disks_gib, *request.source_pools} - node.pools.keys())
    if not missing or not node.known:
        return None
    return Reason(ReasonCode.MISSING_POOL, f"the node has no {listed('storage pool', missing)}")


def cpu_model(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Require the VM's CPU model on the node.

    The cluster's model does not restrict a VM that is bound already: it starts with a lower one.
    """
    if node.cpu is None or (request.move is not None and not request.move.cold):
        return None
    wanted = request.cpu
    if not wanted and request.bound_to is None and request.move is None:
        wanted = context.snapshot.cpu.model_on(node.labels)
    if offers(wanted, node.virtualization, node.cpu.models):
        return None
    return Reason(ReasonCode.CPU_MODEL, f"the node does not support the CPU model {wanted}")
