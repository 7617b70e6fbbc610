"""Describes the domain that a driver is to define for a VM."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from shared.derived.vm_properties import written_files
from shared.model import VmSpec
from shared.parts.attachments import DiskState, PoolFile, Port
from shared.parts.firewall import NicFirewall
from shared.parts.nic_places import NicPlaces


class DomainDefinition(Struct, frozen=True, kw_only=True):
    """Everything that a driver needs to define a domain, except paths, which it resolves itself.

    ``ports`` has one entry for each NIC of the spec; ``disks`` names the files of its disks.
    ``seeded``: the domain has a cloud-init disk. ``adopted``: the domain was created by another
    tool and keeps its definition. ``cpu`` is the name of its CPU model; empty for qemu64.
    ``elsewhere`` are disks whose latest data is in files of other tools. ``firewalls`` are those of
    its NICs with security groups. ``is_job``: libvirt must not reach a guest agent in it.
    ``share_memory``: KSM may merge its pages with those of other guests.
    ``leaving_nics`` are the MACs of removed NICs that its running guest may still have.
    """

    vm_id: str
    name: str
    uuid: str
    title: str
    tenant: str
    generation: int
    spec: VmSpec
    ports: tuple[Port, ...] = ()
    nic_places: NicPlaces = NicPlaces()
    generation_id: str = ""
    disks: DiskState = DiskState()
    seeded: bool = False
    adopted: bool = False
    cpu: str = ""
    elsewhere: Mapping[str, PoolFile] = {}
    firewalls: tuple[NicFirewall, ...] = ()
    is_job: bool = False
    share_memory: bool = False
    leaving_nics: tuple[str, ...] = ()

    def firewall_of(self, port: Port) -> NicFirewall | None:
        return next((firewall for firewall in self.firewalls if firewall.mac == port.mac), None)

    def has_own_filter(self, port: Port) -> bool:
        """Return whether a NIC needs more than the filters that all guarded NICs share."""
        return bool(port.guarded and port.virtual_ips) or self.firewall_of(port) is not None

    def volumes(self) -> tuple[PoolFile, ...]:
        """Return the volume that the guest writes to, for each disk."""
        written = written_files(self.vm_id, self.spec, self.disks)
        return tuple(
            self.elsewhere.get(disk.name, file)
            for disk, file in zip(self.spec.disks, written, strict=True)
        )
