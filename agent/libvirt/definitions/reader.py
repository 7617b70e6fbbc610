"""Reads a domain's live and persistent definition, and matches its files to storage pools.

Blocks; runs in the driver's threads.
"""

from __future__ import annotations

import errno
import hashlib
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import libvirt
from msgspec.structs import replace

from agent.drift.comparison import is_file, is_of
from agent.hypervisor.definitions import (
    DefinedDisk,
    Definition,
    Definitions,
    DiskLayer,
    read_definition,
)
from agent.hypervisor.disk_names import SEED_TARGET
from agent.hypervisor.disk_plan import WantedDisk
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.domains.lifecycle import find_domain
from agent.libvirt.storage.temporary_pools import HEADER_POOL
from agent.libvirt.storage.volumes import find_pool, find_volume, pool_xml
from agent.libvirt.xml.domain import given_size, parse_xml
from shared.errors import HypervisorError
from shared.parts.attachments import PoolFile

Directories = Mapping[str, Path]

# More than QEMU opens; this also ends a chain that contains a loop.
_LAYERS_MAX = 256
_DEVICES = "/dev/"
# Two for each domain, of more domains than a node has.
_KNOWN_MAX = 2_048


class DefinitionReader:
    """Reads the definitions of domains; parses each only when libvirt's XML of it has changed."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, bool], tuple[bytes, Definition]] = {}

    def read(self, connection: libvirt.virConnect, name: str) -> Definitions:
        """Return the live and the persistent definition of a domain, as far as they exist."""
        domain = find_domain(connection, name)
        if domain is None:
            return Definitions()
        live = persistent = None
        try:
            # The lookup has returned the id, so this needs no call to libvirtd.
            if domain.ID() >= 0:
                live = self._parsed(name, xml_of(domain), live=True)
            if domain.isPersistent():
                xml = xml_of(domain, libvirt.VIR_DOMAIN_XML_INACTIVE)
                persistent = self._parsed(name, xml, live=False)
        except libvirt.libvirtError as error:
            if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
                raise
            return Definitions()
        return Definitions(live=live, persistent=persistent)

    def _parsed(self, name: str, xml: str, *, live: bool) -> Definition:
        source = hashlib.sha256(xml.encode(errors="surrogatepass")).digest()
        known = self._known.get((name, live))
        if known is not None and known[0] == source:
            return known[1]
        root = parse_xml(xml)
        if root is None:
            raise HypervisorError("libvirt's domain XML cannot be parsed")
        definition = replace(read_definition(root), given=given_size(root))
        self._known[name, live] = source, definition
        while len(self._known) > _KNOWN_MAX:
            self._known.pop(next(iter(self._known)), None)
        return definition


def with_pool_files(seen: Definitions, directories: Directories) -> Definitions:
    """Return the definitions with files matched to pools, by their literal paths."""
    by_directory = {directory: pool for pool, directory in directories.items()}
    return _changed(seen, lambda disk: _in_pools(disk, by_directory, str))


def has_foreign_files(seen: Definitions, wanted: tuple[WantedDisk, ...]) -> bool:
    """Return whether a disk seems to be in a file that is not in the record, judging by its
    path.
    """
    return any(
        _is_foreign(disk, wanted)
        for definition in (seen.live, seen.persistent)
        if definition is not None
        for disk in definition.disks
    )


def resolved(
    connection: libvirt.virConnect,
    seen: Definitions,
    wanted: tuple[WantedDisk, ...],
    directories: Directories,
) -> Definitions:
    """Return the definitions with files matched to pools, following symbolic links.

    For a stopped domain, also reads the backing chains of foreign files through libvirt. Blocks
    while the storage behind a path does not answer.
    """
    by_directory = {Path(os.path.realpath(each)): pool for pool, each in directories.items()}

    def resolve(disk: DefinedDisk) -> DefinedDisk:
        found = _in_pools(disk, by_directory, os.path.realpath)
        if seen.live is not None or not _is_foreign(found, wanted):
            return found
        moved = _moved(connection, found.layers[-1], wanted, directories)
        if moved is not None:
            return replace(found, layers=(*found.layers[:-1], moved))
        if found.format == "raw":
            return found
        whole = replace(disk, layers=_full_chain(connection, disk.layers))
        return _in_pools(whole, by_directory, os.path.realpath)

    return _changed(seen, resolve)


def may_exist(connection: libvirt.virConnect, path: str) -> bool:
    """Return whether a file exists; True as well if its directory cannot be read."""
    try:
        with _volume_at(connection, path) as volume:
            return volume is not None
    except libvirt.libvirtError as error:
        return bool(error.get_error_code() != libvirt.VIR_ERR_NO_STORAGE_VOL)


def file_name(path: str, directories: Directories) -> str:
    """Return the name of a file in a pool, or the path of any other file."""
    return Path(path).name if Path(path).parent in directories.values() else path


def _is_foreign(disk: DefinedDisk, wanted: tuple[WantedDisk, ...]) -> bool:
    if not disk.layers or disk.target == SEED_TARGET or disk.device == "cdrom":
        return False
    return not any(is_of(disk.layers[-1], each) for each in wanted)


def _in_pools(
    disk: DefinedDisk, by_directory: Mapping[Path, str], real: Callable[[str], str]
) -> DefinedDisk:
    def locate(layer: DiskLayer) -> DiskLayer:
        path = Path(real(layer.path)) if layer.path.startswith("/") else Path(layer.path)
        pool = by_directory.get(path.parent)
        if layer.file is not None or pool is None:
            return layer
        return replace(layer, file=PoolFile(pool=pool, name=path.name))

    return replace(disk, layers=tuple(map(locate, disk.layers)))


def _changed(seen: Definitions, change: Callable[[DefinedDisk], DefinedDisk]) -> Definitions:
    def each(definition: Definition | None) -> Definition | None:
        if definition is None:
            return None
        return replace(definition, disks=tuple(map(change, definition.disks)))

    return replace(seen, live=each(seen.live), persistent=each(seen.persistent))


def _moved(
    connection: libvirt.virConnect,
    layer: DiskLayer,
    wanted: tuple[WantedDisk, ...],
    directories: Directories,
) -> DiskLayer | None:
    """Return a recorded file as a volume at its new path, after its pool's directory moved.

    None while another file is at the old path: that one may be newer.
    """
    if not is_file(layer.path):
        return None
    name = Path(layer.path).name
    for disk in wanted:
        found = replace(layer, file=PoolFile(pool=disk.pool, name=name))
        if not is_of(found, disk):
            continue
        if not _is_same(layer.path, directories[disk.pool] / name) and not _is_gone(
            connection, layer.path
        ):
            continue
        if find_volume(find_pool(connection, disk.pool), name) is not None:
            return found
    return None


def _is_same(path: str, other: Path) -> bool:
    """Return whether two paths are known to lead to one file, for example through a bind mount."""
    try:
        return Path(path).samefile(other)
    except OSError:
        return False


def _is_gone(connection: libvirt.virConnect, path: str) -> bool:
    """Return whether libvirt finds no file, or no directory, at a path."""
    try:
        with _volume_at(connection, path) as volume:
            return volume is None
    except libvirt.libvirtError as error:
        if error.get_error_code() == libvirt.VIR_ERR_SYSTEM_ERROR:
            return bool(error.get_int1() == errno.ENOENT)
        return bool(error.get_error_code() == libvirt.VIR_ERR_NO_STORAGE_VOL)


def _full_chain(
    connection: libvirt.virConnect, layers: tuple[DiskLayer, ...]
) -> tuple[DiskLayer, ...]:
    """Return a disk's backing chain as far as libvirt can read it."""
    while len(layers) < _LAYERS_MAX:
        below = _backing_file(connection, layers[0].path)
        if not below:
            break
        layers = (DiskLayer(below), *layers)
    return layers


def _backing_file(connection: libvirt.virConnect, path: str) -> str:
    """Return the backing file of a file; empty if it has none, or libvirt cannot tell."""
    if not path.startswith("/"):
        return ""
    try:
        with _volume_at(connection, path) as volume:
            xml = "" if volume is None else volume.XMLDesc(0)
    except libvirt.libvirtError:
        return ""
    root = parse_xml(xml) if xml else None
    return "" if root is None else root.findtext("./backingStore/path") or ""


@contextmanager
def _volume_at(connection: libvirt.virConnect, path: str) -> Iterator[libvirt.virStorageVol | None]:
    """Make libvirt treat a file as a volume for the length of the block."""
    known = _known_volume(connection, path)
    if known is not None or path.startswith(_DEVICES):
        yield known
        return
    directory, _, name = path.rpartition("/")
    _remove_temporary_pool(connection)  # left by an agent that died
    pool = connection.storagePoolCreateXML(pool_xml(HEADER_POOL, Path(directory or "/")), 0)
    try:
        yield pool.storageVolLookupByName(name)
    finally:
        pool.destroy()


def _remove_temporary_pool(connection: libvirt.virConnect) -> None:
    for pool in connection.listAllStoragePools(libvirt.VIR_CONNECT_LIST_STORAGE_POOLS_TRANSIENT):
        if pool.name() == HEADER_POOL:
            pool.destroy()


def _known_volume(connection: libvirt.virConnect, path: str) -> libvirt.virStorageVol | None:
    try:
        return connection.storageVolLookupByPath(path)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_STORAGE_VOL:
            raise
        return None
