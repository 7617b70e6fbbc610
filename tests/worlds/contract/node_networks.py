"""Shares the fixtures of ``tests/contract/networks/test_node_networks.py``."""

from __future__ import annotations

from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition
from shared.model import NicSpec
from shared.parts.attachments import NatFacts, Port
from tests.worlds.contract.hypervisor import definition

SUBNET = "10.77.5.0/24"


def plugged_in(network: str = "inner", subnet: str = SUBNET) -> DomainDefinition:
    """Return a domain with a NIC in a network behind its node."""
    wanted = definition(nics=(NicSpec(network=network),))
    nat = NatFacts(subnet=subnet, gateway=subnet.replace("0/24", "1"))
    address = subnet.replace("0/24", "2/24")
    port = Port(network=network, mac="52:54:00:00:00:01", nat=nat, address=address)
    return replace(wanted, ports=(port,))
