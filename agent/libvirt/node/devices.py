"""Chooses the PCI and USB devices that a guest gets, and counts those that guests can have.

The domains' definitions record which device is assigned to which guest. NovaCron redefines a domain
before each start, so a stopped domain's devices are free for others. Disk controllers are not: they
hold its data. A USB device's "address" here is its selector in the configuration. Every function
blocks and runs in a thread of the driver.
"""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING

import libvirt
from lxml import etree
from msgspec import Struct

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.domains.hung import would_block
from agent.libvirt.domains.internal import guest_domains
from agent.libvirt.domains.lifecycle import metadata_of
from agent.libvirt.node.device_claims import DeviceClaims
from agent.libvirt.removed import DOMAIN, unless_removed
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.xml.domain import parse_xml
from agent.libvirt.xml.domain_ties import pci_address
from agent.pci_devices import disk_controllers, find_faults
from shared.errors import HypervisorError
from shared.parts.inventory import DeviceFacts
from shared.parts.spec_parts import DEVICE
from shared.runtime.ids import looks_like_id

if TYPE_CHECKING:
    from agent.usb_devices import UsbDevice, UsbScan

# A NIC of this kind is a PCI device as well.
_ADDRESSES = (
    "./devices/hostdev[@type='pci']/source/address",
    "./devices/interface[@type='hostdev']/source/address",
)


class _Holders(Struct, frozen=True):
    """The domains by the addresses that they name: running and stopped ones.

    ``own`` are the addresses in the last definition of the domain that is being defined.
    ``claimed`` are those of other domains whose redefinition was interrupted.
    """

    running: dict[str, str]
    stopped: dict[str, str]
    own: set[str]
    claimed: dict[str, str]


class NodeDevices:
    def __init__(self, settings: LibvirtSettings) -> None:
        self._settings = settings
        self._addresses = {
            name: (*settings.devices.get(name, ()), *settings.usb_devices.get(name, ()))
            for name in sorted({*settings.devices, *settings.usb_devices})
        }
        self._claims = DeviceClaims(settings.claim_dir)
        self._lock = threading.Lock()
        self._numbers = itertools.count(1)
        # Domains that were defined and have not been started yet, in this order.
        self._to_start: dict[str, int] = {}

    def facts(self, connection: libvirt.virConnect) -> tuple[DeviceFacts, ...]:
        """Return how many devices of each name VMs can have, and why they cannot have the others.

        A device counts even if a VM has it, but not if a domain of others runs with it.
        """
        if not self._addresses:
            return ()
        faults, usb = self._scan()
        for domain in guest_domains(connection, libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
            with unless_removed(DOMAIN):
                is_vm = looks_like_id(domain.name()) and metadata_of(domain) is not None
                for address in () if is_vm or would_block(domain) else _addresses(domain, usb):
                    faults.setdefault(address, _is_held(domain.name()))
        return tuple(
            DeviceFacts(
                name=name,
                count=sum(each not in faults for each in addresses),
                faults=tuple(f"{each}: {faults[each]}" for each in addresses if each in faults),
            )
            for name, addresses in self._addresses.items()
        )

    @contextmanager
    def given(
        self, connection: libvirt.virConnect, definition: DomainDefinition
    ) -> Iterator[tuple[tuple[str, ...], tuple[UsbDevice, ...]]]:
        """Yield a domain's PCI addresses and USB devices, to define it with them within the block.

        Raises HypervisorError when too few are free.
        """
        if not definition.spec.devices:
            yield (), ()
            return
        with self._lock:
            faults, usb = self._scan()
            holders = _holders(connection, definition.name, usb, self._claims.read())
            chosen = self._choose(definition, faults, holders)
            self._claims.put(definition.name, holders.own)
            usable = {} if usb is None else usb.usable
            yield (
                tuple(address for address in chosen if address not in usable),
                tuple(usable[address] for address in chosen if address in usable),
            )
            self._to_start[definition.name] = next(self._numbers)
            self._claims.drop(definition.name)

    def release(self, name: str) -> None:
        """Drop the claim of a domain that is about to be removed from the node."""
        if self._addresses:
            with self._lock:
                self._claims.drop(name)

    def started(self, name: str) -> None:
        """Note that a domain was started, or has failed to: from now on its state tells."""
        self._to_start.pop(name, None)

    def _choose(
        self, definition: DomainDefinition, faults: dict[str, str], holders: _Holders
    ) -> tuple[str, ...]:
        wanted: Counter[str] = Counter()
        for device in definition.spec.devices:
            wanted[device.name] += device.amount // DEVICE
        disks = disk_controllers(self._settings.pci_dir)
        taken = {
            **{
                address: _is_claimed(holder, self._claims)
                for address, holder in holders.claimed.items()
                if address in disks - holders.own
            },
            **{
                address: _is_kept(holder)
                for address, holder in holders.stopped.items()
                if address in disks - holders.own
            },
            **{address: _is_held(holder) for address, holder in holders.running.items()},
            **faults,
        }
        chosen: list[str] = []
        for name, count in wanted.items():
            addresses = self._addresses.get(name)
            if addresses is None:
                raise HypervisorError(
                    f"this node has no devices {name!r}: add them to its agent's configuration "
                    f"([devices.{name}])"
                )
            # The class of a device that has failed is unknown, so the others of its name tell.
            own = [] if disks.isdisjoint(addresses) else [a for a in addresses if a in holders.own]
            if lacks := _reasons(own, taken):
                raise HypervisorError(
                    f"the VM's data is on a device {name} that is not available ({lacks}). To give "
                    f"the data up, remove that address from [devices.{name}] on this node"
                )
            free = [address for address in addresses if address not in taken]
            if len(free) < count:
                lacks = _reasons(addresses, taken)
                raise HypervisorError(
                    f"the VM needs {count} of device {name}, and this node has {len(free)} free"
                    f"{f' ({lacks})' if lacks else ''}"
                )
            free.sort(key=lambda address: (address not in own, self._rank(address, holders)))
            chosen += free[:count]
        return tuple(chosen)

    def _scan(self) -> tuple[dict[str, str], UsbScan | None]:
        """Return the faults by address, and the node's USB devices if any are configured."""
        found, usb = find_faults(self._settings.devices, self._settings.pci_dir), None
        if self._settings.usb_devices:
            from agent.usb_devices import scan_usb

            usb = scan_usb(self._settings.usb_devices, self._settings.usb_root)
            found |= usb.faults
        return {address: str(fault) for address, fault in found.items()}, usb

    def _rank(self, address: str, holders: _Holders) -> tuple[int, bool, bool]:
        """Order free devices: last those of domains about to start, first the domain's own."""
        holder = holders.stopped.get(address, "")
        return self._to_start.get(holder, 0), address not in holders.own, bool(holder)


def _holders(
    connection: libvirt.virConnect, name: str, usb: UsbScan | None, claims: dict[str, list[str]]
) -> _Holders:
    """Return which devices the domain of the given name has, and which the others have."""
    holders = _Holders({}, {}, set(), {})
    for domain in guest_domains(connection):
        with unless_removed(DOMAIN):
            claims.pop(domain.name(), None)
            if domain.name() == name:
                holders.own.update(() if would_block(domain) else _addresses(domain, usb))
                continue
            if would_block(domain):
                raise HypervisorError(
                    f"the QEMU of domain {domain.name()!r} does not respond to libvirt, so it is "
                    "unknown which devices it uses: stop it (virsh destroy), or wait until it "
                    "responds"
                )
            found = holders.running if domain.isActive() else holders.stopped
            found.update(dict.fromkeys(_addresses(domain, usb), domain.name()))
    holders.own.update(claims.pop(name, ()))
    holders.claimed.update((each, holder) for holder, own in claims.items() for each in own)
    return holders


def _addresses(domain: libvirt.virDomain, usb: UsbScan | None) -> set[str]:
    """Return the node's addresses of a domain's devices."""
    root = parse_xml(domain.XMLDesc(0))
    if root is None or usb is None:
        return set() if root is None else pci_addresses(root)
    from agent.libvirt.xml.usb import usb_selectors

    return pci_addresses(root) | usb_selectors(root, usb)


def pci_addresses(root: etree._Element) -> set[str]:
    """Return the addresses of a domain's PCI devices on its node, as sysfs writes them."""
    return {pci_address(address) for path in _ADDRESSES for address in root.iterfind(path)}


def _reasons(addresses: Iterable[str], taken: Mapping[str, str]) -> str:
    return "; ".join(f"{address}: {taken[address]}" for address in addresses if address in taken)


def _is_kept(name: str) -> str:
    return f"it has the data of the stopped domain {name!r}, until that is deleted or migrated"


def _is_claimed(name: str, claims: DeviceClaims) -> str:
    return (
        f"it has the data of domain {name!r}, whose start has failed; if that VM has left this "
        f"node, delete {claims.directory}/{name}"
    )


def _is_held(name: str) -> str:
    return f"domain {name!r} uses it"
