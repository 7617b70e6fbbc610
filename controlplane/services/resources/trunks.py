"""Validates new VLAN trunks, and finds the networks that a trunk's guests can reach."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.services.schemas.networks import NewNetwork
from controlplane.state.cluster_state import ClusterState
from shared.errors import FieldError
from shared.records.networks import Network
from shared.text.trunks import DEFAULT_VLAN, VLAN_MAX, tags_of


def trunk_faults(new: NewNetwork) -> Iterator[FieldError]:
    if new.trunk is None:
        return
    try:
        tags = tags_of(new.trunk)
    except ValueError as error:
        message = f"{error}: list IDs from 2 to {VLAN_MAX} and ascending ranges, as in 20,30-39"
        yield FieldError("/trunk", "bad_format", message)
    else:
        if DEFAULT_VLAN in tags:
            message = (
                f"cannot include {DEFAULT_VLAN}: the uplink removes that tag, so a guest could "
                "reach any VLAN with a second one. Add another NIC for the untagged network"
            )
            yield FieldError("/trunk", "not_allowed", message)
    if new.bridge is None:
        yield FieldError("/trunk", "not_allowed", "requires a bridge")
    if new.guarded:
        message = "a trunk must be unguarded, because anti-spoofing drops all tagged frames"
        yield FieldError("/guarded", "not_allowed", message)
    for name in ("vlan", "subnet", "dns", "dhcp6"):
        if getattr(new, name):
            message = "cannot be combined with trunk, whose guests configure each VLAN themselves"
            yield FieldError(f"/{name}", "not_allowed", message)


def reached_networks(state: ClusterState, network: Network) -> Iterator[str]:
    """Yield the names of the other networks in a trunk's VLANs on its bridge."""
    if network.trunk is None:
        return
    tags = tags_of(network.trunk)
    inventories = (stored.record.inventory for stored in state.nodes.values())
    uplinks = {
        uplink.name
        for inventory in inventories
        if inventory is not None and inventory.ovn is not None
        for uplink in inventory.ovn.uplinks
        if uplink.bridge == network.bridge
    }
    for other in (stored.record for stored in state.networks.values()):
        is_on_uplink = other.outside is not None and other.outside.uplink in uplinks
        if other.id != network.id and (other.bridge == network.bridge or is_on_uplink):
            theirs = tags_of(other.trunk) if other.trunk else {other.vlan or DEFAULT_VLAN}
            if not tags.isdisjoint(theirs):
                yield other.name
