"""Reads the backup job of a domain, and tells a capture for a standby from others. Blocks."""

from __future__ import annotations

from pathlib import PurePath

import libvirt
from lxml import etree

from agent.hypervisor.standbys import CAPTURE_PREFIX
from agent.libvirt.xml.domain import parse_xml

_NO_BACKUP = (
    libvirt.VIR_ERR_NO_DOMAIN_BACKUP,
    libvirt.VIR_ERR_NO_DOMAIN,
    libvirt.VIR_ERR_OPERATION_INVALID,  # the domain does not run
)
STUCK = (
    "libvirtd died as a backup or replication started, and left a stale job that blocks backups, "
    "replication and migration of the guest: stop the VM and start it again"
)


def is_stuck(domain: libvirt.virDomain) -> bool:
    """Return whether libvirt has a backup job for a domain that never began, and cannot end."""
    if backup_job(domain) is not None:
        return False
    try:
        domain.jobStats(0)
    except libvirt.libvirtError as error:
        return is_stuck_job_error(error)
    return False


def is_stuck_job_error(error: libvirt.libvirtError) -> bool:
    """Return whether this is libvirt's answer to a question for the figures of such a job."""
    return "backup job data missing" in str(error)


def backup_job(domain: libvirt.virDomain) -> etree._Element | None:
    """Return the XML of the backup that libvirt runs on a domain, whoever has begun it."""
    try:
        return parse_xml(domain.backupGetXMLDesc(0))
    except libvirt.libvirtError as error:
        if error.get_error_code() not in _NO_BACKUP:
            raise
        return None


def is_captured(domain: libvirt.virDomain) -> bool:
    root = backup_job(domain)
    targets = () if root is None else root.iterfind("./disks/disk/target")
    return any(
        PurePath(target.get("file", "")).name.startswith(CAPTURE_PREFIX) for target in targets
    )
