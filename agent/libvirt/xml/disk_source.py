"""Describes where QEMU finds a volume: in a file, or in RBD images. Pure.

libvirt reads a file's backing chain from its header. It cannot read RBD images, so their XML names
the whole chain, each image with monitors and credentials. Nor does it find the key of an encrypted
backing file, so the XML of an encrypted disk names the whole chain too, each file with its secret.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable

from lxml import etree
from msgspec import Struct

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.disk_names import CEPH_SECRET_PREFIX, KEY_SECRET_PREFIX
from agent.hypervisor.image_pool import COPY_SUFFIX
from agent.hypervisor.restores import Export
from shared.errors import HypervisorError
from shared.parts.encryption.disk_keys import ChainFile, DiskInClear
from shared.parts.pools import CephSource

# libvirt opens no longer chain; this also ends one that has a loop.
CHAIN_MAX = 200


class RbdImage(Struct, frozen=True):
    """``pool`` is NovaCron's name for ``ceph``."""

    pool: str
    ceph: CephSource
    name: str
    format: str = "qcow2"
    key: str = ""


Layer = ChainFile | RbdImage | Export


class DiskSource(Struct, frozen=True):
    """``chain`` is empty for a file in clear. Otherwise it begins with the volume itself."""

    path: str
    chain: tuple[Layer, ...] = ()

    @property
    def key(self) -> str:
        """The id of the volume's key; empty if it is not encrypted."""
        return "" if not self.chain or isinstance(self.chain[0], Export) else self.chain[0].key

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
            if isinstance(layer, ChainFile):
                element.set("type", "file")
                source = etree.Element("source", file=layer.path)
            else:
                element.set("type", "network")
                source = _network_source(layer)
            element.append(with_key(source, "" if isinstance(layer, Export) else layer.key))
            if not with_backing:
                break
            element = etree.SubElement(element, "backingStore")  # an empty one ends the chain
        return disk


def with_key(source: etree._Element, key: str) -> etree._Element:
    """Name a file's key, if it has one; without it, libvirt writes to a new file in clear."""
    if key:
        encryption = etree.SubElement(source, "encryption", format="luks")
        etree.SubElement(encryption, "secret", type="passphrase", usage=KEY_SECRET_PREFIX + key)
    return source


def key_of_disk(disk: etree._Element) -> str:
    """Return the key of a ``<disk>``, also below another tool's overlay; empty if it has none."""
    paths = ("source/encryption/secret", "encryption/secret", "backingStore//encryption/secret")
    usages = (secret.get("usage", "") for path in paths for secret in disk.iterfind(path))
    ours = (usage for usage in usages if usage.startswith(KEY_SECRET_PREFIX))
    return next(ours, "").removeprefix(KEY_SECRET_PREFIX)


def common_key(chain: Iterable[Layer]) -> str:
    """Return the key of a backing chain's volumes. Raises DiskInClear if they differ in it.

    A merge would otherwise write what was encrypted into a file in clear.
    """
    keys: dict[str, str] = {}
    for layer in chain:
        if not isinstance(layer, Export):
            name = layer.name if isinstance(layer, RbdImage) else layer.path.rpartition("/")[2]
            keys |= {} if name.endswith(COPY_SUFFIX) else {layer.key: name}
    if len(keys) > 1:
        raise DiskInClear(
            f"volume {keys[min(keys)]!r} is not encrypted like the other files of its disk: see "
            "docs/encryption.md#a-file-is-in-clear"
        )
    return next(iter(keys), "")


def export_in(backing: str) -> Export | None:
    """Return the export of a vault that a header names, while a guest runs from its backup."""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        options = json.loads(backing.removeprefix("json:"))["file"]
        return Export(options["server"]["path"], options["export"])
    return None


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
    source[:] = source.findall("encryption")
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
