"""Names what keeps a node from connecting guests to overlay networks. Pure."""

from __future__ import annotations

import enum
from collections.abc import Set

from msgspec.structs import replace

from shared.errors import SwitchUnavailable
from shared.parts.ovn import INTEGRATION_BRIDGE, PORT_REFUSED_FAULT, OvnFacts


class OvnFault(enum.Enum):
    NO_DATABASE = "ovsdb-server is not running"
    NO_SWITCH = "ovs-vswitchd is not running"
    DATABASE_HANGS = "ovsdb-server hangs"
    SWITCH_HANGS = "ovs-vswitchd hangs"
    PORT_REFUSED = PORT_REFUSED_FAULT
    NO_CONTROLLER = "ovn-controller is not running"
    NO_BRIDGE = f"Open vSwitch has no bridge {INTEGRATION_BRIDGE}"
    NO_ADDRESS = "no network device has the tunnel address"


# With any other fault, libvirt cannot add a guest's tap to the switch. With these it can, and the
# NIC connects later.
_BESIDE_SWITCH = frozenset({OvnFault.NO_CONTROLLER, OvnFault.NO_ADDRESS})


def is_switch_down(faults: Set[OvnFault]) -> bool:
    return not faults <= _BESIDE_SWITCH


def with_faults(facts: OvnFacts, faults: Set[OvnFault]) -> OvnFacts:
    """Return facts that name the faults, in a fixed order."""
    text = ", ".join(fault.value for fault in OvnFault if fault in faults)
    return replace(facts, fault=text, switch_down=is_switch_down(faults))


def cannot_connect(fault: str) -> SwitchUnavailable:
    """Return the error for a guest that cannot start or arrive because of a fault."""
    return SwitchUnavailable(f"the node cannot connect guests to overlay networks: {fault}")
