"""Names the bridges that VMs' NICs are connected to, as far as the records tell. Pure."""

from __future__ import annotations

import hashlib

from shared.parts.attachments import Port
from shared.parts.ovn import INTEGRATION_BRIDGE, OvnPort

# Prefixes of the NAT networks created for VMs, and of their bridges.
NAT_NAME = "novacron-"
NAT_BRIDGE = "nc-"
# The bridge through which a tap returns to its own.
DETOUR_BRIDGE = f"{NAT_BRIDGE}detour"
# Linux allows a network device 15 characters.
_NAT_DIGITS = 8
OVN_TAP = "nctap"
_TAP_DIGITS = 10
UPLINK_PORT = "ncup"


def nat_bridge(network: str) -> str:
    """Return the bridge of a NAT network."""
    digest = hashlib.sha256(network.encode()).hexdigest()
    return f"{NAT_BRIDGE}{digest[:_NAT_DIGITS]}"


def ovn_tap(port: OvnPort) -> str:
    """Return the name of an overlay NIC's tap, which is the same on every node.

    Open vSwitch keeps a port that libvirt could not remove, and takes the next device of that name.
    With libvirt's own names (vnet0), that could be the tap of a guest on another bridge.
    """
    digest = hashlib.sha256(port.port.encode()).hexdigest()
    return f"{OVN_TAP}{digest[:_TAP_DIGITS]}"


def uplink_port(uplink: str) -> str:
    """Return the veth that the role's ``ovn_uplinks.py`` adds to an uplink's Linux bridge."""
    return f"{UPLINK_PORT}{hashlib.sha256(uplink.encode()).hexdigest()[:8]}"


def recorded_bridge(port: Port) -> str:
    """Return the bridge of a port; empty where the node's configuration names it."""
    if port.ovn is not None:
        return INTEGRATION_BRIDGE
    return port.bridge if port.nat is None else nat_bridge(port.network)
