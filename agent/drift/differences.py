"""Lists the differences between a domain in libvirt and the VM's record. Pure.

NovaCron repairs none of them while the guest runs, since the change may be intended. Each message
says what will happen to the change, and how to avoid that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import Path

from agent.drift.comparison import is_of, recovery_advice
from agent.hypervisor.definitions import DefinedDisk, Definition, Definitions, ForeignFile
from agent.hypervisor.disk_names import SEED_TARGET
from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.network_names import DETOUR_BRIDGE, recorded_bridge
from shared.derived.vm_properties import cd_images, names_volume
from shared.errors import DiskElsewhere, FieldError
from shared.model import VmSpec
from shared.parts.attachments import Port
from shared.text.trunks import normal_trunk

# Keeps reports small, however many changes a domain has.
DIFFERENCES_MAX = 16
# These only affect the next start, on any node, or migrate with the guest.
EXCLUDED_FROM_MOVES = frozenset({"definition_edited", "undefined", "link_down"})
# A change of a running guest's size has no MAC.
SIZE = ""
# For an adopted VM, whose definition exists nowhere else.
REDEFINED = (
    "another tool has undefined its running domain, which would have disappeared after its next "
    "stop: NovaCron has defined it again. Release the VM before you undefine its domain"
)
_REMOVABLE = frozenset({"cdrom", "floppy"})
_NEXT_START = "the VM's next start removes it"


def differences(
    name: str,
    spec: VmSpec,
    ports: tuple[Port, ...],
    wanted: tuple[WantedDisk, ...],
    seen: Definitions,
    found: tuple[ForeignFile, ...],
    changing: Collection[str] = (),
) -> tuple[FieldError, ...]:
    """Return the differences; ``found`` are the disks that are in files of other tools.

    ``changing`` has the MACs of NICs that NovaCron is changing, and SIZE while the guest grows.
    """
    runs = seen.live is not None
    here = seen.live or seen.persistent
    if here is None:
        return ()
    listed = [
        FieldError(
            foreign_file.target, DiskElsewhere.code, recovery_advice(foreign_file, name, runs=runs)
        )
        for foreign_file in found
    ]
    known = {foreign_file.target for foreign_file in found} | set(_cd_drives(spec, here))
    if not runs:
        known.update(_volume_drives(here))
    listed += _disks(name, wanted, here, known)
    if runs:
        listed += _missing(wanted, here, {foreign_file.disk for foreign_file in found})
        listed += (nic for nic in _nics(spec, ports, here) if nic.pointer not in changing)
        listed += _replugged(ports, here, seen.persistent or here)
        listed += _security_devices(spec, here, seen.persistent or here)
    listed += _persistent_differences(spec, seen, grows=SIZE in changing)
    if runs and SIZE not in changing and here.given and here.given[1] > here.memory_mib:
        message = (
            f"libvirt lists only {here.memory_mib} of its {here.given[1]} MiB of memory, as after "
            "a crash of libvirtd while the guest grew: it cannot migrate before its next start"
        )
        listed.append(FieldError("", "memory_unlisted", message))
    # The leader records only the first one's code, so a CD must not hide a change of a disk.
    listed.sort(key=lambda difference: difference.code == "media_inserted")
    return tuple(listed[:DIFFERENCES_MAX])


def _cd_drives(spec: VmSpec, here: Definition) -> Iterator[str]:
    """Yield the drives that contain a CD of the record."""
    images = cd_images(spec)
    for disk in here.disks:
        names = (Path(layer.path).name for layer in disk.layers)
        if any(name.startswith(f"{image}.") for name in names for image in images):
            yield disk.target


def _volume_drives(here: Definition) -> Iterator[str]:
    """Yield the drives with volumes: a stopped domain names detached ones until its next start."""
    for disk in here.disks:
        file = disk.layers[-1].file if disk.layers else None
        if file is not None and names_volume(file.name):
            yield disk.target


def missing_disks(wanted: tuple[WantedDisk, ...], here: Definition) -> tuple[WantedDisk, ...]:
    """Return the recorded disks that a domain lacks."""
    return tuple(
        disk
        for disk in wanted
        if not any(is_of(layer, disk) for each in here.disks for layer in each.layers)
    )


def added_disks(
    wanted: tuple[WantedDisk, ...], here: Definition, found: tuple[ForeignFile, ...]
) -> Iterator[DefinedDisk]:
    """Yield the disks that other tools have attached, without CDs and floppies.

    ``found`` are the VM's own disks that are in files of other tools.
    """
    own = {foreign_file.target for foreign_file in found}
    for disk in here.disks:
        is_disk = disk.layers and disk.device not in _REMOVABLE
        if is_disk and disk.target not in own and not _is_recorded(disk, wanted):
            yield disk


def other_files(wanted: tuple[WantedDisk, ...], here: Definition) -> tuple[tuple[str, ...], ...]:
    """Return the backing chains of disks whose guest writes to another NovaCron file than recorded.

    Another tool has merged the last file into one below it, so the recorded file is outdated.
    """
    found = []
    for disk in wanted:
        for each in here.disks:
            own = [layer.file.name for layer in each.layers if layer.file and is_of(layer, disk)]
            written = bool(own) and is_of(each.layers[-1], disk)
            if written and own[-1] != disk.files[-1]:
                found.append(tuple(own))
    return tuple(found)


def defined_below(
    wanted: tuple[WantedDisk, ...], persistent: Definition, *, volumes: bool
) -> tuple[tuple[WantedDisk, int], ...]:
    """Return the disks for which a stopped domain has an earlier file than the record.

    Each comes with the number of recorded files up to that one. ``volumes``: include volumes, since
    no other VM can have written to them since this one ran.
    """
    return tuple(
        (disk, disk.files.index(each.layers[-1].file.name) + 1)
        for disk in wanted
        if volumes or not names_volume(disk.files[-1])
        for each in persistent.disks
        if each.layers and each.layers[-1].file is not None and is_of(each.layers[-1], disk)
        if each.layers[-1].file.name in disk.files[:-1]
    )


def _disks(
    name: str, wanted: tuple[WantedDisk, ...], here: Definition, known: Collection[str]
) -> Iterator[FieldError]:
    for disk in here.disks:
        if not disk.layers or disk.target in known or _is_recorded(disk, wanted):
            continue
        path = disk.layers[-1].path
        if disk.device in _REMOVABLE:
            message = (
                f"{path} is in its drive {disk.target}: {_NEXT_START}. To eject it now: virsh "
                f"change-media {name} {disk.target} --eject"
            )
            yield FieldError(disk.target, "media_inserted", message)
            continue
        message = (
            f"another tool has attached {path} as {disk.target}: {_NEXT_START}; the file "
            "stays. To keep the disk, copy its data to a volume (novacron volume create, attach)"
        )
        yield FieldError(disk.target, "disk_added", message)


def _missing(
    wanted: tuple[WantedDisk, ...], here: Definition, elsewhere: Collection[str]
) -> Iterator[FieldError]:
    for disk in missing_disks(wanted, here):
        if disk.name in elsewhere:
            continue
        message = (
            f"another tool has detached disk {disk.name!r}: the VM's next start attaches it again"
        )
        if names_volume(disk.files[-1]):
            message += ". To leave it detached: novacron volume detach"
        yield FieldError(disk.name, "disk_detached", message)


def _nics(spec: VmSpec, ports: tuple[Port, ...], here: Definition) -> Iterator[FieldError]:
    macs = {port.mac.lower() for port in ports}
    up = {port.mac for port, nic in zip(ports, spec.nics, strict=False) if nic.link == "up"}
    for nic in here.nics:
        # The links of an adopted domain are its own, and a detour sets one down for a moment.
        if nic.link == "down" and nic.mac in up and here.given and nic.source != DETOUR_BRIDGE:
            message = (
                f"another tool has set the link of its NIC {nic.mac} down: the VM's next start "
                "sets it up. To record it, or to undo it now: novacron vm nic set --link"
            )
            yield FieldError(nic.mac, "link_down", message)
        if nic.mac not in macs:
            message = (
                f"another tool has attached a NIC {nic.mac} to {nic.source or 'nothing'}: "
                f"{_NEXT_START}"
            )
            yield FieldError(nic.mac, "nic_added", message)
    for mac in sorted(macs - {nic.mac for nic in here.nics}):
        message = f"another tool has detached its NIC {mac}: the VM's next start attaches it again"
        yield FieldError(mac, "nic_detached", message)


def _replugged(
    ports: tuple[Port, ...], here: Definition, persistent: Definition
) -> Iterator[FieldError]:
    """Yield the NICs that are connected to another network than recorded.

    Where the record leaves the bridge to the node, the persistent definition names it.
    """
    defined = {nic.mac: nic.source for nic in persistent.nics}
    for port in ports:
        mac = port.mac.lower()
        source = recorded_bridge(port) or defined.get(mac, "")
        wanted = _place(source, port.vlan, normal_trunk(port.trunk))
        # A NIC on the detour is being reattached by NovaCron itself.
        for nic in (nic for nic in here.nics if nic.source != DETOUR_BRIDGE):
            place = _place(nic.source, nic.vlan, nic.trunk)
            if nic.mac == mac and source and place != wanted:
                message = (
                    f"another tool has moved its NIC {mac} to {place}: "
                    f"the VM's next start connects it to {wanted} again"
                )
                yield FieldError(mac, "nic_moved", message)
            elif nic.mac == mac and port.ovn is not None and nic.ovn_port != port.ovn.port:
                has = f"the OVN port {nic.ovn_port}" if nic.ovn_port else "no OVN port"
                message = (
                    f"another tool has given its NIC {mac} {has}: the VM's next start connects it "
                    f"to network {port.network!r} again"
                )
                yield FieldError(mac, "nic_moved", message)


def _security_devices(spec: VmSpec, *definitions: Definition) -> Iterator[FieldError]:
    """Yield changes of the TPM and of Secure Boot in a running domain that NovaCron has defined."""
    own = [definition for definition in definitions if definition.given is not None]
    restored = "the VM's next start restores it"
    if spec.hardware.tpm and any(definition.tpm is False for definition in own):
        yield FieldError("", "definition_edited", f"another tool has removed its TPM: {restored}")
    if not spec.hardware.tpm and any(definition.tpm for definition in own):
        message = (
            f"another tool has added a TPM: {_NEXT_START} with its keys. Suspend BitLocker, stop "
            "the VM, and add one with novacron vm set --tpm"
        )
        yield FieldError("", "definition_edited", message)
    if spec.boot.secure_boot and any(definition.secure_boot is False for definition in own):
        message = f"another tool has removed Secure Boot from its domain: {restored}"
        yield FieldError("", "definition_edited", message)


def _place(source: str, vlan: int | None, trunk: str | None) -> str:
    place = (source or "nothing") + ("" if vlan is None else f", VLAN {vlan}")
    return place if trunk is None else f"{place}, trunk {trunk}"


def _persistent_differences(
    spec: VmSpec, seen: Definitions, *, grows: bool
) -> Iterator[FieldError]:
    if seen.persistent is None:
        message = "another tool has undefined its domain: the VM's next start defines it again"
        yield FieldError("", "undefined", message)
        return
    here, recorded = seen.persistent, (spec.vcpus, spec.memory_mib)
    # The record of a stopped VM may have got another size since its domain was defined.
    given = here.given if seen.live is None else recorded
    if given is None or grows:
        return
    for what, has, had, next_has in zip(
        ("vCPUs", "MiB of memory"), (here.vcpus, here.memory_mib), given, recorded, strict=True
    ):
        if has not in (had, next_has):
            message = (
                f"another tool has given its domain {has} {what}: the VM's next start sets them to "
                f"{next_has}, as recorded"
            )
            yield FieldError("", "definition_edited", message)


def _is_recorded(disk: DefinedDisk, wanted: tuple[WantedDisk, ...]) -> bool:
    return disk.target == SEED_TARGET or any(is_of(disk.layers[-1], each) for each in wanted)
