"""Resumes a guest whose own disk lease is in the way. Blocks; runs in the driver's threads.

With virtlockd, libvirt releases the leases of a guest's disks when it pauses the guest, and
acquires them again to resume it. A file that becomes a disk during the pause already has its lease:
the copy of a disk move, a snapshot's overlay, an attached volume. virtlockd then refuses the
resume, with the same error as for a lease of another node. libvirt releases leases only when a
running guest is paused, so QEMU itself is told to run the guest for that moment.

That must not bypass another node's lease. So the domain gets a note with the files before they
become disks, and only a refusal that names one of them counts: this domain holds that lease. The
note outlives the agent and libvirtd, and counts for one generation only, because it migrates with
the guest.

A resume after an I/O error can leave leases too: libvirt acquires them in the order of the disks,
and keeps the first ones if it cannot open a later file. Those get the same note.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import libvirt
from lxml import etree

from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.disks.untracked import refuse_untracked
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.domains.lifecycle import (
    IO_ERROR_NOTE,
    DomainAct,
    is_paused_by_io,
    read_note,
    write_note,
)
from agent.libvirt.xml.domain import parse_xml, read_metadata
from shared.errors import HypervisorError

_NAMESPACE = "https://novacron.dev/xmlns/leases/1"
_PREFIX = "novacron-leases"
_IO_PREFIX = "novacron-io"
# In QEMU's other states, such as postmigrate, the guest may belong to another node.
_RESUMABLE = ("paused", "io-error")


def note_new_leases(domain: libvirt.virDomain, *paths: str) -> None:
    """Note the files that are about to become disks, if the domain is paused.

    The targets of its block jobs are noted besides ``paths``.
    """
    if domain.state()[0] != libvirt.VIR_DOMAIN_PAUSED:
        return
    root, generation = _live_xml(domain)
    targets = _files(root, "./devices/disk/mirror/source")
    _write_leases(domain, generation, {*paths, *targets, *_held_leases(domain)})


def _write_leases(domain: libvirt.virDomain, generation: str, paths: Iterable[str]) -> None:
    note = etree.Element("leases", generation=generation)
    for path in sorted(paths):
        etree.SubElement(note, "source", file=path)
    write_note(domain, _PREFIX, _NAMESPACE, etree.tostring(note, encoding="unicode"))


def retake_leases(domain: libvirt.virDomain) -> None:
    """Give a guest that QEMU was told to run its leases back."""
    if domain.state()[0] == libvirt.VIR_DOMAIN_RUNNING:
        domain.suspend()
        past_own_leases(libvirt.virDomain.resume)(domain)


def past_own_leases(resume: DomainAct) -> DomainAct:
    """Return an action that resumes a guest also if it holds leases already."""

    def act(domain: libvirt.virDomain) -> None:
        state, reason = domain.state()
        if state == libvirt.VIR_DOMAIN_PAUSED:
            refuse_untracked(domain)  # Its next start would not find what it writes from now on.
        if not is_paused_by_io(domain, state, reason):
            release_and_resume(domain)
            return
        if _held_leases(domain):
            write_note(domain, _IO_PREFIX, IO_ERROR_NOTE, "<paused/>")
        try:
            release_and_resume(domain)
        except libvirt.libvirtError as error:
            _note_acquired(domain, error)
            raise
        if read_note(domain, IO_ERROR_NOTE) is not None:
            write_note(domain, _IO_PREFIX, IO_ERROR_NOTE, None)

    def release_and_resume(domain: libvirt.virDomain) -> None:
        # A pause releases leases up to the first disk that has none, so each may take a round.
        held = _held_leases(domain)
        for _ in held:
            try:
                resume(domain)
                break
            except libvirt.libvirtError as error:
                is_own = any(_refuses(error, path) for path in held)
                if not is_own or ask_qemu(domain, "query-status")["status"] not in _RESUMABLE:
                    raise
            ask_qemu(domain, "cont")
            domain.suspend()
        else:
            resume(domain)
        if read_note(domain, _NAMESPACE) is not None:
            write_note(domain, _PREFIX, _NAMESPACE, None)

    return act


def _note_acquired(domain: libvirt.virDomain, error: libvirt.libvirtError) -> None:
    """Note the leases before the file that a resume has failed at; none if others lock that."""
    root, generation = _live_xml(domain)
    paths = [str(source.get("file")) for source in root.iterfind("./devices/disk/source[@file]")]
    failed = next((path for path in paths if path in str(error)), None)
    if failed is None:
        return
    if not _refuses(error, failed):
        note_new_leases(domain, *paths[: paths.index(failed)])
    elif failed not in _held_leases(domain):
        _write_leases(domain, generation, ())


def _refuses(error: libvirt.libvirtError, path: str) -> bool:
    """Return whether virtlockd refuses a file's lease; in a lockspace its name is a digest."""
    names = (path, hashlib.sha256(path.encode()).hexdigest())
    is_locked: bool = error.get_error_code() == libvirt.VIR_ERR_RESOURCE_BUSY
    return is_locked and any(f"'{name}'" in str(error) for name in names)


def _held_leases(domain: libvirt.virDomain) -> set[str]:
    """Return the noted files that are disks of the domain."""
    text = read_note(domain, _NAMESPACE) if domain.isActive() else None
    note = None if text is None else parse_xml(text)
    if note is None:
        return set()
    root, generation = _live_xml(domain)
    if note.get("generation") != generation:
        return set()
    return _files(note, "./source") & _files(root, "./devices/disk/source")


def _live_xml(domain: libvirt.virDomain) -> tuple[etree._Element, str]:
    """Return a managed domain's XML and its generation."""
    xml = xml_of(domain)
    root, metadata = parse_xml(xml), read_metadata(xml)
    if root is None or metadata is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    return root, str(metadata.generation)


def _files(parent: etree._Element, path: str) -> set[str]:
    return {str(source.get("file")) for source in parent.iterfind(f"{path}[@file]")}
