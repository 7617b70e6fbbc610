"""Defines what records say about overlay networks, which OVN carries between the nodes.

In code they are named after OVN, since an overlay is a qcow2 file there. The reasons are in
docs/decisions/0048-overlay-networks.md.
"""

from __future__ import annotations

import functools
import re
from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum

# Open vSwitch's bridge on each node, to which libvirt connects the NICs of all overlay networks.
INTEGRATION_BRIDGE = "br-int"
# OVN 23.03 recomputes everything for each change, which takes it 2 s with so many NICs.
OVN_NICS_MAX = 5000
# Agents report this fault only while Open vSwitch shows no other, so it still forwards packets.
PORT_REFUSED_FAULT = "Open vSwitch did not accept a guest's port from libvirt"
GATEWAY_SERVICE = "novacron-ovn-gateway"
GATEWAY_SERVICE_REMEDY = f"systemctl restart {GATEWAY_SERVICE}; see journalctl -u {GATEWAY_SERVICE}"
WITHOUT_GATEWAY_SERVICE = (
    "open flows do not follow a moved floating IP, and a new MAC upstream is not noticed"
)
# That of Debian 12.
_FIRST_SERIES = (23, 3)


class OvnNetwork(Struct, frozen=True, kw_only=True, gc=False):
    """``key`` marks the network's packets in tunnels. ``mtu`` is that of its guests' NICs."""

    key: int
    mtu: int


class OvnPort(Struct, frozen=True, kw_only=True, gc=False):
    """A NIC in the overlay network with the id ``network``.

    ``port`` is the UUID by which libvirt and OVN know the NIC.
    """

    network: str
    port: str
    mtu: int


class OutsideNetwork(Struct, frozen=True, kw_only=True, gc=False):
    """The physical network behind the nodes' ``uplink`` of that name; ``key`` as in OvnNetwork.

    VMs behind its routers cannot connect to the ``closed`` IPv4 subnets and addresses.
    """

    uplink: str
    key: int
    closed: tuple[str, ...] = ()


class UplinkFacts(Struct, frozen=True, kw_only=True, gc=False):
    """A node's connection from Open vSwitch to its Linux ``bridge``, which has the ``mtu``.

    ``fault`` says why no packet can leave through it now, without the node's name.
    """

    name: str
    bridge: str
    mtu: int = 0
    fault: str = ""


class OvnFacts(Struct, frozen=True, kw_only=True, gc=False):
    """OVN on a node: its ``release``, such as 23.03.1, and the ``address`` of its tunnels.

    ``mtu`` is the largest that fits through them; 0 while no device has had the address. ``fault``
    says why the node cannot connect a guest now, without the node's name. ``switch_down``: with
    this fault such a guest cannot start. ``conntrack_high``: the kernel's connection tracking table
    has been over 80 % full, and is still over 70 %. ``gateway_service_fault``: what is wrong with
    ``novacron-ovn-gateway`` on a node with uplinks, such as "is not running".
    """

    release: str
    address: str
    mtu: int
    fault: str = ""
    switch_down: bool = False
    uplinks: tuple[UplinkFacts, ...] = ()
    conntrack_high: bool = False
    gateway_service_fault: str = ""


class OvnState(OpenEnum):
    """Whether the leader serves OVN's databases to the nodes. If not, changes wait."""

    SERVING = "serving"
    STARTING = "starting"
    NOT_INSTALLED = "not_installed"
    FAILED = "failed"
    TOO_NEW = "too_new"  # its release would stop all traffic of some nodes
    RECOVERING = "recovering"  # the records are from a backup, and nodes have yet to report
    UNKNOWN = "unknown"


# Tenants read these, too.
NOT_CONNECTED_YET = "its node has not connected its NICs in overlay networks yet"
WHY_CHANGES_WAIT = {
    OvnState.STARTING: "the overlay network databases are starting",
    OvnState.NOT_INSTALLED: "overlay network changes are pending: the leader has no OVN",
    OvnState.FAILED: "overlay network changes are pending: the OVN databases fail to start",
    OvnState.TOO_NEW: (
        "overlay network changes are pending: the leader's OVN is newer than a node's"
    ),
    OvnState.RECOVERING: (
        "overlay network changes are pending until the cluster restore has finished"
    ),
}


class OvnService(Struct, frozen=True, kw_only=True, gc=False):
    """What the leading ``replica`` has last recorded about its databases, and their ``release``.

    ``since`` is when they began or ceased to serve. ``why`` is the error of FAILED.
    """

    state: OvnState
    replica: str
    release: str = ""
    why: str = ""
    since: datetime


def is_older(release: str, other: str) -> bool:
    """Return whether a release of OVN is of an earlier series; an unknown one may be the first."""
    return _series(release) < _series(other)


@functools.lru_cache(maxsize=16)
def _series(release: str) -> tuple[int, ...]:
    found = re.match(r"(\d+)\.(\d+)", release)
    return _FIRST_SERIES if found is None else tuple(map(int, found.groups()))
