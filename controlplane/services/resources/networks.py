"""Serves networks, and validates the addresses of new ones."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from msgspec import UNSET
from msgspec.structs import replace

from controlplane.commands.network.routing import ROUTERS, unknown_router
from controlplane.commands.network.vm_allocation import ADDRESSES_MAX
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.networks import (
    DROPPING_TAGS,
    TRUNKS,
    CreateNetwork,
    DeleteNetwork,
    DropNetworkTags,
    reserved_range_faults,
)
from controlplane.commands.resources.outside_networks import (
    CLOSED_SUBNETS,
    OUTSIDE_NETWORKS,
    CloseSubnets,
)
from controlplane.commands.resources.ovn_networks import (
    OVERLAY_NETWORKS,
    CreateOvnNetwork,
    RouteNetwork,
    SetNetworkDns,
    largest_mtu,
    mtu_faults,
)
from controlplane.commands.transaction import Command
from controlplane.commands.upgrade import (
    IMAGES_LEVEL,
    REVIEW_LEVEL,
    STORAGE_LEVEL,
    TOPOLOGY_LEVEL,
    require_level,
)
from controlplane.services.context import Context, Permission, Principal, write_permission
from controlplane.services.dry_run import replaced_id
from controlplane.services.resources.named_resources import (
    ResourceKind,
    find_item,
    item_after,
    own_vms,
)
from controlplane.services.resources.outside_networks import closed_faults, outside_command
from controlplane.services.resources.trunks import reached_networks, trunk_faults
from controlplane.services.schemas.networks import (
    NetworkList,
    NetworkPatch,
    NetworkView,
    NewNetwork,
)
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import authorize, needs_either
from controlplane.services.spec.validation import name_faults
from controlplane.state.cluster_state import ClusterState, Versioned
from shared.derived.problems import named
from shared.errors import FieldError, Forbidden, ValidationFailed
from shared.parts.attachments import UsedSubnet, clashing
from shared.records.network.routers import Router
from shared.records.networks import Network

Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network
Address = ipaddress.IPv4Address | ipaddress.IPv6Address

# Default subnets of NAT networks; a new one gets the first that is free.
NAT_SUBNETS = tuple(f"192.168.{third}.0/24" for third in range(150, 250))
# The offset of an address in its subnet is the NIC's key in tunnels, which has 15 bits.
_OVERLAY_PREFIX_MIN = 17
# Leaves four addresses for VMs.
_OVERLAY_PREFIX_MAX = 29
# Guests cannot have addresses of these.
_SPECIAL_SUBNETS = {
    "0.0.0.0/8": "unspecified",
    "127.0.0.0/8": "loopback",
    "169.254.0.0/16": "link-local",
    "224.0.0.0/4": "multicast",
    "240.0.0.0/4": "reserved",
}


@needs_either(write_permission(Network), Permission.TENANT_NETWORKS_WRITE)
async def create_network(context: Context, principal: Principal, new: NewNetwork) -> NetworkView:
    """Create a network and return it.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    if new.router is not None:
        require_level(context.state, TOPOLOGY_LEVEL, ROUTERS)
    if new.closed:
        require_level(context.state, REVIEW_LEVEL, CLOSED_SUBNETS)
    if new.trunk is not None:
        require_level(context.state, REVIEW_LEVEL, TRUNKS)
    if new.overlay:
        require_level(context.state, STORAGE_LEVEL, OVERLAY_NETWORKS)
        network_id = await context.execute(_overlay(context, principal, new))
    elif new.uplink is not None and NETWORKS.writes in principal.permissions:
        require_level(context.state, TOPOLOGY_LEVEL, OUTSIDE_NETWORKS)
        network_id = await context.execute(
            outside_command(context, principal.author, new, new.uplink)
        )
    elif NETWORKS.writes in principal.permissions:
        require_level(context.state, IMAGES_LEVEL, "networks")
        network = _checked(context, new)
        network_id = await context.execute(CreateNetwork(network=network, by=principal.author))
    else:
        raise Forbidden(
            f"{principal.name} can create only overlay networks (--overlay): others need the "
            f"permission {NETWORKS.writes.value}"
        )
    return _narrowed(context, principal, item_after(context, NETWORKS, network_id))


@needs_either(write_permission(Network), Permission.TENANT_NETWORKS_WRITE)
async def change_network(
    context: Context, principal: Principal, reference: str, patch: NetworkPatch
) -> NetworkView:
    """Change a network's DNS servers, router, closed subnets or VLAN tags, and return it.

    Raises Forbidden, NotFound, ValidationFailed, InUse, UpgradeUnfinished, and what committing
    raises.
    """
    require_level(context.state, TOPOLOGY_LEVEL, ROUTERS)
    network = find_item(context, principal, NETWORKS, reference).record
    router = None if patch.router is UNSET else patch.router or ""
    command: Command[str]
    if patch.drop_tags:
        authorize(principal, NETWORKS.writes)
        require_level(context.state, REVIEW_LEVEL, DROPPING_TAGS)
        if patch != NetworkPatch(drop_tags=True):
            message = "cannot be combined with other changes"
            raise ValidationFailed((FieldError("/drop_tags", "not_allowed", message),))
        command = DropNetworkTags(network_id=network.id, by=principal.author)
    elif patch.closed is not UNSET:
        command = _close_command(context, principal, network, patch, patch.closed)
    elif patch.dns is not UNSET:
        _check_dns(principal, network, patch.dns)
        command = SetNetworkDns(
            network_id=network.id, dns=patch.dns, router=router, by=principal.author
        )
    elif router is not None:
        command = RouteNetwork(network_id=network.id, router=router, by=principal.author)
    else:
        message = "specify router, dns, closed or drop_tags"
        raise ValidationFailed((FieldError("", "missing", message),))
    view = item_after(context, NETWORKS, await context.execute(command))
    return _narrowed(context, principal, view)


def _close_command(
    context: Context,
    principal: Principal,
    network: Network,
    patch: NetworkPatch,
    closed: tuple[str, ...],
) -> CloseSubnets:
    """Raises Forbidden, UpgradeUnfinished, ValidationFailed."""
    if NETWORKS.writes not in principal.permissions:
        raise Forbidden(f"closed subnets need the permission {NETWORKS.writes.value}")
    require_level(context.state, REVIEW_LEVEL, CLOSED_SUBNETS)
    faults = list(closed_faults(closed))
    if patch.router is not UNSET:
        faults.append(FieldError("/router", "not_allowed", "cannot be combined with closed"))
    if patch.dns is not UNSET and patch.dns:
        faults.append(FieldError("/dns", "not_allowed", "cannot be combined with closed"))
    if faults:
        raise ValidationFailed(tuple(faults))
    return CloseSubnets(network_id=network.id, closed=closed, by=principal.author)


def _check_dns(principal: Principal, network: Network, servers: tuple[str, ...]) -> None:
    if not network.tenant:
        authorize(principal, NETWORKS.writes)
    faults = list(_dns_faults(servers, is_overlay=network.ovn is not None))
    if network.outside is not None and servers:
        faults.append(FieldError("/dns", "not_allowed", "an outside network has no guests"))
    if network.trunk is not None and servers:
        faults.append(FieldError("/dns", "not_allowed", "a trunk assigns no addresses"))
    if faults:
        raise ValidationFailed(tuple(faults))


def _dns_faults(servers: tuple[str, ...], *, is_overlay: bool) -> Iterator[FieldError]:
    for index, address in enumerate(map(_address, servers)):
        if address is None or (is_overlay and address.version != 4):
            message = f"is not an {'IPv4' if is_overlay else 'IP'} address"
            yield FieldError(f"/dns/{index}", "bad_format", message)


def _overlay(context: Context, principal: Principal, new: NewNetwork) -> CreateOvnNetwork:
    """Return the command for a new overlay network. Raises ValidationFailed."""
    state = context.state
    replaced = state.find(Network, replaced_id(context))
    largest = largest_mtu(node.record for node in state.nodes.values())
    faults = [*name_faults(new.name), *_overlay_faults(new), *mtu_faults(new.mtu, largest)]
    if new.router and state.named(Router, new.router, principal.scope.tenant) is None:
        faults.append(unknown_router(new.router))
    if faults:
        raise ValidationFailed(tuple(faults))
    return CreateOvnNetwork(
        name=new.name,
        tenant=principal.scope.tenant,
        subnet=new.subnet,
        dns=new.dns,
        guarded=new.guarded,
        mtu=new.mtu,
        router=new.router or "",
        keeps_name=replaced is not None and replaced.name == new.name,
        by=principal.author,
    )


def _overlay_faults(new: NewNetwork) -> Iterator[FieldError]:
    for name in ("bridge", "vlan", "trunk", "nat", "dhcp6", "uplink", "closed"):
        if getattr(new, name):
            yield FieldError(f"/{name}", "not_allowed", "cannot be combined with overlay")
    for name in ("gateway", "first", "last"):
        if getattr(new, name) is not None:
            message = "cannot be combined with overlay: it is derived from the subnet"
            yield FieldError(f"/{name}", "not_allowed", message)
    yield from _dns_faults(new.dns, is_overlay=True)
    if new.subnet is not None and (fault := _overlay_subnet_fault(new.subnet)) is not None:
        yield FieldError("/subnet", *fault)


def _overlay_subnet_fault(text: str) -> tuple[str, str] | None:
    """Return code and message for a subnet that an overlay network cannot have."""
    try:
        subnet = ipaddress.ip_network(text)
    except ValueError as error:
        return "bad_format", f"{error}: specify a subnet such as 10.0.4.0/24"
    if subnet.version != 4:
        return "not_allowed", "must be an IPv4 subnet, because overlay is set"
    if not _OVERLAY_PREFIX_MIN <= subnet.prefixlen <= _OVERLAY_PREFIX_MAX:
        code = "too_large" if subnet.prefixlen < _OVERLAY_PREFIX_MIN else "too_small"
        return code, f"must have a prefix from /{_OVERLAY_PREFIX_MIN} to /{_OVERLAY_PREFIX_MAX}"
    for special, kind in _SPECIAL_SUBNETS.items():
        if subnet.overlaps(ipaddress.IPv4Network(special)):
            return "not_allowed", f"has {kind} addresses ({special}), which guests cannot use"
    return None


def _checked(context: Context, new: NewNetwork) -> Network:
    """Return the record of a new network, with defaults filled in. Raises ValidationFailed."""
    faults = [*_kind(new), *name_faults(new.name), *_nodes_own(context.state, new)]
    text = new.subnet or (_free_subnet(context.state) if new.nat else None)
    addresses: dict[str, str | None] = {}
    others = RecordView.without(context.state, Network, replaced_id(context))
    if text is None:
        for name in ("gateway", "first", "last"):
            if getattr(new, name) is not None:
                faults.append(FieldError(f"/{name}", "not_allowed", "requires a subnet"))
    else:
        try:
            subnet = ipaddress.ip_network(text)
        except ValueError as error:
            faults.append(FieldError("/subnet", "bad_format", f"{error}"))
        else:
            if new.nat and subnet.version == 6:
                message = "must be an IPv4 subnet, because nat is set"
                faults.append(FieldError("/subnet", "not_allowed", message))
            addresses = _addresses(new, subnet, faults)
            faults += _overlaps(others, new, subnet)
            faults += _used_by_nodes(context.state, new, subnet)
    now = context.clock.now()
    network = Network(
        id="",
        name=new.name,
        created_at=now,
        updated_at=now,
        bridge=new.bridge or "",
        vlan=new.vlan,
        trunk=new.trunk,
        nat=new.nat,
        subnet=text,
        gateway=addresses.get("gateway"),
        dns=new.dns,
        first=addresses.get("first"),
        last=addresses.get("last"),
        guarded=new.guarded,
        dhcp6=new.dhcp6,
    )
    faults += reserved_range_faults(others.outside_networks(), network)
    if faults:
        raise ValidationFailed(tuple(faults))
    return network


def _kind(new: NewNetwork) -> Iterator[FieldError]:
    if new.nat and new.bridge is not None:
        yield FieldError(
            "/bridge", "not_allowed", "cannot be combined with nat, which creates its own bridge"
        )
    for name in ("mtu", "router"):
        if getattr(new, name) is not None:
            yield FieldError(f"/{name}", "not_allowed", "requires overlay")
    if new.closed:
        yield FieldError("/closed", "not_allowed", "requires an uplink")
    if new.vlan is not None and new.bridge is None:
        yield FieldError("/vlan", "not_allowed", "requires a bridge or an uplink")
    if new.dhcp6 and (new.nat or new.subnet is not None):
        message = "cannot be combined with nat or a subnet: NovaCron assigns those addresses itself"
        yield FieldError("/dhcp6", "not_allowed", message)
    yield from trunk_faults(new)
    yield from _dns_faults(new.dns, is_overlay=False)


def _nodes_own(state: ClusterState, new: NewNetwork) -> Iterator[FieldError]:
    """Yield a fault if VMs use a network of this name that the nodes' configurations have.

    They would stay on its bridge, while new VMs beside them got addresses behind the nodes.
    """
    if not new.nat or state.id_by_name(Network, new.name) is not None:
        return
    names = [state.vms[vm_id].record.name for vm_id in sorted(state.vm_ids_in_network(new.name))]
    if names:
        message = (
            f"is a network in the nodes' configuration, used by {named('VMs', names)}: choose "
            "another name"
        )
        yield FieldError("/name", "in_use", message)


def _addresses(new: NewNetwork, subnet: Subnet, faults: list[FieldError]) -> dict[str, str | None]:
    """Return gateway, first and last address; by default the subnet's first one and all others."""
    inside = subnet.num_addresses - (2 if subnet.version == 4 else 1)
    if inside < 2:
        faults.append(FieldError("/subnet", "too_small", "is too small for a gateway and a VM"))
        return {}
    found: dict[str, Address | None] = {}
    for name in ("gateway", "first", "last"):
        text = getattr(new, name)
        address = None if text is None else _address(text)
        if text is not None and (address is None or address not in subnet):
            message = f"is not an address of {subnet}"
            faults.append(FieldError(f"/{name}", "not_allowed", message))
        found[name] = address
    gateway = found["gateway"]
    if gateway is None and new.nat:
        gateway = subnet.network_address + 1
    lowest = subnet.network_address + 1
    first = found["first"] or (lowest + 1 if gateway == lowest else lowest)
    available = int(subnet.broadcast_address) - (1 if subnet.version == 4 else 0) - int(first)
    last = found["last"] or first + min(ADDRESSES_MAX - 1, available)
    if int(last) < int(first):
        faults.append(
            FieldError("/last", "too_small", f"must not be lower than the first address, {first}")
        )
    elif int(last) - int(first) >= ADDRESSES_MAX:
        message = f"allows more than {ADDRESSES_MAX} addresses, the maximum"
        faults.append(FieldError("/last", "too_large", message))
    return {
        "gateway": None if gateway is None else str(gateway),
        "first": str(first),
        "last": str(last),
    }


def _free_subnet(state: ClusterState) -> str:
    """Return the first default subnet that the cluster does not use; the last if all are used."""
    used_subnets = {
        network.record.subnet for network in state.networks.values() if network.record.ovn is None
    }
    used_subnets |= {used.subnet for _, used in _used_subnets(state)}
    others = [ipaddress.ip_network(text) for text in used_subnets if text is not None]
    for text in NAT_SUBNETS:
        if not any(ipaddress.ip_network(text).overlaps(other) for other in others):
            return text
    return NAT_SUBNETS[-1]


def _used_by_nodes(state: ClusterState, new: NewNetwork, subnet: Subnet) -> Iterator[FieldError]:
    """Yield a fault for each subnet of a node that overlaps with a new NAT network."""
    if not new.nat:
        return
    clashes: dict[tuple[str, str], list[str]] = {}
    for node, used in _used_subnets(state):
        if clashing(str(subnet), (used,)):
            clashes.setdefault((used.subnet, used.user), []).append(node)
    for (theirs, user), nodes in clashes.items():
        others = f" and {len(nodes) - 1} more" if len(nodes) > 1 else ""
        message = f"overlaps with {theirs}, which node {nodes[0]}{others} already uses ({user})"
        yield FieldError("/subnet", "duplicate", message)


def _used_subnets(state: ClusterState) -> Iterator[tuple[str, UsedSubnet]]:
    for versioned in state.nodes.values():
        inventory = versioned.record.inventory
        for used in () if inventory is None else inventory.subnets:
            yield versioned.record.name, used


def _overlaps(records: RecordView, new: NewNetwork, subnet: Subnet) -> Iterator[FieldError]:
    """Yield a fault for each network whose addresses overlap. Two on the same bridge and VLAN would
    assign an address twice; two NAT networks on the same nodes would take each other's packets.
    """
    for other in records.all_of(Network):
        same = (other.bridge, other.vlan, other.nat) == (new.bridge or "", new.vlan, new.nat)
        if other.subnet is None or not same or not (new.bridge or new.nat):
            continue
        theirs = ipaddress.ip_network(other.subnet)
        if theirs.version == subnet.version and theirs.overlaps(subnet):
            where = "behind the nodes' NAT" if new.nat else "on the same bridge"
            message = f"overlaps with network {other.name!r} ({other.subnet}) {where}"
            yield FieldError("/subnet", "duplicate", message)


def _address(text: str) -> Address | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None


def _view(context: Context, versioned: Versioned[Network]) -> NetworkView:
    state, network = context.state, versioned.record
    router = state.find(Router, network.router)
    return view_from(
        NetworkView,
        network,
        overlay=network.ovn is not None,
        mtu=None if network.ovn is None else network.ovn.mtu,
        vms=len(tuple(state.vm_ids_in_network(network.key))),
        nodes=tuple(sorted(_nodes(state, network))),
        uplink=None if network.outside is None else network.outside.uplink,
        closed=() if network.outside is None else network.outside.closed,
        router=None if router is None else router.name,
        trunk=network.trunk,
        reaches=tuple(sorted(reached_networks(state, network))),
        passes_all_tags=network.passes_all_tags,
    )


def _narrowed(context: Context, principal: Principal, view: NetworkView) -> NetworkView:
    """For callers without cluster-wide access, count only the tenant's VMs and omit nodes."""
    if principal.sees_cell:
        return view
    vm_ids = context.state.vm_ids_in_network(view.id if view.overlay else view.name)
    return replace(view, vms=own_vms(context.state, principal, vm_ids), nodes=(), reaches=())


def _nodes(state: ClusterState, network: Network) -> Iterator[str]:
    for versioned in state.nodes.values():
        inventory = versioned.record.inventory
        if inventory is None:
            continue
        if network.ovn is not None:
            there = inventory.ovn is not None and inventory.ovn.mtu >= network.ovn.mtu
        elif network.outside is not None:
            uplinks = () if inventory.ovn is None else inventory.ovn.uplinks
            there = any(uplink.name == network.outside.uplink for uplink in uplinks)
        elif network.bridge:
            there = any(
                (bridge.vlans or network.vlan is None) and (bridge.trunks or network.trunk is None)
                for bridge in inventory.bridges
                if bridge.name == network.bridge
            )
        else:
            there = network.nat or network.name in inventory.networks
        if there:
            yield versioned.record.name


NETWORKS = ResourceKind(
    record=Network,
    item=NetworkView,
    listing=NetworkList,
    view=_view,
    delete=lambda network_id, by: DeleteNetwork(network_id=network_id, by=by),
    deletes="Delete a network without VMs",
    create=create_network,
    creates="Create a network: a bridge, NAT on each node, a tenant's overlay, or an outside one",
    is_shared=True,
    narrowed=_narrowed,
    writes_own=Permission.TENANT_NETWORKS_WRITE,
)
