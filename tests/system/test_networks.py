"""Networks that nodes make for themselves: a guest reaches out through its node."""

from __future__ import annotations

import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.layout import replica_address
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron

pytestmark = pytest.mark.lab

# Of a network behind its node that was made with no word on addresses; and another one's.
GATEWAY, FIRST = "192.168.150.1", "192.168.150.2"
LATER, LATER_GATEWAY, LATER_FIRST = "192.168.144.0/20", "192.168.144.1", "192.168.144.2"


def test_a_guest_behind_its_node_reaches_what_its_node_reaches() -> None:
    """Also in a network of the same name that comes after the first, and overlaps with it."""
    with Lab(LabPlan(nodes=1)) as lab:
        novacron = Novacron(lab.state())
        novacron("network", "create", "inner", "--nat")
        reaches_outside(novacron, "web-1", GATEWAY, f"{FIRST}/24")
        novacron("vm", "rm", "web-1", "--yes")
        novacron("network", "rm", "inner")
        novacron("network", "create", "inner", "--nat", "--subnet", LATER)
        reaches_outside(novacron, "web-2", LATER_GATEWAY, f"{LATER_FIRST}/20")


def reaches_outside(novacron: Novacron, name: str, gateway: str, address: str) -> None:
    """Start a VM at an address, and wait until it has reached the outside network."""
    outside = replica_address(0)
    cmdline = f"console=ttyS0 nova.address={address} nova.reach={gateway},{outside}"
    novacron(
        *("vm", "create", name, "--vcpus", "1", "--memory", "192MiB", "--nic", "inner"),
        *("--kernel", "tiny-kernel", "--initrd", "tiny-initrd", "--cmdline", cmdline),
    )
    assert address.partition("/")[0] in novacron("vm", "ls")
    wait_until(
        lambda: f"reached {outside}" in novacron("vm", "logs", name),
        f"the guest to reach {outside}",
        limit_s=60.0,
    )
