"""Describes a domain as libvirt has it: the disks and NICs it runs with and starts with.

A running domain has two definitions: the live one, and the persistent one for its next start.
Anyone with access to libvirt may change either at any time.
"""

from __future__ import annotations

from collections.abc import Mapping

from lxml import etree
from msgspec import Struct

from agent.hypervisor.disk_names import CEPH_SECRET_PREFIX, ceph_directory
from shared.parts.attachments import PoolFile
from shared.parts.live.changes import Link
from shared.text.trunks import trunk_of

# libvirt shows the requested feature, the firmware that it has chosen for it, or both.
_SECURE_BOOT = (
    "./os/firmware/feature[@name='secure-boot'][@enabled='yes']",
    "./os/loader[@secure='yes']",
)


class DiskLayer(Struct, frozen=True):
    """One file or device in a disk's backing chain; ``file`` is set if it is a volume of the node's
    pools.
    """

    path: str
    file: PoolFile | None = None


class DefinedDisk(Struct, frozen=True, kw_only=True):
    """``layers`` is the backing chain, lowest first; the guest writes to the last.

    For a stopped domain, libvirt may know only the last. A drive may be empty.
    """

    target: str
    device: str = "disk"
    serial: str = ""
    format: str = ""
    layers: tuple[DiskLayer, ...] = ()


class DefinedNic(Struct, frozen=True, kw_only=True):
    """``source`` is the bridge or network that the NIC is connected to, ``vlan`` its VLAN there.

    ``ovn_port`` is the id that Open vSwitch is given for it. With a ``trunk`` of tags, ``vlan`` is
    the native one.
    """

    mac: str
    source: str = ""
    vlan: int | None = None
    trunk: str | None = None
    ovn_port: str = ""
    link: Link = "up"


class Definition(Struct, frozen=True, kw_only=True):
    """``given`` are the vCPUs and MiB of memory that NovaCron has defined the domain with; None if
    unknown. The VM's record may have others since, for its next start. ``tpm`` and ``secure_boot``
    are None if the driver does not tell.
    """

    disks: tuple[DefinedDisk, ...] = ()
    nics: tuple[DefinedNic, ...] = ()
    vcpus: int = 0
    memory_mib: int = 0
    given: tuple[int, int] | None = None
    tpm: bool | None = None
    secure_boot: bool | None = None


class Definitions(Struct, frozen=True, kw_only=True):
    """``live`` is None while the domain does not run, ``persistent`` for a transient domain.

    ``directories`` are the directories of the node's pools, by pool name.
    """

    live: Definition | None = None
    persistent: Definition | None = None
    directories: Mapping[str, str] = {}


def read_definition(root: etree._Element) -> Definition:
    """Parse libvirt's domain XML; no layer is matched to a pool yet."""
    return Definition(
        disks=tuple(_disk(disk) for disk in root.iterfind("./devices/disk")),
        nics=tuple(_nic(nic) for nic in root.iterfind("./devices/interface")),
        vcpus=present_vcpus(root),
        memory_mib=int(root.findtext("./memory") or 0) // 1024,
        tpm=root.find("./devices/tpm") is not None,
        secure_boot=any(root.find(path) is not None for path in _SECURE_BOOT),
    )


def present_vcpus(root: etree._Element) -> int:
    return int(_attribute(root, "vcpu", "current") or root.findtext("./vcpu") or 0)


def link_of(nic: etree._Element) -> Link:
    return "down" if _attribute(nic, "link", "state") == "down" else "up"


def layers_of(disk: etree._Element) -> tuple[DiskLayer, ...]:
    """Return a disk's backing chain, lowest first; the guest writes to the last."""
    found: list[DiskLayer] = []
    layer: etree._Element | None = disk
    while layer is not None:
        source = layer.find("source")
        # The live XML of an empty drive has a source element without a file.
        if source is not None and (made_of := _layer(source)).path:
            found.insert(0, made_of)
        layer = layer.find("backingStore")
    return tuple(found)


def ceph_chains(root: etree._Element) -> list[list[PoolFile]]:
    """Return the volumes of each disk and block copy that is in a Ceph pool, lowest first."""
    disks = (*root.iterfind("./devices/disk"), *root.iterfind("./devices/disk/mirror"))
    return [
        [layer.file for layer in layers_of(disk) if layer.file is not None]
        for disk in disks
        if ceph_volume(disk.find("source"))
    ]


def ceph_volume(source: etree._Element | None) -> PoolFile | None:
    """Return the volume of an RBD source. Its secret tells the pool: two Ceph clusters may have
    pools of one name, and their monitors change.
    """
    usage = "" if source is None else _attribute(source, "auth/secret", "usage")
    if source is None or not usage.startswith(CEPH_SECRET_PREFIX):
        return None
    name = source.get("name", "").rpartition("/")[2]
    return PoolFile(pool=usage.removeprefix(CEPH_SECRET_PREFIX), name=name)


def _layer(source: etree._Element) -> DiskLayer:
    if (file := ceph_volume(source)) is not None:
        return DiskLayer(f"{ceph_directory(file.pool)}/{file.name}", file)
    if source.get("volume") is not None:
        pool, name = str(source.get("pool")), str(source.get("volume"))
        return DiskLayer(f"{pool}/{name}", PoolFile(pool=pool, name=name))
    # Protocol and name are enough to tell a network disk from a file. NVMe and vhost-user disks
    # have a type, and the latter the path of its socket.
    parts = (source.get(key) for key in ("file", "dev", "dir", "protocol", "name", "type", "path"))
    return DiskLayer(":".join(part for part in parts if part))


def _disk(disk: etree._Element) -> DefinedDisk:
    return DefinedDisk(
        target=_attribute(disk, "target", "dev"),
        device=disk.get("device", "disk"),
        serial=disk.findtext("./serial") or "",
        format=_attribute(disk, "driver", "type"),
        layers=layers_of(disk),
    )


def _nic(nic: etree._Element) -> DefinedNic:
    source = nic.find("source")
    names = () if source is None else (source.get(key) for key in ("bridge", "network", "dev"))
    # libvirt writes the attribute for every trunk.
    tags = [int(tag.get("id", "0")) for tag in nic.iterfind("vlan[@trunk='yes']/tag")]
    untagged = _attribute(nic, "vlan/tag[@nativeMode]" if tags else "vlan/tag", "id")
    return DefinedNic(
        mac=_attribute(nic, "mac", "address").lower(),
        source=next((name for name in names if name), ""),
        vlan=int(untagged) if untagged else None,
        trunk=trunk_of(tags) or None,
        ovn_port=_attribute(nic, "virtualport[@type='openvswitch']/parameters", "interfaceid"),
        link=link_of(nic),
    )


def _attribute(element: etree._Element, child: str, name: str) -> str:
    found = element.find(child)
    return "" if found is None else str(found.get(name, ""))


class ForeignFile(Struct, frozen=True, kw_only=True):
    """A VM's disk that the domain has in a file of another tool, which holds the latest data.

    ``last`` is that file, ``ours`` the path of the NovaCron file that it replaced, empty if
    unknown. ``over``: ``last`` is an overlay of ``ours``; otherwise it may be a copy. ``file`` is
    ``last`` if the VM can start with it: every file over the recorded one is a volume of the node's
    pools.
    """

    disk: str
    target: str
    last: str
    ours: str
    over: bool
    file: PoolFile | None = None
