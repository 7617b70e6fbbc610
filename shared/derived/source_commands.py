"""Spells the commands of import sources, for plans and for people who have to type them."""

from __future__ import annotations

import shlex
from urllib.parse import urlsplit

from shared.records.imports import Import, ImportSource, SourceKind


def to_stop(source: ImportSource, key: str, name: str) -> tuple[str, ...]:
    """Return all that the start of an import does at its source."""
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
    if commands := to_release(source, record):
        return f"on {urlsplit(source.url).hostname}, run: {'; '.join(commands)}"
    return f"start {record.old_name!r} where it ran before"
