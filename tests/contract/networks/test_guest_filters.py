"""Tests which frames a NIC with anti-spoofing lets through, with libvirt's own nwfilters."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.libvirt.xml.nwfilter import BY_IPV4, BY_IPV6, BY_MAC, UNTAGGED
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import BRIDGE, LibvirtProcess, libvirt_process
from tests.contract.networks import frames

pytestmark = pytest.mark.libvirt

ADDRESS, OTHERS = "192.0.2.10", "192.0.2.20"
ADDRESS_6, OTHERS_6 = "2001:db8::10", "2001:db8::20"
LINK_LOCAL = "fe80::1"
_SOLICITATION, _ROUTER = 135, 134

FRAMES = {
    "arp": frames.arp(ADDRESS),
    "arp for others": frames.arp(OTHERS),
    "arp from another mac": frames.arp(ADDRESS, source=frames.OTHER_MAC),
    "arp naming another mac": frames.arp(ADDRESS, said=frames.OTHER_MAC),
    "arp under a tag": frames.tagged(frames.arp("192.0.2.21")),
    "arp under a service tag": frames.tagged(frames.arp("192.0.2.22"), service=True),
    "ipv4": frames.udp4(ADDRESS, 1000, 53),
    "ipv4 of others": frames.udp4(OTHERS, 1000, 53),
    "dhcp question": frames.udp4("0.0.0.0", 68, 67),
    "dhcp answer": frames.udp4(ADDRESS, 67, 68),
    "ipv6": frames.udp6(ADDRESS_6, 1000, 53),
    "ipv6 of others": frames.udp6(OTHERS_6, 1000, 53),
    "neighbour solicitation": frames.icmp6(LINK_LOCAL, _SOLICITATION),
    "router advertisement": frames.icmp6(LINK_LOCAL, _ROUTER),
    "dhcpv6 answer": frames.udp6(LINK_LOCAL, 547, 546),
}
ASKED = {"dhcp question", "neighbour solicitation"}

BINDING = """\
<filterbinding>
  <owner><name>guest</name><uuid>7f3c9f0e-3c43-4f1f-8f5b-0d5a1f6f3c11</uuid></owner>
  <portdev name='port'/>
  <mac address='{mac}'/>
  <filterref filter='{name}'><parameter name='IP' value='{address}'/></filterref>
</filterbinding>
"""


@pytest.fixture(scope="module")
def node(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    """A node whose bridge has two ports: a guest's, and a neighbour's."""
    with libvirt_process(debian_root) as process:
        for port, end in (("port", "guest"), ("other-port", "neighbour")):
            process.ip("link", "add", port, "type", "veth", "peer", "name", end)
            process.ip("link", "set", port, "master", BRIDGE, "up")
            process.ip("link", "set", end, "up")
        yield process


@pytest.mark.parametrize(
    ("name", "address", "passes"),
    [
        (
            BY_MAC,
            ADDRESS,
            ASKED | {"arp", "arp for others", "ipv4", "ipv4 of others", "ipv6", "ipv6 of others"},
        ),
        (BY_IPV4, ADDRESS, ASKED | {"arp", "ipv4"}),
        (BY_IPV6, ADDRESS_6, {"neighbour solicitation", "ipv6"}),
        (UNTAGGED, ADDRESS, FRAMES.keys() - {"arp under a tag", "arp under a service tag"}),
    ],
)
async def test_filter_passes_only_what_its_guest_may_send(
    node: LibvirtProcess, name: str, address: str, passes: set[str]
) -> None:
    async with libvirt_driver(libvirt_settings(node)):
        assert frames.arrived(node.inside, "guest", "neighbour", FRAMES) == FRAMES.keys()
        binding = node.root / "binding.xml"
        binding.write_text(BINDING.format(mac=frames.MAC, name=name, address=address))
        node.virsh("nwfilter-binding-create", str(binding))
        try:
            assert frames.arrived(node.inside, "guest", "neighbour", FRAMES) == passes
        finally:
            node.virsh("nwfilter-binding-delete", "port")
