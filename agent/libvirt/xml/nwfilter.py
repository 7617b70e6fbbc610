"""Builds libvirt's network filters against spoofing: a guest may only send as itself. Pure.

Each node has one filter for rules about the MAC, and one for each address family, which includes
the first, because a NIC can name only one filter. A fourth keeps unguarded NICs in their VLAN.
Incoming traffic is not filtered; that is the task of security groups (``nic_filter.py``).
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from lxml import etree

from agent.hypervisor.port import DomainDefinition
from shared.parts.attachments import Port, bare_address

BY_MAC = "novacron-mac"
BY_IPV4 = "novacron-ipv4"
BY_IPV6 = "novacron-ipv6"
UNTAGGED = "novacron-untagged"
NIC_PREFIX = "novacron-nic-"
# The virtual IPs of running NICs that have no filter of their own; see ``node/nic_filters.py``.
SHARED_VIRTUAL_IPS = "novacron-virtual-ips"

# DHCP ports: a guest may send requests, but no answers.
_BOOTP_CLIENT, _BOOTP_SERVER = "68", "67"
_DHCPV6_SERVER = "547"
# Blocked: a guest must not announce itself as a router (RFC 4861).
_ROUTER_ADVERTISEMENT = "134"

Rule = tuple[str, str, dict[str, str]]
_LINK_LOCAL = {"srcipaddr": "fe80::", "srcipmask": "10"}
_NO_TAGS: tuple[Rule, ...] = (
    ("drop", "mac", {"protocolid": "vlan"}),
    ("drop", "mac", {"protocolid": "0x88a8"}),
)

# Action, protocol and conditions, in the order of evaluation; a packet that no rule drops passes.
FILTERS: dict[str, tuple[Rule, ...]] = {
    BY_MAC: (
        ("drop", "mac", {"match": "no", "srcmacaddr": "$MAC"}),
        ("drop", "arp", {"match": "no", "arpsrcmacaddr": "$MAC"}),
        ("drop", "ip", {"protocol": "udp", "srcportstart": _BOOTP_SERVER}),
        # The receiver removes the tag and reads a packet that these rules have not checked.
        *_NO_TAGS,
        ("drop", "ipv6", {"protocol": "icmpv6", "type": _ROUTER_ADVERTISEMENT}),
        ("drop", "ipv6", {"protocol": "udp", "srcportstart": _DHCPV6_SERVER}),
    ),
    BY_IPV4: (
        ("accept", "arp", {"arpsrcipaddr": "0.0.0.0"}),
        ("drop", "arp", {"match": "no", "arpsrcipaddr": "$IP"}),
        (
            "accept",
            "ip",
            {
                "srcipaddr": "0.0.0.0",
                "protocol": "udp",
                "srcportstart": _BOOTP_CLIENT,
                "dstportstart": _BOOTP_SERVER,
            },
        ),
        ("drop", "ip", {"match": "no", "srcipaddr": "$IP"}),
        ("accept", "ipv6", _LINK_LOCAL),
        ("accept", "ipv6", {"srcipaddr": "::"}),
        ("drop", "ipv6", {}),
    ),
    BY_IPV6: (
        ("accept", "ipv6", _LINK_LOCAL),
        ("accept", "ipv6", {"srcipaddr": "::"}),
        ("drop", "ipv6", {"match": "no", "srcipaddr": "$IP"}),
        ("drop", "ip", {}),
        ("drop", "arp", {}),
    ),
    UNTAGGED: _NO_TAGS,
}


def filter_xml(name: str) -> str:
    """Return the XML that defines one of ``FILTERS``."""
    root = etree.Element("filter", name=name, chain="root")
    if name in (BY_IPV4, BY_IPV6):
        etree.SubElement(root, "filterref", filter=BY_MAC)
    # libvirt evaluates the rules of all of a NIC's filters by priority: those about MACs come
    # first.
    first = 1 if name == BY_MAC else 1 + len(FILTERS[BY_MAC])
    for position, (action, protocol, matches) in enumerate(FILTERS[name], start=first):
        rule = etree.SubElement(
            root, "rule", action=action, direction="out", priority=str(10 * position)
        )
        etree.SubElement(rule, protocol, matches)
    return str(etree.tostring(root, encoding="unicode"))


def add_filters(interface: etree._Element, port: Port) -> None:
    """Add the shared filter that a NIC needs to its element in the domain's XML."""
    if not port.guarded:
        if port.drops_tags:
            etree.SubElement(interface, "filterref", filter=UNTAGGED)
        return
    if port.address is None:
        etree.SubElement(interface, "filterref", filter=BY_MAC)
        return
    address = bare_address(port.address)
    name = BY_IPV4 if ipaddress.ip_address(address).version == 4 else BY_IPV6
    reference = etree.SubElement(interface, "filterref", filter=name)
    etree.SubElement(reference, "parameter", name="IP", value=address)


def add_virtual_ips(root: etree._Element, mac: str, addresses: Iterable[str]) -> None:
    """Add rules to a filter that let the NIC with a MAC also send from some addresses.

    They come after the rules of ``BY_MAC``, so no other NIC can match them, and before those about
    ``$IP``. More values for that variable would not do: each would drop the packets of the others.
    """
    priority = str(10 * len(FILTERS[BY_MAC]) + 5)
    for address in addresses:
        for protocol in ("ipv6",) if ":" in address else ("arp", "ip"):
            rule = etree.SubElement(
                root, "rule", action="accept", direction="out", priority=priority
            )
            source = "arpsrcipaddr" if protocol == "arp" else "srcipaddr"
            etree.SubElement(rule, protocol, {"srcmacaddr": mac, source: address})


def guarded_address(parent: etree._Element) -> str:
    """Return the address that ``add_filters`` has given a NIC or its filter; empty for none."""
    for name in (BY_IPV4, BY_IPV6):
        parameter = parent.find(f"./filterref[@filter='{name}']/parameter[@name='IP']")
        if parameter is not None:
            return str(parameter.get("value", ""))
    return ""


def allowed_virtual_ips(root: etree._Element) -> tuple[str, ...]:
    """Return the addresses that ``add_virtual_ips`` has added to a NIC's own filter."""
    matches = root.iterfind("./rule/*[@srcmacaddr][@srcipaddr]")
    return tuple(str(match.get("srcipaddr")) for match in matches)


def nic_filter_name(vm_id: str, mac: str) -> str:
    return f"{NIC_PREFIX}{vm_id}-{mac.lower().replace(':', '')}"


def interface_of(root: etree._Element, mac: str) -> etree._Element | None:
    return root.find(f"./devices/interface/mac[@address='{mac.lower()}']/..")


def filter_of(interface: etree._Element) -> str:
    """Return the name of the filter that a NIC refers to; empty for none."""
    reference = interface.find("filterref")
    return "" if reference is None else str(reference.get("filter"))


def set_filter(interface: etree._Element, definition: DomainDefinition, port: Port) -> None:
    """Make a NIC refer to its own filter if it needs one, or else to the shared one."""
    for reference in interface.findall("filterref"):
        interface.remove(reference)
    if not definition.has_own_filter(port):
        add_filters(interface, port)
    else:
        name = nic_filter_name(definition.vm_id, port.mac)
        etree.SubElement(interface, "filterref", filter=name)


def add_tag_filters(root: etree._Element, definition: DomainDefinition) -> list[etree._Element]:
    """Update a domain's unfiltered NICs that have begun to drop tags; return them."""
    changed = []
    for port in definition.ports:
        interface = interface_of(root, port.mac)
        if port.drops_tags and interface is not None and not filter_of(interface):
            add_filters(interface, port)
            changed.append(interface)
    return changed


def update_filters(root: etree._Element, definition: DomainDefinition) -> list[etree._Element]:
    """Update a domain's NICs that have begun or ceased to need their own filter; return them."""
    changed = []
    for port in definition.ports:
        name = nic_filter_name(definition.vm_id, port.mac)
        interface = interface_of(root, port.mac)
        is_wanted = definition.has_own_filter(port)
        if interface is not None and is_wanted != (filter_of(interface) == name):
            set_filter(interface, definition, port)
            changed.append(interface)
    return changed
