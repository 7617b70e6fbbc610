"""OVN on a node in the simulation: keeps what its agent reports and what it does in step."""

from __future__ import annotations

from msgspec.structs import replace

from agent.hypervisor.ovn_faults import OvnFault, is_switch_down
from agent.simulated.facts import simulated_ovn
from agent.simulated.node import SimulatedNodeState
from controlplane.features.ovn.simulated import DEBIAN_12, SimulatedOvn


class NodeOvn:
    """Without ``install`` the node has none, and its ``chassis`` does nothing."""

    def __init__(self, ovn: SimulatedOvn, state: SimulatedNodeState) -> None:
        self._state = state
        self._is_powered = True
        self._is_deaf = False
        address = f"192.0.2.{len(ovn.nodes) + 1}"
        self.chassis = ovn.add_node(state.address, address, state.ovn_taps)
        self._update()

    def install(self, release: str = DEBIAN_12) -> None:
        """Install the packages, or upgrade them in place."""
        facts = simulated_ovn(self.chassis.address, release=release)
        self._state.facts = replace(self._state.facts, ovn=facts, addresses=(facts.address,))
        self.chassis.release = release
        self._update()

    def fail(self, fault: OvnFault) -> None:
        """Cause a fault that the agent sees."""
        self._state.ovn_faults.add(fault)
        self._update()

    def pull_uplink(self) -> None:
        """Pull the uplink's cable, which the agent sees and OVN does not."""
        self._state.uplink_fault = "bridge br0 has no link on eth0"
        self._update()

    def deafen(self) -> None:
        """Keep ``ovn-controller`` from all replicas, as a firewall does; the agent sees nothing."""
        self._is_deaf = True
        self._update()

    def mend(self) -> None:
        self._state.ovn_faults.clear()
        self._state.uplink_fault = ""
        self._is_deaf = False
        self._update()

    def lose_power(self) -> None:
        self._is_powered = False
        self.chassis.reboot()
        self._update()

    def boot(self) -> None:
        self._is_powered = True
        self._update()

    def _update(self) -> None:
        runs, faults = (
            self._is_powered and self._state.facts.ovn is not None,
            self._state.ovn_faults - {OvnFault.PORT_REFUSED},
        )
        self.chassis.follows = runs and not (self._is_deaf or faults)
        self.chassis.forwards = runs and not is_switch_down(faults)
        self.chassis.has_uplink = not self._state.uplink_fault
