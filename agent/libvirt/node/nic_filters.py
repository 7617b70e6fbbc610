"""Defines the filters of NICs with security groups or virtual IPs, and attaches them to domains.

libvirt swaps the rules of a redefined filter without a gap, also during a migration. Changing a
running NIC's reference does leave a gap, so that happens only for its first group: after its last
group, it keeps an empty filter until the guest stops or migrates.

A running NIC keeps its reference when it gets its first virtual IP. Until the guest stops or
migrates, its rules are in ``SHARED_VIRTUAL_IPS``, which the shared filters then include. They are
there only while its own filter exists, through which they are found and removed.

Every method blocks and runs in the driver's one thread for filters.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Mapping
from weakref import WeakValueDictionary

import libvirt
from lxml import etree

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.domains.internal import guest_domains
from agent.libvirt.domains.lifecycle import find_domain, metadata_of
from agent.libvirt.xml.nic_filter import nic_filter_xml
from agent.libvirt.xml.nwfilter import (
    BY_IPV4,
    BY_IPV6,
    NIC_PREFIX,
    SHARED_VIRTUAL_IPS,
    add_tag_filters,
    add_virtual_ips,
    filter_of,
    interface_of,
    nic_filter_name,
    update_filters,
)
from shared.errors import HypervisorError
from shared.parts.firewall import ADOPTED_IS_UNFILTERED, FIRST_GROUP_WAITS
from shared.runtime.ids import domain_uuid

_STARTING = [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_STARTING_UP]

_locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()
_locks_lock = threading.Lock()


class NicFilters:
    def __init__(self) -> None:
        # By filter: a hash of the XML that libvirt was given, with the XML that it then returned.
        self._defined: dict[str, int] = {}

    def store(self, connection: libvirt.virConnect, definition: DomainDefinition) -> None:
        """Define the filters of the NICs that need one, and empty those of the other NICs."""
        if definition.adopted:
            raise HypervisorError(ADOPTED_IS_UNFILTERED)
        existing = _names(connection, [definition.vm_id])
        for port in definition.ports:
            name = nic_filter_name(definition.vm_id, port.mac)
            firewall = definition.firewall_of(port)
            if not definition.has_own_filter(port) and name not in existing:
                continue
            xml = nic_filter_xml(name, port, firewall)
            known = connection.nwfilterLookupByName(name).XMLDesc(0) if name in existing else ""
            if self._defined.get(name) != hash((xml, known)):
                self._defined[name] = hash((xml, connection.nwfilterDefineXML(xml).XMLDesc(0)))
        _share(connection, _shared_virtual_ips(connection, definition))

    def apply(
        self, connection: libvirt.virConnect, definition: DomainDefinition, *, migrating: bool
    ) -> None:
        """Do as ``agent.hypervisor.port.GuestFirewalls.apply`` says."""
        self.store(connection, definition)
        domain = find_domain(connection, definition.name)
        metadata = None if domain is None else metadata_of(domain)
        if domain is None or metadata is None or metadata.vm_id != definition.vm_id:
            return
        if domain.state() == _STARTING:
            return  # its definition has the filters, and the event of its start brings a check
        wanted = {nic_filter_name(definition.vm_id, rules.mac) for rules in definition.firewalls}
        if not migrating:
            with nics_lock(definition.name):
                self._attach(domain, definition, wanted)
        bound = _bound(connection)
        if not migrating:
            own = filter(definition.has_own_filter, definition.ports)
            used = bound.union(nic_filter_name(definition.vm_id, port.mac) for port in own)
            self._undefine(connection, _names(connection, [definition.vm_id]) - used)
        if not wanted - bound or not domain.isActive():
            return
        # A NIC may not be plugged yet, or be released already. It is bound before it is listed.
        if unbound := (wanted & _plugged(domain, definition.vm_id)) - _bound(connection):
            raise HypervisorError(
                FIRST_GROUP_WAITS
                if migrating
                else f"libvirt has not bound {min(unbound)} to its NIC: stop and start it"
            )

    def remove_unused(self, connection: libvirt.virConnect, vm_ids: Collection[str]) -> None:
        """Remove these VMs' filters, except those of domains that stay, such as released ones."""
        unused = _names(connection, vm_ids) - _bound(connection)
        for domain in guest_domains(connection) if unused else ():
            root = etree.fromstring(xml_of(domain, libvirt.VIR_DOMAIN_XML_INACTIVE))
            unused -= set(map(filter_of, root.iterfind("./devices/interface")))
        self._undefine(connection, unused)

    def _attach(
        self, domain: libvirt.virDomain, definition: DomainDefinition, wanted: set[str]
    ) -> None:
        if domain.isPersistent():
            root = etree.fromstring(xml_of(domain, libvirt.VIR_DOMAIN_XML_INACTIVE))
            for interface in update_filters(root, definition) + add_tag_filters(root, definition):
                _update(domain, interface, libvirt.VIR_DOMAIN_AFFECT_CONFIG)
        if not domain.isActive():
            return
        connection, root = domain.connect(), etree.fromstring(xml_of(domain))
        ports = {nic_filter_name(definition.vm_id, port.mac): port for port in definition.ports}
        for interface in update_filters(root, definition):
            name = filter_of(interface)
            if name in wanted:
                # The NIC has no anti-spoofing until libvirt has built the whole new filter, so that
                # gets its rules afterwards.
                connection.nwfilterDefineXML(nic_filter_xml(name, ports[name], None))
                try:
                    _update(domain, interface, libvirt.VIR_DOMAIN_AFFECT_LIVE)
                finally:
                    self.store(connection, definition)
        for interface in add_tag_filters(root, definition):
            _update(domain, interface, libvirt.VIR_DOMAIN_AFFECT_LIVE)

    def _undefine(self, connection: libvirt.virConnect, names: set[str]) -> None:
        for name in sorted(names):
            _share(connection, {bytes.fromhex(name.rpartition("-")[2]).hex(":"): ()})
            connection.nwfilterLookupByName(name).undefine()
            self._defined.pop(name, None)


def nics_lock(name: str) -> threading.Lock:
    """Return the lock for updating a domain's NICs: each update sends all of a NIC's settings."""
    with _locks_lock:
        return _locks.setdefault(name, threading.Lock())


def _shared_virtual_ips(
    connection: libvirt.virConnect, definition: DomainDefinition
) -> dict[str, tuple[str, ...]]:
    """Return by MAC what a VM's NICs need in ``SHARED_VIRTUAL_IPS``."""
    found: dict[str, tuple[str, ...]] = {port.mac: () for port in definition.ports}
    ports = [port for port in definition.ports if port.guarded and port.virtual_ips]
    domain = find_domain(connection, definition.name) if ports else None
    if domain is not None and domain.isActive():
        bound = _bound(connection)
        for port in (p for p in ports if nic_filter_name(definition.vm_id, p.mac) not in bound):
            interface = interface_of(etree.fromstring(xml_of(domain)), port.mac)
            if interface is not None and filter_of(interface) in (BY_IPV4, BY_IPV6):
                found[port.mac] = port.virtual_ips
    return found


def _share(connection: libvirt.virConnect, by_mac: Mapping[str, tuple[str, ...]]) -> None:
    """Replace the shared rules of some MACs. For each change, libvirt rebuilds all their users."""
    known: dict[str, set[str]] = {}
    if SHARED_VIRTUAL_IPS in connection.listNWFilters():
        root = etree.fromstring(connection.nwfilterLookupByName(SHARED_VIRTUAL_IPS).XMLDesc(0))
        for match in root.iterfind("./rule/*[@srcipaddr]"):
            known.setdefault(match.get("srcmacaddr", ""), set()).add(match.get("srcipaddr", ""))
    if any(known.get(mac, set()) != set(addresses) for mac, addresses in by_mac.items()):
        root = etree.Element("filter", name=SHARED_VIRTUAL_IPS, chain="root")
        etree.SubElement(root, "uuid").text = domain_uuid(SHARED_VIRTUAL_IPS)
        for mac, addresses in sorted({**known, **by_mac}.items()):
            add_virtual_ips(root, mac, sorted(addresses))
        connection.nwfilterDefineXML(etree.tostring(root, encoding="unicode"))
    for name in {BY_IPV6 if ":" in ip else BY_IPV4 for ips in by_mac.values() for ip in ips}:
        root = etree.fromstring(connection.nwfilterLookupByName(name).XMLDesc(0))
        if root.find(f"./filterref[@filter='{SHARED_VIRTUAL_IPS}']") is None:
            etree.SubElement(root, "filterref", filter=SHARED_VIRTUAL_IPS)
            connection.nwfilterDefineXML(etree.tostring(root, encoding="unicode"))


def _plugged(domain: libvirt.virDomain, vm_id: str) -> set[str]:
    """Return the names that the filters of a domain's present NICs would have."""
    macs = etree.fromstring(xml_of(domain)).iterfind("./devices/interface/mac")
    return {nic_filter_name(vm_id, mac.get("address", "")) for mac in macs}


def _update(domain: libvirt.virDomain, interface: etree._Element, flags: int) -> None:
    domain.updateDeviceFlags(etree.tostring(interface, encoding="unicode"), flags)


def _names(connection: libvirt.virConnect, vm_ids: Collection[str]) -> set[str]:
    prefixes = {NIC_PREFIX + vm_id for vm_id in vm_ids}
    return {name for name in connection.listNWFilters() if name.rpartition("-")[0] in prefixes}


def _bound(connection: libvirt.virConnect) -> set[str]:
    """Return the filters whose rules libvirt has installed for a running NIC."""
    return {binding.filterName() for binding in connection.listAllNWFilterBindings(0)}
