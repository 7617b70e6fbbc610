"""Describes domains that other tools created, adopts them, and releases them.

Blocks; runs in the driver's threads. In such a domain, only NovaCron's own metadata element and the
autostart flag are ever changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import libvirt
from msgspec.structs import replace

from agent.hypervisor.disk_plan import PoolVolumes
from agent.hypervisor.network_names import NAT_NAME, nat_bridge
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.domains.lifecycle import (
    describe,
    destroy_crashed,
    end_reboot,
    find_domain,
    metadata_of,
    read_attributes,
    write_metadata,
)
from agent.libvirt.node.facts import read_artefacts
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import volumes as storage
from agent.libvirt.storage.domain_scan import DomainTexts
from agent.libvirt.xml.domain import AUTOSTART, BEGUN, NOT_BEGUN, metadata_attributes, parse_xml
from agent.libvirt.xml.domain_files import FileName
from agent.libvirt.xml.foreign import Described, NodeResources, OtherUse, VolumeFacts, describe_xml
from agent.libvirt.xml.nwfilter import allowed_virtual_ips, guarded_address, nic_filter_name
from agent.pci_devices import disk_controllers
from shared.errors import DomainNotFound, HypervisorError
from shared.messages.foreign_domains import ForeignDomain, ForeignNic
from shared.model import ObservedPower

_NO_DEFINITION = (
    "libvirt does not return its definition: its QEMU may be hung (virsh domstate), or names in it "
    "are not UTF-8 (virsh dumpxml)"
)


def read_foreign(
    connection: libvirt.virConnect,
    settings: LibvirtSettings,
    contents: Mapping[str, PoolVolumes],
    domains: Iterable[DomainTexts],
    uses: Mapping[FileName, tuple[OtherUse, ...]],
) -> tuple[ForeignDomain, ...]:
    """Describe each domain.

    ``contents`` are the volumes of the node's pools, by pool name; ``uses`` is as in
    ``NodeResources``.
    """
    resources = _resources(connection, settings, contents, uses)
    described = (_describe(connection, domain, resources) for domain in domains)
    return tuple(each for each in described if each is not None)


def mark(connection: libvirt.virConnect, definition: DomainDefinition) -> None:
    """Write a VM's metadata into a domain, and disable its autostart, so that only NovaCron starts
    it.
    """
    domain = _find(connection, definition)
    if not domain.isPersistent():
        raise HypervisorError(f"domain {definition.name!r} is transient")
    _check_memory(domain)
    preserved = {} if metadata_of(domain) is None else _autostart(domain)
    if domain.autostart():
        preserved = {AUTOSTART: "yes"}
        domain.setAutostart(0)
    write_metadata(domain, {**metadata_attributes(definition), **preserved})


def renumber(connection: libvirt.virConnect, definition: DomainDefinition) -> None:
    """Write the next generation into the metadata of a stopped, adopted domain."""
    domain = _find(connection, definition)
    if metadata_of(domain) is None:
        raise HypervisorError(f"domain {definition.name!r} is not managed by NovaCron")
    destroy_crashed(domain)
    if domain.isActive():
        raise HypervisorError(f"domain {definition.name!r} is running and cannot be redefined")
    _check_memory(domain)
    attributes = {**metadata_attributes(definition), **_autostart(domain), BEGUN: NOT_BEGUN}
    write_metadata(domain, attributes)


def unmark(connection: libvirt.virConnect, name: str, vm_id: str, *, autostart: bool) -> None:
    domain = find_domain(connection, name)
    metadata = None if domain is None else metadata_of(domain)
    if domain is None or metadata is None or metadata.vm_id != vm_id:
        return
    if domain.isActive():
        end_reboot(domain)
    if domain.isPersistent() and (autostart or _autostart(domain)):
        domain.setAutostart(1)
    write_metadata(domain, None)


def _autostart(domain: libvirt.virDomain) -> dict[str, str]:
    """Return the autostart attribute of a domain's metadata, if any."""
    return {key: value for key, value in read_attributes(domain).items() if key == AUTOSTART}


def _check_memory(domain: libvirt.virDomain) -> None:
    """Raise HypervisorError if a start would discard the guest's saved memory."""
    if domain.hasManagedSaveImage(0):
        raise HypervisorError(
            f"the memory of domain {domain.name()!r} is saved (virsh managedsave), and a start "
            "here would discard it: release the VM and start it with virsh, or delete the memory "
            f"(virsh managedsave-remove {domain.name()})"
        )


def _find(connection: libvirt.virConnect, definition: DomainDefinition) -> libvirt.virDomain:
    """Return the domain of a definition, unless it belongs to another VM."""
    domain = find_domain(connection, definition.name)
    if domain is None or domain.UUIDString() != definition.uuid:
        raise DomainNotFound(f"this node no longer has the domain {definition.name!r}")
    metadata = metadata_of(domain)
    if metadata is not None and metadata.vm_id != definition.vm_id:
        raise HypervisorError(f"domain {definition.name!r} belongs to {metadata.vm_id}")
    return domain


def _resources(
    connection: libvirt.virConnect,
    settings: LibvirtSettings,
    contents: Mapping[str, PoolVolumes],
    uses: Mapping[FileName, tuple[OtherUse, ...]],
) -> NodeResources:
    pools = {str(storage.pool_target(connection, name)): name for name in contents}
    volumes = {
        f"{directory}/{volume}": VolumeFacts(size_bytes, contents[name].below.get(volume, ""))
        for directory, name in pools.items()
        for volume, size_bytes in contents[name].sizes_bytes.items()
    }
    artefacts = {str(settings.artefact(name)): name for name in read_artefacts(settings)}
    networks = {bridge: name for name, bridge in settings.networks.items()}
    for network in connection.listAllNetworks():
        if network.name().startswith(NAT_NAME):
            name = network.name().removeprefix(NAT_NAME)
            networks[nat_bridge(name)] = name
    return NodeResources(
        pools=pools,
        volumes=volumes,
        uses=uses,
        networks=networks,
        artefacts=artefacts,
        disk_controllers=disk_controllers(settings.pci_dir),
    )


def _describe(
    connection: libvirt.virConnect, known: DomainTexts, resources: NodeResources
) -> ForeignDomain | None:
    """Describe a domain; None for one that was deleted meanwhile."""
    domain = find_domain(connection, known.name)
    info = None if domain is None else describe(domain)
    if domain is None or info is None:
        return None
    try:
        described = Described(spec=None, refused=_NO_DEFINITION)
        if known.texts is not None:
            described = describe_xml(known.texts[0], resources)
        refused = described.refused or "; ".join(_refusals(domain))
        ties = (*described.ties, *_ties(domain))
        nics = tuple(_with_address(connection, info.vm_id, nic) for nic in described.nics)
        runs = domain.isActive()
        autostart = bool(domain.autostart()) if domain.isPersistent() else False
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
            raise
        return None
    return ForeignDomain(
        name=info.name,
        uuid=info.uuid,
        title=described.title,
        # For a stopped domain, libvirtd may have forgotten the reason.
        power=info.power if runs else ObservedPower.STOPPED,
        spec=described.spec,
        files=described.files,
        nics=nics,
        autostart=autostart,
        ties=ties,
        settings=described.settings,
        notes=described.notes,
        refused=refused,
        vm_id=info.vm_id or "",
        generation=info.generation,
    )


def _with_address(connection: libvirt.virConnect, vm_id: str | None, nic: ForeignNic) -> ForeignNic:
    """Return a NIC with the addresses in its own filter, if it has one."""
    if vm_id is None:
        return nic
    name = nic_filter_name(vm_id, nic.mac)
    if name not in connection.listNWFilters():
        return nic
    root = parse_xml(connection.nwfilterLookupByName(name).XMLDesc(0))
    if root is None:
        return nic
    address = nic.address or guarded_address(root)
    return replace(nic, address=address, virtual_ips=allowed_virtual_ips(root))


def _refusals(domain: libvirt.virDomain) -> Iterator[str]:
    if not domain.isPersistent():
        yield (
            "it is transient, and disappears when it stops: define it (virsh dumpxml, virsh define)"
        )
    elif domain.hasManagedSaveImage(0):
        yield "its guest's memory is saved (virsh managedsave): start it first"


def _ties(domain: libvirt.virDomain) -> tuple[str, ...]:
    count = domain.snapshotNum(0)
    return (f"libvirt has {count} snapshots of it (virsh snapshot-list)",) if count else ()
