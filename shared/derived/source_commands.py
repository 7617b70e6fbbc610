"""Spells the commands of import sources, for plans and for people who have to type them."""

from __future__ import annotations

import shlex
from urllib.parse import urlsplit

from shared.messages.source_vms import FoundVm, OldPower
from shared.records.imports import Import, ImportSource, SourceKind


def to_stop(source: ImportSource, found: FoundVm) -> tuple[str, ...]:
    """Return all that the start of an import does at its source."""
    key, name, guest = found.key, found.name, found.guest
    if source.kind is SourceKind.VSPHERE:
        waits = f"it waits for you to shut the guest down, because {guest.by_hand}"
        asks = "a shutdown through VMware Tools, never a power-off"
        stop = () if guest.power is OldPower.OFF else (waits if guest.by_hand else asks,)
        if guest.lockless:
            return (*stop, "nothing is changed there: after a failure, start the guest yourself")
        return (*stop, "autostart is turned off, and the VM gets a note: vSphere has no lock")
    if source.cloud_name:
        return (
            f"a shutdown of {key}, which the provider ends by force if the guest ignores it",
            "the instance gets the tag novacron-import: a cloud has no lock",
            "a snapshot of its disks, which is deleted afterwards; the instance is never deleted",
        )
    if source.kind is SourceKind.PROXMOX:
        return (
            f"qm shutdown {key}, never by force",
            f"qm set {key} --lock migrate",
            "its LVM and RBD volumes are activated for reading",
        )
    if source.kind is SourceKind.LIBVIRT:
        domain = shlex.quote(name)
        return (
            f"virsh shutdown {domain}, never by force",
            f"virsh autostart --disable {domain}, and a note in its title: libvirt has no lock",
        )
    return ()


def to_release(source: ImportSource, record: Import) -> tuple[str, ...]:
    """Return the commands that unlock an old VM and start it."""
    if source.kind is SourceKind.PROXMOX:
        return (f"qm unlock {record.key}", f"qm start {record.key}")
    if source.kind is SourceKind.LIBVIRT:
        domain = shlex.quote(record.old_name)
        autostart = (f"virsh autostart {domain}",) * record.autostart
        return (f"virsh start {domain}", f"virsh desc {domain} --config --title ''", *autostart)
    return ()


def to_start(source: ImportSource, record: Import) -> str:
    """Return how a person starts an old guest again."""
    if source.kind is SourceKind.VSPHERE:
        autostart = ", turn its autostart on" * record.autostart
        return (
            f"power {record.old_name!r} on in vSphere{autostart}, and delete NovaCron's note on it"
        )
    if source.cloud_name:
        return f"at the provider, remove the tag novacron-import from {record.key}, and start it"
    if commands := to_release(source, record):
        return f"on {urlsplit(source.url).hostname}, run: {'; '.join(commands)}"
    return f"start {record.old_name!r} where it ran before"
