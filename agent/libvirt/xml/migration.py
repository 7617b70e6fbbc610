"""Adapts the XML of a running domain to its destination node.

Pure. libvirt checks that everything that the guest can see is unchanged, so addresses, aliases and
models stay as they are.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

from lxml import etree
from msgspec import Struct

from agent.hypervisor.definitions import ceph_volume
from agent.hypervisor.disk_names import SEED_TARGET
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.xml.density import set_mergeable
from agent.libvirt.xml.disk_source import DiskSource, common_key, key_of_disk, set_access
from agent.libvirt.xml.domain import METADATA_TAG, parse_xml, set_cache_mode
from agent.libvirt.xml.limits import drop_lifted_cpu_limit
from agent.libvirt.xml.nwfilter import interface_of, update_filters
from agent.libvirt.xml.tls_policy import add_tls_policy, drop_tls_policy
from shared.errors import HypervisorError
from shared.messages.protocol import DestinationLayout
from shared.model import VmSpec
from shared.parts.encryption.disk_keys import DiskInClear
from shared.parts.pools import CephSource

_CDROMS = "./devices/disk[@device='cdrom']"


class MigrationNeeds(Struct, frozen=True, kw_only=True):
    """A running domain's requirements; ``host_devices`` counts devices that cannot leave its node.

    ``has_node_cpu``: the guest has all features of its node's CPU, which ``cpu_xml`` does not list.
    """

    domain_type: str
    machine: str
    cpu_xml: str
    has_node_cpu: bool
    host_devices: int


def destination_xml(
    xml: str,
    definition: DomainDefinition,
    layout: DestinationLayout,
    ceph: Mapping[str, CephSource] | None = None,
) -> str:
    """Return a domain's XML with the generation, paths, bridges and filters of its new node.

    ``ceph`` has the present monitors of Ceph pools, which may have changed since the guest's start.
    Raises HypervisorError when its disks or NICs are not those of the definition.
    """
    root = _root(xml)
    metadata = root.find(f"./metadata/{METADATA_TAG}")
    if metadata is None:
        raise HypervisorError(f"domain {definition.name!r} is not managed by NovaCron")
    metadata.set("generation", str(definition.generation))
    drop_tls_policy(root)
    if layout.kernel_path is not None:
        _set_text(root, "./os/kernel", layout.kernel_path)
    if layout.initrd_path is not None:
        _set_text(root, "./os/initrd", layout.initrd_path)
    disks = [source for target, source in _disks(root) if target != SEED_TARGET]
    bridges = root.findall("./devices/interface[@type='bridge']/source")
    if len(disks) != len(layout.disk_paths) or len(bridges) != len(layout.bridges):
        files = ", ".join(str(source.get("file")) for source in disks)
        raise HypervisorError(
            f"domain {definition.name!r} has different disks or NICs than its VM: "
            f"{files or 'no disks'} and {len(bridges)} NICs, instead of "
            f"{', '.join(layout.disk_paths) or 'no disks'} and {len(layout.bridges)}. If the VM "
            "was adopted, release it and adopt it again"
        )
    for source, path in zip(disks, layout.disk_paths, strict=True):
        _set_path(source, path, definition.name)
    if not definition.adopted:
        update_filters(root, definition)
        drop_lifted_cpu_limit(root)
        set_mergeable(root, mergeable=definition.share_memory)
        # The guest does not see the cache mode, so each node has the one that suits its pools.
        modes = layout.direct_disks or (False,) * len(disks)
        for source, is_direct in zip(disks, modes, strict=True):
            disk = source.getparent()
            assert disk is not None, "a source is inside a disk"
            set_cache_mode(disk, direct=is_direct)
    for layer in root.findall("./devices/disk/backingStore"):
        # These paths belong to the old node. The new node reads its own from the files.
        parent = layer.getparent()
        assert parent is not None, "a layer is inside a disk"
        if ceph_volume(parent.find("source")) is None:
            parent.remove(layer)
    _set_chains(disks, definition, layout)
    for source in root.findall("./devices/disk//source"):
        if (volume := ceph_volume(source)) is not None and ceph and volume.pool in ceph:
            set_access(source, volume.pool, ceph[volume.pool])
    for target, source in _disks(root):
        if target == SEED_TARGET and layout.seed_path is not None:
            source.set("file", layout.seed_path)
    for drive, cd_path in zip(root.findall(_CDROMS), layout.cdrom_paths, strict=False):
        in_drive = drive.find("source")
        if in_drive is not None and cd_path is not None:
            in_drive.set("file", cd_path)
    _set_bridges(bridges, definition, layout)
    for log in root.findall("./devices/serial/log") + root.findall("./devices/console/log"):
        log.set("file", layout.console_log_path)
    return str(etree.tostring(root, encoding="unicode"))


def _set_chains(
    sources: list[etree._Element], definition: DomainDefinition, layout: DestinationLayout
) -> None:
    """Name the new node's files of each encrypted disk in a directory, which libvirt cannot find.

    Raises DiskInClear unless they have the key that the disk has here.
    """
    for source, spec in zip(sources, definition.spec.disks, strict=False):
        disk, chain = source.getparent(), layout.disk_chains.get(spec.name, ())
        assert disk is not None, "a source is inside a disk"
        if ceph_volume(source) is not None:
            continue
        if key_of_disk(disk) != (key := common_key(chain)):
            raise DiskInClear(f"disk {spec.name!r} is not encrypted alike on both nodes")
        if key:
            there = DiskSource("", chain).apply(etree.Element("disk"))
            disk.extend(there.findall("backingStore"))


def _set_bridges(
    sources: list[etree._Element], definition: DomainDefinition, layout: DestinationLayout
) -> None:
    """A NIC that was detached and attached again comes last in a domain, so its MAC counts."""
    by_mac = {p.mac.lower(): b for p, b in zip(definition.ports, layout.bridges, strict=False)}
    for source, bridge in zip(sources, layout.bridges, strict=True):
        mac = source.find("../mac")
        source.set("bridge", by_mac.get("" if mac is None else mac.get("address", ""), bridge))


def without_nics(xml: str, macs: Collection[str]) -> str:
    root = _root(xml)
    for mac in macs:
        if (interface := interface_of(root, mac)) is not None:
            root.findall("devices")[0].remove(interface)
    return str(etree.tostring(root, encoding="unicode"))


def with_tls_policy(xml: str, path: str) -> str:
    root = _root(xml)
    add_tls_policy(root, path)
    return str(etree.tostring(root, encoding="unicode"))


def disk_targets(xml: str, spec: VmSpec, names: tuple[str, ...]) -> list[str]:
    """Return the guest's device names of the disks ``names``."""
    targets = [target for target, _ in _disks(_root(xml)) if target != SEED_TARGET]
    return [target for target, disk in zip(targets, spec.disks, strict=True) if disk.name in names]


def migration_needs(xml: str) -> MigrationNeeds:
    root = _root(xml)
    os_type, cpu = root.find("./os/type"), root.find("./cpu")
    return MigrationNeeds(
        domain_type=root.get("type", ""),
        machine="" if os_type is None else os_type.get("machine", ""),
        cpu_xml="" if cpu is None else str(etree.tostring(cpu, encoding="unicode")),
        has_node_cpu=cpu is not None and cpu.get("mode") in ("host-passthrough", "maximum"),
        host_devices=len(root.findall("./devices/hostdev")),
    )


def node_cpu_xml(capabilities_xml: str) -> str:
    """Return the CPU of a guest that has all features of its node's CPU; empty if unknown.

    ``capabilities_xml`` is libvirt's domain capabilities document.
    """
    host_model = _root(capabilities_xml).find("./cpu/mode[@name='host-model']/model/..")
    if host_model is None:
        return ""
    cpu = etree.Element("cpu", mode="custom", match="exact")
    cpu.extend(list(host_model))
    return str(etree.tostring(cpu, encoding="unicode"))


def _disks(root: etree._Element) -> list[tuple[str, etree._Element]]:
    """Return each disk's device name, and the source element of the file that is written to."""
    found = []
    for disk in root.findall("./devices/disk"):
        if disk.get("device") == "cdrom":
            continue
        target, source = disk.find("target"), disk.find("source")
        if target is not None and source is not None:
            found.append((str(target.get("dev")), source))
    # libvirt groups disks by their bus. NovaCron's names are in the order of the spec.
    is_named_here = all(target.startswith("vd") for target, _ in found)
    return sorted(found, key=lambda each: each[0]) if is_named_here else found


def _set_path(source: etree._Element, path: str, domain: str) -> None:
    volume = ceph_volume(source)
    present = str(source.get("file")) if volume is None else volume.name
    if Path(present).name != Path(path).name:
        raise HypervisorError(f"domain {domain!r} has {present!r} where {path!r} is expected")
    if volume is None:
        source.set("file", path)


def _root(xml: str) -> etree._Element:
    root = parse_xml(xml)
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    return root


def _set_text(root: etree._Element, path: str, text: str) -> None:
    element = root.find(path)
    if element is None:
        raise HypervisorError(f"the domain's XML has no {path}")
    element.text = text
