"""Manages storage pools, volumes and console logs, only through libvirt's storage API.

Every function blocks and runs in a thread of the driver; each takes an open connection. The agent
never opens a VM's file: data is transferred through a libvirt stream. Callers make one call on a
pool at a time, since libvirt refuses to refresh a pool in which it creates a volume. Only while an
image is copied into a pool, which takes long, do other calls meet this refusal, and raise
PoolAtWork.
"""

from __future__ import annotations

import contextlib
import errno
import logging
from collections.abc import Collection, Iterator
from pathlib import Path

import libvirt
from lxml import etree
from msgspec import Struct

from agent.libvirt.removed import VOLUME, is_file_error, unless_removed
from agent.libvirt.storage.streams import download, upload
from agent.libvirt.storage.thin_volumes import real_space
from agent.libvirt.storage.unlink import is_unlink_denied, unlink_as_root
from shared.derived.disk_merges import possible_tops
from shared.derived.vm_properties import files_of_disk, written_files
from shared.errors import DiskMissing, FieldError, HypervisorError, PoolAtWork
from shared.messages.queries import DestinationQuestion
from shared.parts.attachments import PoolFile
from shared.parts.inventory import PoolFacts
from shared.runtime.physical_disks import disks_of
from shared.text.units import GIB, KIB

CONSOLE_LOG_SUFFIX = ".log"
SEED_SUFFIX = ".seed.iso"

# libvirt returns the second code for a file that it did not know of.
_THERE_ALREADY = (libvirt.VIR_ERR_STORAGE_VOL_EXIST, libvirt.VIR_ERR_OPERATION_INVALID)

# Where the header of a qcow2 file has the size of the disk, and in how many bytes.
_SIZE_AT = 24
_SIZE_BYTES = 8

_log = logging.getLogger("agent.libvirt.storage")


class Backing(Struct, frozen=True):
    """The backing file of a volume."""

    path: str
    format: str


def ensure_pool(connection: libvirt.virConnect, name: str, target: Path, uuid: str = "") -> None:
    """Create a pool if it does not exist, and start it."""
    try:
        pool = connection.storagePoolLookupByName(name)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_STORAGE_POOL:
            raise
        pool = connection.storagePoolDefineXML(pool_xml(name, target, uuid), 0)
        try:
            pool.build(0)
        except libvirt.libvirtError:
            pool.undefine()  # so that the next attempt creates the directory again
            raise
    _start(pool)


def read_pool(connection: libvirt.virConnect, name: str, *, shared: bool) -> PoolFacts | None:
    """Return the facts of a pool; None when libvirt does not know it."""
    try:
        pool = connection.storagePoolLookupByName(name)
        state, capacity, available = _measure(pool)
        disks = _disks_below(pool)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_STORAGE_POOL:
            raise
        return None
    # A stopped pool reports outdated values, and takes no new volumes.
    free_gib = available / GIB if state == libvirt.VIR_STORAGE_POOL_RUNNING else 0.0
    return PoolFacts(
        name=name, capacity_gib=capacity / GIB, free_gib=free_gib, shared=shared, disks=disks
    )


def filesystem_of(directory: Path) -> str:
    """Return the device number of a directory; empty if the agent cannot reach it."""
    try:
        return str(directory.stat().st_dev)
    except OSError:
        return ""


def _measure(pool: libvirt.virStoragePool) -> tuple[int, int, int]:
    """Return a pool's state, size and free bytes.

    libvirt's figures date from its last refresh, which opens every volume. So that is only for a
    directory that the agent cannot reach.
    """
    if pool.isActive():
        with contextlib.suppress(OSError, HypervisorError):
            return libvirt.VIR_STORAGE_POOL_RUNNING, *real_space(target_of(pool))
        with contextlib.suppress(HypervisorError, libvirt.libvirtError):
            refresh(pool)
    state, capacity, _, available = pool.info()
    return state, capacity, available


def _disks_below(pool: libvirt.virStoragePool) -> tuple[str, ...] | None:
    try:
        return disks_of(target_of(pool))
    except HypervisorError:
        return None


def pool_target(connection: libvirt.virConnect, name: str) -> Path:
    """Return the directory that holds a pool's volumes."""
    return target_of(find_pool(connection, name))


def target_of(pool: libvirt.virStoragePool) -> Path:
    path = etree.fromstring(pool.XMLDesc(0)).findtext("./target/path")
    if not path:
        raise HypervisorError(f"pool {pool.name()!r} has no directory")
    return Path(path)


def ensure_volume(
    connection: libvirt.virConnect, pool: str, volume: str, size_gib: int, *, make: bool
) -> None:
    found, xml = find_pool(connection, pool), volume_xml(volume, size_gib)
    existing = known_volume(found, volume)
    if existing is None and make and create(found, xml):
        return
    existing = existing or find_volume(found, volume)
    if existing is None and not make:
        raise DiskMissing(f"pool {pool!r} has no volume {volume!r} here")
    if existing is None:
        found.createXML(xml, 0)  # libvirt still listed a volume that another node had deleted
        return
    capacity_bytes = existing.info()[1]
    # A disk that a guest has used may have been enlarged without a record of it.
    if capacity_bytes < size_gib * GIB or (make and capacity_bytes != size_gib * GIB):
        raise HypervisorError(
            f"volume {volume!r} in pool {pool!r} has {capacity_bytes / GIB:g} GiB, not {size_gib}"
        )


def delete_volume(connection: libvirt.virConnect, pool: str, volume: str) -> None:
    found = find_pool(connection, pool)
    existing = find_volume(found, volume)
    if existing is not None:
        delete(found, existing)


def delete_volumes(connection: libvirt.virConnect, pool: str, names: Collection[str]) -> None:
    """Delete several volumes, as far as they exist; reads the pool's files once."""
    found = find_pool(connection, pool)
    refresh(found)
    for name in names:
        existing = known_volume(found, name)
        if existing is not None:
            delete(found, existing)


def free_bytes(connection: libvirt.virConnect, pool: str) -> int:
    """Return the free space of a pool; reads its files."""
    found = find_pool(connection, pool)
    refresh(found)
    return _measure(found)[2]


def stamp(connection: libvirt.virConnect, file: PoolFile) -> str:
    """Return when a file was last written to, and its length. Raises DiskMissing."""
    volume = find_volume(find_pool(connection, file.pool), file.name)
    if volume is None:
        raise DiskMissing(f"pool {file.pool!r} has no volume {file.name!r} here")
    root = etree.fromstring(volume.XMLDesc(0))
    return f"{root.findtext('./target/timestamps/mtime')} {root.findtext('./physical')}"


def create(pool: libvirt.virStoragePool, xml: str) -> bool:
    """Create a volume; returns False if one of that name exists, as far as libvirt knows.

    Never overwrites a file. It does not read the pool's files first, so it also works while libvirt
    is working in the pool.
    """
    try:
        pool.createXML(xml, 0)
    except libvirt.libvirtError as error:
        if error.get_error_code() not in _THERE_ALREADY or not pool.isActive():
            raise
        return False
    return True


def create_disk(
    connection: libvirt.virConnect,
    pool: str,
    name: str,
    size_bytes: int,
    over: Backing | None = None,
) -> None:
    """Create an empty qcow2 volume that is exactly as large as a disk. Raises an error if it
    exists.

    Disks that other tools have made may end within a KiB, to which libvirt rounds sizes up. QEMU
    neither copies nor backs up a disk into one of another size.
    """
    volume = find_pool(connection, pool).createXML(sized_volume_xml(name, size_bytes, over), 0)
    if size_bytes % KIB:
        upload(connection, volume, _SIZE_AT, [size_bytes.to_bytes(_SIZE_BYTES, "big")])


def delete(pool: libvirt.virStoragePool, volume: libvirt.virStorageVol) -> None:
    """Delete a volume. Raises PoolAtWork while libvirt is still creating it."""
    try:
        volume.delete(0)
    except libvirt.libvirtError as error:
        if is_unlink_denied(error):
            unlink_as_root(pool.connect(), volume.path())
            volume.delete(0)  # libvirt forgets a volume whose file is gone
            return
        if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID or not pool.isActive():
            raise
        raise PoolAtWork(f"pool {pool.name()!r}: {error}") from error


def list_volumes(connection: libvirt.virConnect, pool: str) -> tuple[str, ...]:
    found = find_pool(connection, pool)
    refresh(found)
    return tuple(sorted(name for name, _ in volumes_of(found)))


def volumes_of(pool: libvirt.virStoragePool) -> Iterator[tuple[str, libvirt.virStorageVol]]:
    """Yield a pool's volumes with their names, except foreign ones whose names are not UTF-8."""
    for volume in pool.listAllVolumes():
        try:
            name = volume.name()
        except UnicodeDecodeError:
            continue
        yield name, volume


def described(volume: libvirt.virStorageVol) -> etree._Element | None:
    """Return the XML of a listed volume; None if it has been deleted since."""
    with unless_removed(VOLUME):
        try:
            return etree.fromstring(volume.XMLDesc(0))
        except libvirt.libvirtError as error:
            if not _is_stale(error):
                raise
            return etree.fromstring(volume.XMLDesc(0))
    return None


def delete_console_log(connection: libvirt.virConnect, pool: str, domain_name: str) -> None:
    """Delete a domain's console log, with the older parts that virtlogd has rotated."""
    found, log = find_pool(connection, pool), console_log_name(domain_name)
    refresh(found)
    for name, volume in list(volumes_of(found)):
        if name == log or name.startswith(f"{log}."):
            delete(found, volume)


def check_arrival(
    connection: libvirt.virConnect, pool: str, question: DestinationQuestion
) -> list[FieldError]:
    """Return why a VM's disks in a pool prevent it from moving here: shared disks must already
    exist here, and disks to be copied must not.
    """
    try:
        found = find_pool(connection, pool)
    except HypervisorError as error:
        return [FieldError("", "missing_pool", str(error))]
    blockers = []
    written = written_files(question.vm_id, question.spec, question.disks)
    for disk, file in zip(question.spec.disks, written, strict=True):
        if disk.pool != pool:
            continue
        if disk.name not in question.copied:
            tops = possible_tops(question.disks, file.name)
            if all(find_volume(found, name) is None for name in tops):
                message = (
                    f"pool {pool!r} is configured as shared, but has no volume {file.name!r} here"
                )
                blockers.append(FieldError("", "disk_not_shared", message))
            continue
        volumes = list_volumes(connection, pool)
        here = files_of_disk(volumes, question.vm_id, disk, file.name)
        if here:
            blockers.append(
                FieldError(
                    "",
                    "volume_exists",
                    f"pool {pool!r} already has a volume {here[0]!r} here: if other nodes use the "
                    "pool too, add it to their agents' shared_pools; if not, check whether another "
                    "domain uses it, or this VM left it behind earlier",
                )
            )
    return blockers


def console_log_name(domain_name: str) -> str:
    return f"{domain_name}{CONSOLE_LOG_SUFFIX}"


def seed_name(domain_name: str) -> str:
    return f"{domain_name}{SEED_SUFFIX}"


def read_volume(connection: libvirt.virConnect, pool: str, name: str) -> bytes | None:
    """Return the content of a small file in a pool; None if there is none."""
    volume = find_volume(find_pool(connection, pool), name)
    if volume is None:
        return None
    pieces: list[bytes] = []
    download(connection, volume, 0, int(volume.info()[1]), pieces.append)
    return b"".join(pieces)


def put_volume(
    connection: libvirt.virConnect,
    pool: libvirt.virStoragePool,
    name: str,
    content: bytes,
    *,
    read_only: bool = True,
) -> None:
    """Write a small file into a pool, replacing an existing one; only QEMU may open it."""
    existing = find_volume(pool, name)
    if existing is not None:
        delete(pool, existing)
    volume = pool.createXML(file_xml(name, len(content), read_only=read_only), 0)
    upload(connection, volume, 0, [content])


def console_size(connection: libvirt.virConnect, pool: str, domain_name: str) -> int:
    """Return the size of a console log in bytes; 0 if it does not exist."""
    found = find_pool(connection, pool)
    # libvirt only updates a file's size when the pool is refreshed.
    refresh(found)
    volume = known_volume(found, console_log_name(domain_name))
    return 0 if volume is None else int(volume.info()[1])


def read_console_log(
    connection: libvirt.virConnect, pool: str, domain_name: str, offset: int, limit_bytes: int
) -> bytes:
    """Return part of a console log; empty if it does not exist."""
    found = find_pool(connection, pool)
    # libvirt only updates a file's size when the pool is refreshed.
    refresh(found)
    volume = known_volume(found, console_log_name(domain_name))
    if volume is None:
        return b""
    size_bytes = volume.info()[1]
    start = max(0, size_bytes + offset) if offset < 0 else min(offset, size_bytes)
    length = min(limit_bytes, size_bytes - start)
    pieces: list[bytes] = []
    if length > 0:
        download(connection, volume, start, length, pieces.append)
    return b"".join(pieces)


def find_pool(connection: libvirt.virConnect, name: str) -> libvirt.virStoragePool:
    """Return a started pool. Raises HypervisorError, also if its files cannot be read.

    libvirt stops a pool after a single failure to read its files, and never starts it again.
    """
    try:
        pool = connection.storagePoolLookupByName(name)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_STORAGE_POOL:
            raise
        raise HypervisorError(f"this node has no storage pool {name!r}") from error
    try:
        _start(pool)
    except libvirt.libvirtError as error:
        raise HypervisorError(f"storage pool {name!r} cannot be used: {error}") from error
    return pool


def _start(pool: libvirt.virStoragePool) -> None:
    """Start a pool unless it is running; another caller may do so at the same moment."""
    if pool.isActive():
        return
    try:
        pool.create(0)
    except libvirt.libvirtError:
        if not pool.isActive():
            raise


def find_volume(pool: libvirt.virStoragePool, name: str) -> libvirt.virStorageVol | None:
    """Return a volume that libvirt knows, or finds after a refresh of the pool."""
    known = known_volume(pool, name)
    if known is not None:
        return known
    refresh(pool)
    return known_volume(pool, name)


def refresh(pool: libvirt.virStoragePool) -> None:
    """Make libvirt read a pool's files again. Raises PoolAtWork."""
    try:
        pool.refresh(0)
    except libvirt.libvirtError as error:
        # libvirt stops a pool whose files cannot be read. Its start reads them again.
        if _is_stale(error) and not pool.isActive():
            _start(pool)
            return
        if error.get_error_code() != libvirt.VIR_ERR_INTERNAL_ERROR or not pool.isActive():
            raise
        raise PoolAtWork(str(error)) from error


def _is_stale(error: libvirt.libvirtError) -> bool:
    """NFS says this of a file that another node has just deleted, but also of a lost export."""
    return is_file_error(error, errno.ESTALE)


def known_volume(pool: libvirt.virStoragePool, name: str) -> libvirt.virStorageVol | None:
    with unless_removed(VOLUME):
        volume = pool.storageVolLookupByName(name)
        volume.info()  # Only a call that reads the file notices its deletion.
        return volume
    return None


def pool_xml(name: str, target: Path, uuid: str = "") -> str:
    root = etree.Element("pool", type="dir")
    etree.SubElement(root, "name").text = name
    if uuid:
        etree.SubElement(root, "uuid").text = uuid
    etree.SubElement(etree.SubElement(root, "target"), "path").text = str(target)
    return str(etree.tostring(root, encoding="unicode"))


def volume_xml(name: str, size_gib: int, over: Backing | None = None) -> str:
    """Return the XML of an empty qcow2 volume, or of an overlay of another file."""
    return sized_volume_xml(name, size_gib * GIB, over)


def sized_volume_xml(name: str, size_bytes: int, over: Backing | None = None) -> str:
    """Return the same for a volume that takes a disk of any size."""
    root = etree.Element("volume")
    etree.SubElement(root, "name").text = name
    etree.SubElement(root, "capacity", unit="bytes").text = str(size_bytes)
    # Thin provisioning: the file grows as the guest writes.
    etree.SubElement(root, "allocation").text = "0"
    target = etree.SubElement(root, "target")
    etree.SubElement(target, "format", type="qcow2")
    # The older format cannot store checkpoints, and an overlay in it does not free the space that a
    # guest discards.
    etree.SubElement(target, "compat").text = "1.1"
    if over is not None:
        below = etree.SubElement(root, "backingStore")
        etree.SubElement(below, "path").text = over.path
        # Explicit, since libvirt must never guess the format from an image's content.
        etree.SubElement(below, "format", type=over.format)
    return str(etree.tostring(root, encoding="unicode"))


def file_xml(name: str, size_bytes: int, *, read_only: bool = True, mode: str = "0400") -> str:
    """Return the XML of a raw volume, whose bytes libvirt stores unchanged."""
    root = etree.Element("volume")
    etree.SubElement(root, "name").text = name
    etree.SubElement(root, "capacity", unit="bytes").text = str(size_bytes)
    etree.SubElement(root, "allocation").text = "0"
    target = etree.SubElement(root, "target")
    etree.SubElement(target, "format", type="raw")
    if read_only:
        etree.SubElement(etree.SubElement(target, "permissions"), "mode").text = mode
    return str(etree.tostring(root, encoding="unicode"))
