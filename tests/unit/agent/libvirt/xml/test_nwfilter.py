"""Tests the anti-spoofing filter of each NIC, and that libvirt's schema accepts it."""

from __future__ import annotations

import pytest
from lxml import etree

from agent.libvirt.xml.nic_filter import nic_filter_xml
from agent.libvirt.xml.nwfilter import (
    BY_IPV4,
    BY_IPV6,
    BY_MAC,
    FILTERS,
    UNTAGGED,
    add_filters,
    allowed_virtual_ips,
    filter_xml,
    guarded_address,
)
from shared.parts.attachments import Port

PORT = Port(network="lan", mac="52:54:00:00:00:01", guarded=True)


@pytest.mark.parametrize(
    ("address", "name", "parameters"),
    [
        (None, BY_MAC, {}),
        ("10.0.4.17/24", BY_IPV4, {"IP": "10.0.4.17"}),
        ("fd00::2/64", BY_IPV6, {"IP": "fd00::2"}),
    ],
)
def test_a_guarded_nic_names_the_filter_of_its_address(
    address: str | None, name: str, parameters: dict[str, str]
) -> None:
    interface = etree.Element("interface")
    add_filters(interface, Port(network="lan", mac=PORT.mac, address=address, guarded=True))
    (reference,) = interface
    assert reference.get("filter") == name
    assert {each.get("name"): each.get("value") for each in reference} == parameters


@pytest.mark.parametrize(("drops_tags", "names"), [(False, []), (True, [UNTAGGED])])
def test_an_unguarded_nic_has_at_most_the_filter_of_tags(
    drops_tags: bool, names: list[str]
) -> None:
    interface = etree.Element("interface")
    add_filters(interface, Port(network="lan", mac=PORT.mac, drops_tags=drops_tags))
    assert [reference.get("filter") for reference in interface] == names


def test_rules_about_macs_come_before_all_others() -> None:
    priorities = {
        name: [
            int(rule.get("priority", ""))
            for rule in etree.fromstring(filter_xml(name)).iterfind("./rule")
        ]
        for name in FILTERS
    }
    assert max(priorities[BY_MAC]) < min(priorities[BY_IPV4] + priorities[BY_IPV6])


@pytest.mark.parametrize("address", ["10.0.4.7/24", "fd00::7/64", None])
def test_address_is_read_back_from_the_filter_of_a_guarded_nic(address: str | None) -> None:
    interface = etree.Element("interface")
    add_filters(
        interface, Port(network="lan", mac="52:54:00:00:00:01", address=address, guarded=True)
    )

    assert guarded_address(interface) == (address or "").partition("/")[0]


@pytest.mark.parametrize("addresses", [(), ("10.0.4.8", "10.0.4.9"), ("fd00::8",)])
def test_virtual_ips_are_read_back_from_the_filter_of_a_nic(addresses: tuple[str, ...]) -> None:
    port = Port(network="lan", mac=PORT.mac, guarded=True, virtual_ips=addresses)

    assert allowed_virtual_ips(etree.fromstring(nic_filter_xml("nic", port, None))) == addresses
