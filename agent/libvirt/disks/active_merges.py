"""Merges a running guest's top file into a backing file: libvirt's active block commit.

One call starts the job. Once the job is ready, a later call pivots the guest to the lower file.
libvirt holds the job's state, so a restarted agent can complete it. Blocks; runs in the driver's
threads.
"""

from __future__ import annotations

import libvirt

from agent.libvirt.disks.disk_copies import has_length, start_job_safely
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.xml.domain import parse_xml
from shared.errors import HypervisorError

_FLAGS = libvirt.VIR_DOMAIN_BLOCK_COMMIT_ACTIVE | libvirt.VIR_DOMAIN_BLOCK_COMMIT_DELETE


def merge_down(domain: libvirt.virDomain, target: str, lower: str, *, begins: bool) -> None:
    """Start to merge a disk's overlays into ``lower``, or pivot if the job is ready.

    ``begins`` is False once the caller has started the job: a missing job has then failed.
    """
    job = domain.blockJobInfo(target, 0)
    if not job and not begins:
        raise HypervisorError(
            f"the merge of disk {target} ended early: check whether its pool is full, and read "
            "QEMU's log. The guest still uses the overlay, unless another tool has created a new "
            "one"
        )
    if not job:

        def start() -> None:
            # The base is always named: below it may be an image that other VMs read.
            domain.blockCommit(target, lower, None, 0, _FLAGS)

        if not start_job_safely(domain, target, start):
            raise HypervisorError(
                f"disk {target} cannot be merged while the guest runs: its QEMU would lose guest "
                "writes made as the merge begins. Update QEMU on its node, stop the VM and start "
                "it again, then merge"
            )
        return
    if job["type"] != libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_ACTIVE_COMMIT:
        raise HypervisorError(
            f"another tool is running a job on disk {target} (virsh blockjob {domain.name()} "
            f"{target}): wait for it to finish"
        )
    root = parse_xml(xml_of(domain))
    disk = None if root is None else root.find(f"./devices/disk/target[@dev='{target}']/..")
    mirror = None if disk is None else disk.find("./mirror")
    if mirror is None or mirror.get("ready") != "yes":
        return
    try:
        domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_BLOCK_COPY_ACTIVE:
            raise


def end_early(domain: libvirt.virDomain) -> None:
    """Abort a paused guest's merges for which QEMU has not yet determined what to copy.

    An agent that dies within ``start_job_safely`` leaves such a job, which could miss the guest's
    writes after a resume.
    """
    root = parse_xml(xml_of(domain))
    mirrors = () if root is None else root.iterfind("./devices/disk/mirror[@job='active-commit']")
    for target in (mirror.find("../target") for mirror in mirrors):
        name = "" if target is None else str(target.get("dev"))
        job = domain.blockJobInfo(name, 0) if name else None
        if job and not has_length(job):
            domain.blockJobAbort(name, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC)
