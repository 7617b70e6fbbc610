"""Keeps adopted domains from being lost: only libvirt has their definitions.

A copy of each is in the agent's directory, for the operator. The agent itself never defines a
domain from it: one that is gone may run on another machine by now.
"""

from __future__ import annotations

import logging
import shlex
from pathlib import Path

import libvirt
from lxml import etree

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.connection import UNREADABLE, LibvirtLink
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.domains.lifecycle import (
    check_generation,
    find_domain,
    read_attributes,
    write_metadata,
)
from agent.libvirt.migration.live import migration_end
from agent.libvirt.xml.domain import (
    AUTOSTART,
    METADATA_NAMESPACE,
    METADATA_PREFIX,
    METADATA_TAG,
    parse_xml,
)
from shared.errors import DomainNotFound, HypervisorError
from shared.journals.migration import EndState
from shared.runtime import durable_files

log = logging.getLogger("agent.libvirt.adopted")

# The file has the password of the guest's screen, if it has one.
_FILE_MODE, _DIRECTORY_MODE = 0o600, 0o700
_DEFINED: int = libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE
# The states of a domain that is not about to leave this node, and has not just come.
_AT_HOME = frozenset({EndState.RUNNING, EndState.HELD})


class AdoptedDomains:
    """``directory`` holds the copies of definitions; None keeps none."""

    def __init__(self, link: LibvirtLink, directory: Path | None) -> None:
        self._link = link
        self._directory = directory
        self._written: dict[str, str] = {}

    async def preserve(self, name: str, generation: int) -> bool:
        """Do as ``agent.hypervisor.port.Hypervisor.preserve`` says."""

        def preserve(connection: libvirt.virConnect) -> bool:
            domain = find_domain(connection, name)
            if domain is None:
                raise DomainNotFound(f"this node has no domain {name!r}")
            check_generation(domain, name, generation)
            is_redefined = not domain.isPersistent()
            if is_redefined:
                end = migration_end(connection, name)
                if end is None or end.state not in _AT_HOME:
                    return False
                _define_again(domain)
            if domain.autostart():
                _disable_autostart(domain)
            self._copy(domain)
            return is_redefined

        return await self._link.act(preserve)

    async def renumber(self, definition: DomainDefinition) -> None:
        """Give a stopped domain its next generation. Raises DomainNotFound if it is gone."""
        from agent.libvirt.adoption import foreign

        try:
            await self._link.act(lambda connection: foreign.renumber(connection, definition))
        except DomainNotFound as gone:
            raise DomainNotFound(f"{gone}{self._advice(definition.name)}") from gone

    def forget(self, name: str) -> None:
        """Delete the copy of a domain that is no longer this node's, or no longer a VM's."""
        self._written.pop(name, None)
        if self._directory is not None:
            try:
                _file(self._directory, name).unlink(missing_ok=True)
            except OSError as error:
                log.warning("%s: cannot delete the copy of its definition: %s", name, error)

    def _copy(self, domain: libvirt.virDomain) -> None:
        """Write a domain's definition to a file, if it has changed. Errors are only logged."""
        if self._directory is None:
            return
        name = domain.name()
        try:
            xml = xml_of(domain, _DEFINED)
            if self._written.get(name) == xml:
                return
            flush_definitions()  # as after a migration, whose source has deleted its own
            self._directory.mkdir(mode=_DIRECTORY_MODE, exist_ok=True)
            durable_files.replace(_file(self._directory, name), xml.encode(), _FILE_MODE)
            self._written[name] = xml
        except (HypervisorError, libvirt.libvirtError, OSError, *UNREADABLE) as error:
            log.info("%s: its definition will be copied later: %s", name, error)

    def _advice(self, name: str) -> str:
        if self._directory is None or not (file := _file(self._directory, name)).exists():
            return ": release the VM, which keeps its disks"
        command = f"virsh define {shlex.quote(str(file))}"
        return f": if it runs on no other machine, define it here again ({command})"


def _file(directory: Path, name: str) -> Path:
    return directory / f"{name}.xml"


def _define_again(domain: libvirt.virDomain) -> None:
    """Define a running domain that others have undefined.

    libvirt keeps the lost definition for as long as the guest runs, with all later changes of its
    disks; after a restart of libvirtd, it returns that of the running guest instead. Should the
    guest end right now, its domain is defined all the same.
    """
    root = parse_xml(xml_of(domain, _DEFINED))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    metadata = root.find("./metadata")
    if metadata is None:
        metadata = etree.SubElement(root, "metadata")
    for mark in metadata.findall(METADATA_TAG):
        metadata.remove(mark)
    # Later marks are only in the running domain.
    attributes, prefixes = read_attributes(domain), {METADATA_PREFIX: METADATA_NAMESPACE}
    etree.SubElement(metadata, METADATA_TAG, attributes, nsmap=prefixes)
    domain.connect().defineXMLFlags(etree.tostring(root, encoding="unicode"), 0)
    flush_definitions()


def _disable_autostart(domain: libvirt.virDomain) -> None:
    """Let only NovaCron start a domain, and note that others want it to start with its node.

    It may run on another node by the time that this one boots.
    """
    write_metadata(domain, {**read_attributes(domain), AUTOSTART: "yes"})
    domain.setAutostart(0)
    flush_definitions()
    log.warning("%s: autostart was disabled again: only NovaCron starts VMs", domain.name())
