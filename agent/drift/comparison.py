"""Compares a domain's disks in libvirt with those in the VM's record. Pure.

An operator, virt-manager or a backup tool may change a domain at any time. NovaCron must never
answer by putting an older file back: the guest would lose what it wrote since.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from agent.hypervisor.definitions import DefinedDisk, Definition, DiskLayer, ForeignFile
from agent.hypervisor.disk_names import SEED_TARGET, SERIAL_LENGTH_MAX, disk_target
from agent.hypervisor.disk_plan import AttachedDisk, PoolVolumes, WantedDisk
from shared.derived.vm_properties import disk_of_file, names_volume
from shared.parts.attachments import PoolFile

# Devices that a guest writes to; a CD or a floppy never replaces a disk of the record.
ADOPT_AGAIN = "release the VM and adopt it again to update its record"
_WRITTEN_DEVICES = frozenset({"disk", "lun"})


def foreign_files(
    wanted: tuple[WantedDisk, ...],
    definition: Definition,
    directories: Mapping[str, str],
    *,
    runs: bool,
    settled: bool,
) -> tuple[ForeignFile, ...]:
    """Return the VM's disks that the domain has in files of other tools.

    ``settled``: the disks are as recorded; otherwise a change of them is still in progress.
    """
    disks = [
        disk
        for disk in definition.disks
        if disk.device in _WRITTEN_DEVICES and disk.layers and disk.target != SEED_TARGET
    ]
    others = [disk for disk in disks if not _is_recorded(disk.layers[-1], wanted)]
    found = []
    for index, each in enumerate(wanted):
        if any(is_of(disk.layers[-1], each) for disk in disks):
            continue
        replacement = next(_replacements(others, each, "" if runs else disk_target(index)), None)
        if replacement is not None:
            found.append(_foreign_file(replacement, each, directories, settled=settled))
    return tuple(found)


def recovery_advice(
    foreign_file: ForeignFile, domain_name: str, *, runs: bool, adopted: bool = False
) -> str:
    """Describe what happened to a disk, with the command that restores it."""
    did = "put as an overlay on" if foreign_file.over else "put in place of"
    what = f"disk {foreign_file.disk!r} is in {foreign_file.last}, which another tool has {did} "
    if adopted and not (foreign_file.over and foreign_file.ours):
        return f"{what}the recorded one: {ADOPT_AGAIN}"
    if not foreign_file.ours or (runs and not foreign_file.over):
        then = "stop the VM and start it again" if runs else "start the VM"
        return f"{what}NovaCron's file: {then} to get the command that restores it"
    what += foreign_file.ours
    name, target = shlex.quote(domain_name), foreign_file.target
    ours, last = shlex.quote(foreign_file.ours), shlex.quote(foreign_file.last)
    detach = f"virsh detach-disk {name} {target} --config"
    first = "" if runs else "start the VM, and "
    # Without a base, libvirt would also commit into the image that other VMs use.
    commit = f"virsh blockcommit {name} {target} --active --pivot --delete --base {ours}"
    if adopted:
        # It keeps its definition, so that a disk that is detached there stays away.
        return f"{what}. To merge it, {first}run on its node: {commit}"
    if foreign_file.over and (runs or foreign_file.file is not None):
        what += f". To merge it: {first}novacron vm merge {name}"
    if runs:
        how = commit
    elif foreign_file.over:
        how = f"qemu-img commit -f qcow2 -b {ours} {last} && {detach}"
    else:
        what += f". To start the VM without the data in that file: {detach}"
        how = f"qemu-img convert -n -O qcow2 {last} {ours} && {detach}"
    return f"{what}. To restore it manually, run on the VM's node: {how}"


def volume_above(
    wanted: tuple[WantedDisk, ...], pools: Mapping[str, PoolVolumes]
) -> tuple[WantedDisk, PoolFile] | None:
    """Return a disk, and a foreign volume that is an overlay of the disk's last file.

    Used when no definition of the domain tells which file the guest wrote to last.
    """
    for disk in wanted:
        for pool, content in sorted(pools.items()):
            for name, below in sorted(content.below.items()):
                if below == disk.files[-1] and disk_of_file(name) != disk_of_file(below):
                    return disk, PoolFile(pool=pool, name=name)
    return None


def without_foreign_files(
    attached: tuple[AttachedDisk, ...],
    wanted: tuple[WantedDisk, ...],
    found: tuple[ForeignFile, ...],
) -> tuple[AttachedDisk, ...]:
    """Return a guest's disks without the overlays that other tools added.

    Otherwise such a disk would look like a missing one, or one too many.
    """
    by_target = {foreign_file.target: foreign_file for foreign_file in found}
    disks = {disk.name: disk for disk in wanted}
    return tuple(
        replace(each, files=_own_files(each, disks[by_target[each.target].disk]))
        if each.target in by_target
        else each
        for each in attached
    )


def _own_files(attached: AttachedDisk, disk: WantedDisk) -> tuple[str, ...]:
    own = disk_of_file(disk.files[-1])
    known = [number for number, name in enumerate(attached.files) if disk_of_file(name) == own]
    return attached.files[: known[-1] + 1] if known else disk.files[:-1] or disk.files


def is_file(path: str) -> bool:
    """Return whether a layer is a regular file, not a device or a network disk."""
    return path.startswith("/") and not path.startswith("/dev/")


def is_of(layer: DiskLayer, disk: WantedDisk) -> bool:
    """Return whether a file belongs to a disk, from any change of it."""
    file = layer.file
    if file is None or file.pool != disk.pool:
        return False
    same = disk_of_file(file.name) == disk_of_file(disk.files[-1])
    # An adopted disk may have any name.
    return file.name in disk.files or (same and file.name.endswith(".qcow2"))


def is_former_disk(disk: DefinedDisk, vm_id: str, wanted: tuple[WantedDisk, ...]) -> bool:
    """Return whether a domain's disk is one of the VM's own that its record no longer has.

    A copy that another tool has made of a disk keeps that disk's serial number.
    """
    own = disk_of_file(disk.layers[-1].path.rpartition("/")[2]) if disk.layers else ""
    return (
        own.startswith(f"{vm_id}-")
        and disk.serial in ("", own.removeprefix(f"{vm_id}-")[:SERIAL_LENGTH_MAX])
        and all(own != disk_of_file(each.files[-1]) for each in wanted)
    )


def _is_recorded(layer: DiskLayer, wanted: tuple[WantedDisk, ...]) -> bool:
    """Return whether a file is NovaCron's: one of the VM's disks, or any volume."""
    if any(is_of(layer, disk) for disk in wanted):
        return True
    return layer.file is not None and names_volume(layer.file.name)


def _replacements(
    others: list[DefinedDisk], disk: WantedDisk, usual_target: str
) -> Iterator[DefinedDisk]:
    """Yield the domain's disks that may replace a disk of the record, the most certain first.

    External snapshots and block copies keep the disk's serial number.
    """
    yield from (each for each in others if any(is_of(layer, disk) for layer in each.layers))
    serial = disk.name[:SERIAL_LENGTH_MAX]
    yield from (each for each in others if each.serial == serial)
    yield from (each for each in others if not each.serial and each.target == usual_target)


def _foreign_file(
    found: DefinedDisk, disk: WantedDisk, directories: Mapping[str, str], *, settled: bool
) -> ForeignFile:
    own = next((layer for layer in reversed(found.layers) if is_of(layer, disk)), None)
    last = disk.files[-1]
    over = own is not None and own.file is not None and (own.file.name == last or not settled)
    if over and own is not None:
        ours = own.path
    else:
        ours = f"{directories[disk.pool]}/{last}" if settled else ""
    return ForeignFile(
        disk=disk.name,
        target=found.target,
        last=found.layers[-1].path,
        ours=ours,
        over=over,
        file=_usable_file(found, PoolFile(pool=disk.pool, name=last)),
    )


def _usable_file(found: DefinedDisk, recorded: PoolFile) -> PoolFile | None:
    """Return the file that a disk is in, if a start can use it: all files from there down to the
    recorded one are volumes.
    """
    above: list[PoolFile] = []
    for layer in reversed(found.layers):
        if layer.file is None or found.format not in ("", "qcow2"):
            return None
        if layer.file == recorded:
            return above[0] if above else None
        above.append(layer.file)
    return None
