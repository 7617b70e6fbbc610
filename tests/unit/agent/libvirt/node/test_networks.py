"""Tests VLAN trunks on a node: which bridges carry them, their XML, and changes by other tools."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.cloud_init import network_config
from agent.drift.differences import differences
from agent.hypervisor.definitions import Definition, Definitions, _nic
from agent.libvirt.node.networks import VLANS_SINCE, NodeNetworks, read_bridges
from agent.libvirt.node.taps import _taps_in, fault_of
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.xml.domain import nic_element
from shared.errors import HypervisorError
from shared.model import NicSpec
from shared.parts.attachments import BridgeFacts, Port
from tests.worlds.contract.hypervisor import NAME, definition

PLAIN = Port(network="fw", mac="52:54:00:00:00:01", bridge="br0")
VLAN, TRUNK = replace(PLAIN, vlan=20), replace(PLAIN, trunk="31,20,30-31")
DEFINED = definition(nics=(NicSpec(network="fw"),))


def interface_for(port: Port) -> etree._Element:
    return nic_element(replace(DEFINED, ports=(port,)), 0, "br0")


@pytest.mark.parametrize(
    ("filtering", "default_vlan", "carried"),
    [
        (1, 1, (PLAIN, VLAN, TRUNK)),
        (1, 0, (PLAIN, VLAN, TRUNK)),
        (1, 2, (PLAIN, VLAN)),
        (0, 1, (PLAIN,)),
    ],
)
def test_bridge_gets_only_the_taps_that_it_limits_to_their_vlans(
    tmp_path: Path, filtering: int, default_vlan: int, carried: tuple[Port, ...]
) -> None:
    files = {"br0/bridge/vlan_filtering": filtering, "br0/bridge/default_pvid": default_vlan}
    for name, value in (files | {"br0/flags": 1, "vnet0/flags": 1}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    (tmp_path / "vnet0/master").symlink_to("../br0")
    settings = LibvirtSettings(network_dir=tmp_path)
    old, new = (SimpleNamespace(getLibVersion=v.__int__) for v in (VLANS_SINCE - 1, VLANS_SINCE))

    facts = BridgeFacts(name="br0", vlans=VLAN in carried, trunks=TRUNK in carried)
    assert read_bridges(new, settings) == [facts]
    assert read_bridges(old, settings) == [BridgeFacts(name="br0")]
    for port in (PLAIN, VLAN, TRUNK):
        root, interface = etree.fromstring("<domain><devices/></domain>"), interface_for(port)
        etree.SubElement(interface, "target", dev="vnet0")
        root[0].append(interface)
        (fault,) = (fault_of(tmp_path, tap) for tap in _taps_in(root, {}))
        assert bool(fault) == (port not in carried)
        if fault:
            with pytest.raises(HypervisorError, match=fault):
                NodeNetworks(settings).bridge_of(new, port)
        else:
            assert NodeNetworks(settings).bridge_of(new, port) == "br0"


@pytest.mark.parametrize(("trunk", "tags"), [("20", [20]), (TRUNK.trunk, [20, 30, 31])])
def test_every_tag_of_a_trunk_stays_tagged(trunk: str, tags: list[int]) -> None:
    (vlan,) = interface_for(replace(PLAIN, trunk=trunk)).findall("vlan")
    assert vlan.attrib == {"trunk": "yes"}
    assert [tag.attrib for tag in vlan] == [{"id": str(tag)} for tag in tags]


@pytest.mark.parametrize(
    ("port", "vlan", "place"),
    [
        (TRUNK, "<vlan trunk='yes'><tag id='30'/><tag id='20'/><tag id='31'/></vlan>", ""),
        (TRUNK, "<vlan trunk='yes'><tag id='20'/><tag id='21'/></vlan>", "br0, trunk 20-21"),
        (TRUNK, "", "br0"),
        (VLAN, "<vlan trunk='yes'><tag id='20'/></vlan>", "br0, trunk 20"),
        (
            replace(PLAIN, trunk="20"),
            "<vlan trunk='yes'><tag id='20' nativeMode='untagged'/></vlan>",
            "br0, VLAN 20, trunk 20",
        ),
    ],
)
def test_other_tags_are_a_change_by_another_tool(port: Port, vlan: str, place: str) -> None:
    xml = f"<interface><mac address='{port.mac}'/><source bridge='br0'/>{vlan}</interface>"
    here = Definition(nics=(_nic(etree.fromstring(xml)),), vcpus=1, memory_mib=192)
    found = differences(
        NAME, DEFINED.spec, (port,), (), Definitions(live=here, persistent=here), ()
    )
    assert [f" to {place}: " in change.message for change in found] == [True] * bool(place)


def test_guest_waits_for_no_dhcp_server_on_a_trunk() -> None:
    assert network_config((TRUNK,))["ethernets"]["nic0"]["dhcp4"] is False
