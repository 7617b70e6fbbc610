"""Reads the backing files of all volumes from libvirt's storage pools; blocks, in the driver's
threads.

libvirtd reads the header of each file when it refreshes a pool, also where the agent may not.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path

import libvirt
from lxml import etree
from msgspec import Struct

from agent.libvirt.connection import UNREADABLE
from agent.libvirt.removed import POOL, unless_removed
from agent.libvirt.storage import volumes
from agent.libvirt.storage.temporary_pools import is_temporary
from agent.libvirt.xml.domain import parse_xml

# The volumes of all other types are block devices, or on other machines.
_KINDS_OF_FILES = frozenset({"dir", "fs", "netfs", "vstorage"})


class PoolPlace(Struct, frozen=True, kw_only=True):
    """The location of a pool. ``directory`` is empty if its volumes are not files."""

    name: str
    directory: str
    is_active: bool

    def path(self, volume: str) -> str:
        return f"{self.directory}/{volume}"


class Layer(Struct, frozen=True, kw_only=True):
    """A volume with its backing file ``below``; that is empty for none."""

    name: str
    pool: str
    below: str = ""
    below_is_raw: bool = False
    is_readable: bool = True


def list_pools(connection: libvirt.virConnect) -> dict[str, PoolPlace]:
    """Return libvirt's pools by name, without the agent's temporary ones."""
    found = {}
    for pool in connection.listAllStoragePools(0):
        with unless_removed(POOL):
            if not is_temporary(pool.name()):
                found[pool.name()] = _place_of(pool)
    return found


def read_layers(connection: libvirt.virConnect, pool: str, *, refresh: bool) -> dict[str, Layer]:
    """Return a pool's volumes by path. Raises HypervisorError, PoolAtWork.

    libvirt stops a pool whose refresh fails, and unmounts it: only NovaCron's own pools are
    refreshed.
    """
    found = volumes.find_pool(connection, pool)
    if refresh:
        volumes.refresh(found)
    return dict(_layers(found))


def layer_of(layers: Mapping[str, Layer], path: str, real_path: str) -> Layer | None:
    """Return the volume that a path leads to."""
    return layers.get(os.path.normpath(path)) or layers.get(real_path)


def _place_of(pool: libvirt.virStoragePool) -> PoolPlace:
    root = parse_xml(pool.XMLDesc(0))
    kind = "" if root is None else root.get("type", "")
    directory = "" if root is None else root.findtext("./target/path") or ""
    return PoolPlace(
        name=pool.name(),
        directory=directory if kind in _KINDS_OF_FILES else "",
        is_active=bool(pool.isActive()),
    )


def _layers(pool: libvirt.virStoragePool) -> Iterator[tuple[str, Layer]]:
    name = pool.name()
    directory = Path(volumes.target_of(pool))
    # A pool's directory may itself be a link, and domains may use either path.
    directories = {str(directory), os.path.realpath(directory)}
    for number, volume in enumerate(pool.listAllVolumes()):
        try:
            if (root := volumes.described(volume)) is None:
                continue
            layer = _layer(name, volume.name(), root)
        except UNREADABLE:
            # Its name, or that of its backing file, is not UTF-8.
            layer = Layer(name=f"?{number}", pool=name, is_readable=False)
        yield from ((f"{each}/{layer.name}", layer) for each in directories)


def _layer(pool: str, name: str, root: etree._Element) -> Layer:
    return Layer(
        name=name,
        pool=pool,
        below=root.findtext("./backingStore/path") or "",
        below_is_raw=root.find("./backingStore/format[@type='raw']") is not None,
    )
