"""Names what keeps a node from connecting guests to overlay networks. Pure."""

from __future__ import annotations

import enum
from collections.abc import Collection

from shared.ovn import INTEGRATION_BRIDGE


class OvnFault(enum.Enum):
    NO_DATABASE = "ovsdb-server does not run"
    NO_SWITCH = "ovs-vswitchd does not run"
    SWITCH_HANGS = "Open vSwitch does not answer libvirt"
    NO_CONTROLLER = "ovn-controller does not run"
    NO_BRIDGE = f"Open vSwitch has no bridge {INTEGRATION_BRIDGE}"
    NO_ADDRESS = "no network device has the address of the tunnels"


# With one of these, libvirt cannot add a guest's tap to the switch. With the others it can, and the
# NIC connects later.
OF_SWITCH = frozenset(
    {OvnFault.NO_DATABASE, OvnFault.NO_SWITCH, OvnFault.SWITCH_HANGS, OvnFault.NO_BRIDGE}
)


def describe_faults(faults: Collection[OvnFault]) -> str:
    """Return faults as one text, in a fixed order; empty without any."""
    return ", ".join(fault.value for fault in OvnFault if fault in faults)
