"""Describes where QEMU finds a volume: in a file, or in RBD images. Pure.

libvirt reads a file's backing chain from its header. It cannot read RBD images, so their XML names
the whole chain, each image with monitors and credentials.
"""

from __future__ import annotations

from lxml import etree
from msgspec import Struct

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.disk_names import CEPH_SECRET_PREFIX
from agent.hypervisor.restores import Export
from shared.errors import HypervisorError
from shared.parts.pools import CephSource


class RbdImage(Struct, frozen=True):
    """``pool`` is NovaCron's name for ``ceph``."""

    pool: str
    ceph: CephSource
    name: str
    format: str = "qcow2"


class DiskSource(Struct, frozen=True):
    """``chain`` is empty for a file. Otherwise it begins with the volume itself."""

    path: str
    chain: tuple[RbdImage | Export, ...] = ()

    def apply(self, disk: etree._Element, *, with_backing: bool = True) -> etree._Element:
        """Make this the source of a ``<disk>``, in place of any other; return the element."""
        for old in (*disk.findall("source"), *disk.findall("backingStore")):
            disk.remove(old)
        if not self.chain:
            disk.set("type", "file")
            etree.SubElement(disk, "source", file=self.path)
            return disk
        element = disk
        for layer in self.chain:
            if element is not disk:
                kind = "raw" if isinstance(layer, Export) else layer.format
                etree.SubElement(element, "format", type=kind)
            element.set("type", "network")
            element.append(_network_source(layer))
            if not with_backing:
                break
            element = etree.SubElement(element, "backingStore")  # an empty one ends the chain
        return disk


def _network_source(layer: RbdImage | Export) -> etree._Element:
    if isinstance(layer, Export):
        source = etree.Element("source", protocol="nbd", name=layer.name)
        etree.SubElement(source, "host", transport="unix", socket=layer.socket)
        return source
    source = etree.Element("source", protocol="rbd", name=f"{layer.ceph.pool}/{layer.name}")
    set_access(source, layer.pool, layer.ceph)
    return source


def set_access(source: etree._Element, pool: str, ceph: CephSource) -> None:
    """Give an RBD source the monitors and credentials of its pool."""
    del source[:]
    for monitor in ceph.monitors:
        host, colon, port = monitor.rpartition(":")
        if not colon or monitor.endswith("]"):
            host, port = monitor, ""
        etree.SubElement(source, "host", {"port": port} if port else {}, name=host.strip("[]"))
    auth = etree.SubElement(source, "auth", username=ceph.user)
    etree.SubElement(auth, "secret", type="ceph", usage=CEPH_SECRET_PREFIX + pool)


def block_job_name(disk: etree._Element, volume: str) -> str:
    """Return how a block job refers to a backing volume of a live disk: by its path, or for an RBD
    image by its index, as in ``vda[2]``. Raises HypervisorError.
    """
    for layer in disk.iterfind(".//backingStore[source]"):
        if (path := layers_of(layer)[-1].path).endswith(f"/{volume}"):
            by_index = f"{disk.findall('target')[0].get('dev')}[{layer.get('index')}]"
            return by_index if layer.get("type") == "network" else path
    raise HypervisorError(f"the disk has no backing volume {volume!r}")
