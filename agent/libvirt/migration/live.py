"""Migrates running domains through libvirt: checks both nodes, starts and aborts, reads the state.

Blocks; runs in the driver's threads. The source's libvirtd talks to the destination's through the
relay's socket; memory and disks go directly from QEMU to QEMU. The meaning of the states was
measured with libvirt 9.0.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from typing import Any

import libvirt

from agent.hypervisor.port import HypervisorFacts, MigrationEnd, MigrationParameters, Transfer
from agent.libvirt.disks.capture_jobs import STUCK, is_captured, is_stuck, is_stuck_job_error
from agent.libvirt.disks.disk_copies import ask_qemu, qemu_version
from agent.libvirt.domains.hung import is_busy
from agent.libvirt.domains.lifecycle import (
    PAUSED_MIGRATING,
    check_generation,
    find_domain,
    metadata_of,
    state_of,
)
from agent.libvirt.migration.nbd_targets import close_targets, delete_targets
from agent.libvirt.migration.no_resume import without_resume
from agent.libvirt.node.facts import ARCHITECTURE
from agent.libvirt.xml.domain import parse_xml
from agent.libvirt.xml.migration import (
    destination_xml,
    disk_targets,
    migration_needs,
    node_cpu_xml,
    with_tls_policy,
    without_nics,
)
from shared.derived.qemu_bugs import migrates_in_parallel
from shared.errors import DomainNotFound, FieldError, HypervisorError
from shared.journals.migration import EndState, MigrationFigures
from shared.messages.queries import DestinationQuestion, SourceCheck
from shared.model import VmSpec
from shared.parts.pools import CephSource
from shared.parts.spec_parts import Firmware
from shared.parts.virtualization import KVM
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.machine_addresses import in_url
from shared.text.units import GIB

_OUT: int = libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT
_IN: int = libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_IN
# A guest that is paused for another reason has run: an I/O error, a snapshot, a watchdog.
_PAUSED: dict[int, EndState] = {
    libvirt.VIR_DOMAIN_PAUSED_USER: EndState.HELD,
    libvirt.VIR_DOMAIN_PAUSED_MIGRATION: EndState.AWAY,
    libvirt.VIR_DOMAIN_PAUSED_STARTING_UP: EndState.INCOMING,
}
_BASE_FLAGS = (
    libvirt.VIR_MIGRATE_LIVE
    | libvirt.VIR_MIGRATE_PEER2PEER
    | libvirt.VIR_MIGRATE_PERSIST_DEST
    | libvirt.VIR_MIGRATE_UNDEFINE_SOURCE
)
# The domain has stopped, or no longer exists.
_GONE = frozenset({libvirt.VIR_ERR_OPERATION_INVALID, libvirt.VIR_ERR_NO_DOMAIN})
_ACTIVE_JOBS = frozenset({libvirt.VIR_DOMAIN_JOB_BOUNDED, libvirt.VIR_DOMAIN_JOB_UNBOUNDED})
# QEMU's migration thread can deadlock if connections are closed before their senders have blocked.
_CANCEL_S = 3.0 * TIMEOUT_FACTOR
_POLL_PERIOD_S = 0.1
# The whole error, without a code of its own, once a connection to another libvirtd has ended.
_PEER_LOST = "client socket is closed"
# Smaller transfers are far from any limit, and not worth another question to QEMU.
_ASK_FROM_BYTES = GIB


def migration_end(connection: libvirt.virConnect, name: str) -> MigrationEnd | None:
    """Return the state of a managed domain during a migration; None when it does not exist."""
    domain = find_domain(connection, name)
    if domain is None:
        return None
    try:
        metadata = metadata_of(domain)
        if metadata is None:
            return None
        # In this order: a guest that resumes between the two calls counts as running.
        operation = _operation(domain)
        state, reason = state_of(domain)
        end = _end_state(state, reason, operation)
        if end in (EndState.DOWN, EndState.NEVER_RAN) and not _still_exists(domain):
            return None
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
            raise
        return None
    resumed_by_libvirt = (
        end is EndState.RUNNING and reason == libvirt.VIR_DOMAIN_RUNNING_MIGRATION_CANCELED
    )
    return MigrationEnd(
        generation=metadata.generation, state=end, resumed_by_libvirt=resumed_by_libvirt
    )


def pause_if_resumed(connection: libvirt.virConnect, name: str, generation: int) -> bool:
    """Pause a domain that libvirt itself has resumed after a migration."""
    domain = find_domain(connection, name)
    if domain is None:
        return False
    state, reason = domain.state()
    if (state, reason) != (
        libvirt.VIR_DOMAIN_RUNNING,
        libvirt.VIR_DOMAIN_RUNNING_MIGRATION_CANCELED,
    ):
        return False
    check_generation(domain, name, generation)
    domain.suspend()
    return True


def check_source(
    connection: libvirt.virConnect, name: str, generation: int, *, has_run: bool | None
) -> SourceCheck:
    """Return what prevents a migration; ``has_run``: the guest ran since it came from
    another node.
    """
    domain = _domain(connection, name, generation)
    blockers = []
    if not domain.isActive():
        blockers.append(_blocker("not_running", "its domain is not running"))
    elif _operation(domain) is not None and not is_captured(domain):  # the agent ends that one
        why = STUCK if is_stuck(domain) else "libvirt is running a job on its domain"
        blockers.append(_blocker("job_active", why))
    if not has_run and _is_untouched_since_arrival(domain, arrived=has_run is False):
        blockers.append(
            _blocker(
                "never_resumed",
                "it arrived paused and has not run since, and QEMU may crash at its "
                "next migration: resume it first",
            )
        )
    if domain.snapshotNum(0):
        blockers.append(_blocker("has_snapshots", "it has libvirt snapshots (virsh snapshot-list)"))
    xml = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_MIGRATABLE)
    facts = migration_needs(xml)
    if facts.host_devices:
        blockers.append(
            _blocker("host_device", f"it uses {facts.host_devices} physical device(s) of its node")
        )
    cpu_xml = facts.cpu_xml
    if facts.has_node_cpu:
        kind = (ARCHITECTURE, facts.machine, facts.domain_type)
        cpu_xml = node_cpu_xml(connection.getDomainCapabilities(None, *kind))
        if not cpu_xml:
            blockers.append(
                _blocker("cpu", "it uses the host CPU, and libvirt has no model for it")
            )
    return SourceCheck(
        blockers=tuple(blockers),
        machine=facts.machine,
        cpu_xml=cpu_xml,
        virtualization=facts.domain_type,
        qemu="" if blockers else qemu_version(domain),
    )


def check_destination(
    connection: libvirt.virConnect,
    name: str,
    question: DestinationQuestion,
    facts: HypervisorFacts,
) -> list[FieldError]:
    blockers = []
    # A stopped VM gets its machine type where it is started.
    if question.machine and question.machine not in facts.machine_types:
        blockers.append(
            _blocker("machine_type", f"QEMU here has no machine type {question.machine!r}")
        )
    elif question.cpu_xml and not _offers_cpu(
        connection, question, question.virtualization or facts.virtualization
    ):
        blockers.append(_blocker("cpu", "the CPU here lacks features that the guest uses"))
    blockers += _lacking_hugepages(question.spec, facts)
    by_name = find_domain(connection, name)
    if by_name is not None and (by_name.isActive() or metadata_of(by_name) is None):
        blockers.append(_blocker("name_taken", f"a domain {name!r} exists here"))
    with contextlib.suppress(libvirt.libvirtError):
        other = connection.lookupByUUIDString(question.domain_uuid)
        if other.name() != name:
            blockers.append(_blocker("uuid_taken", f"domain {other.name()!r} has the same UUID"))
    return blockers


def _lacking_hugepages(spec: VmSpec, facts: HypervisorFacts) -> list[FieldError]:
    """Return a blocker if a guest in huge pages finds too few free ones of the same size here."""
    size_mib = spec.hugepages_mib
    free_mib = sum(each.free * size_mib for each in facts.hugepages if each.size_mib == size_mib)
    if not size_mib or spec.memory_mib <= free_mib:
        return []
    message = (
        f"its memory is in huge pages of {size_mib} MiB, and only {free_mib} of {spec.memory_mib} "
        "MiB are free in such pages here"
    )
    return [_blocker("hugepages", message)]


def _offers_cpu(
    connection: libvirt.virConnect, question: DestinationQuestion, virtualization: str
) -> bool:
    """Return whether guests with the running guest's CPU can run here."""
    compared = connection.compareHypervisorCPU(
        None, ARCHITECTURE, question.machine, virtualization, question.cpu_xml, 0
    )
    return bool(compared != libvirt.VIR_CPU_COMPARE_INCOMPATIBLE)


def migrate(
    connection: libvirt.virConnect,
    name: str,
    generation: int,
    outgoing: MigrationParameters,
    ceph: Mapping[str, CephSource],
) -> None:
    """Migrate a domain; returns, or raises libvirt's error, when its libvirtd reports the end."""
    domain = _domain(connection, name, generation)
    flags = _BASE_FLAGS
    xml = destination_xml(
        domain.XMLDesc(libvirt.VIR_DOMAIN_XML_MIGRATABLE),
        outgoing.definition,
        outgoing.layout,
        ceph,
    )
    # Disks that were attached at run time are in no other definition, and the next start rewrites
    # the persistent one anyway. An adopted domain keeps its own.
    persistent = without_nics(xml, outgoing.definition.leaving_nics)
    if outgoing.definition.adopted:
        defined = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE)
        persistent = destination_xml(defined, outgoing.definition, outgoing.layout)
    parameters: dict[str, Any] = {
        libvirt.VIR_MIGRATE_PARAM_URI: f"tcp://{in_url(outgoing.address)}",
        libvirt.VIR_MIGRATE_PARAM_LISTEN_ADDRESS: outgoing.address,
        libvirt.VIR_MIGRATE_PARAM_DEST_XML: xml,
        libvirt.VIR_MIGRATE_PARAM_PERSIST_XML: persistent,
    }
    spec = outgoing.definition.spec
    if spec.boot.firmware is Firmware.UEFI:
        # libvirt would leave the file with the UEFI variables, and without a definition nothing
        # would delete it. So the definition stays, and both are deleted when the old node is
        # cleaned up.
        flags &= ~libvirt.VIR_MIGRATE_UNDEFINE_SOURCE
    if outgoing.copied:
        delete_stale_targets(domain)
        flags |= (
            libvirt.VIR_MIGRATE_NON_SHARED_INC
            if outgoing.by_file
            else libvirt.VIR_MIGRATE_NON_SHARED_DISK
        )
        parameters[libvirt.VIR_MIGRATE_PARAM_MIGRATE_DISKS] = disk_targets(
            xml, spec, outgoing.copied
        )
    if len(outgoing.copied) < len(spec.disks):
        # The operator has configured the pool as shared, and both nodes have its volumes; libvirt
        # only recognises the shared file systems that it has a name for.
        flags |= libvirt.VIR_MIGRATE_UNSAFE
    if outgoing.tls:
        flags |= libvirt.VIR_MIGRATE_TLS
        parameters[libvirt.VIR_MIGRATE_PARAM_TLS_DESTINATION] = outgoing.node_name
    # The leader knows the installed QEMU, but a guest keeps its own through an upgrade.
    if outgoing.connections > 1 and migrates_in_parallel(qemu_version(domain)):
        flags |= libvirt.VIR_MIGRATE_PARALLEL
        parameters[libvirt.VIR_MIGRATE_PARAM_PARALLEL_CONNECTIONS] = outgoing.connections
    elif outgoing.tls and (policy := outgoing.layout.tls_policy) is not None:
        parameters[libvirt.VIR_MIGRATE_PARAM_DEST_XML] = with_tls_policy(xml, policy)
    if outgoing.paused:
        flags |= libvirt.VIR_MIGRATE_PAUSED
    if outgoing.auto_converge and migration_needs(xml).domain_type == KVM:
        flags |= libvirt.VIR_MIGRATE_AUTO_CONVERGE
    _send(connection, domain, outgoing, parameters, flags)


def _send(
    connection: libvirt.virConnect,
    domain: libvirt.virDomain,
    outgoing: MigrationParameters,
    parameters: dict[str, Any],
    flags: int,
) -> None:
    with without_resume(domain, outgoing.uri) if outgoing.no_resume else contextlib.nullcontext():
        try:
            domain.migrateToURI3(outgoing.uri, parameters, flags)
        except libvirt.libvirtError as error:
            if _PEER_LOST not in str(error) or not connection.isAlive():
                raise
            raise HypervisorError(
                f"the connection to libvirtd on {outgoing.node_name} was lost: check that node, "
                f"and the network between the nodes ({error})"
            ) from error


def abort(connection: libvirt.virConnect, name: str, generation: int) -> None:
    domain = _domain(connection, name, generation)
    if _operation(domain) != _OUT:
        return
    try:
        domain.abortJob()
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID:
            raise  # otherwise it has already ended


def close_cancelled(connection: libvirt.virConnect, name: str, generation: int) -> None:
    """Close the connections of a cancelled migration that does not end. QEMU closes only the first
    one, and waits for parallel ones for as long as the destination does not read.
    """
    domain, end_s = _domain(connection, name, generation), time.monotonic() + _CANCEL_S
    while ask_qemu(domain, "query-migrate").get("status") == "cancelling":
        if time.monotonic() > end_s:
            ask_qemu(domain, "yank", instances=[{"type": "migration"}])
            return
        time.sleep(_POLL_PERIOD_S)


def close_disk_connections(connection: libvirt.virConnect, name: str, generation: int) -> None:
    close_targets(_domain(connection, name, generation))


def delete_stale_targets(domain: libvirt.virDomain) -> None:
    """Delete what earlier migrations have left of their disk copies in a domain's QEMU."""
    if domain.isActive() and _operation(domain) != _OUT:
        delete_targets(domain)


def is_arrival_blocked(connection: libvirt.virConnect, name: str, generation: int) -> bool:
    """Return whether libvirt is waiting for an incoming domain's QEMU, before its guest can run.

    No call here waits for that QEMU. libvirt makes the domain persistent before it resumes it.
    """
    domain = find_domain(connection, name)
    try:
        if domain is None or domain.isPersistent() or tuple(domain.state()) != PAUSED_MIGRATING:
            return False
        metadata = metadata_of(domain)
        return metadata is not None and metadata.generation == generation and is_busy(domain)
    except libvirt.libvirtError as error:
        if error.get_error_code() not in _GONE:
            raise
        return False


def set_max_downtime(
    connection: libvirt.virConnect, name: str, generation: int, max_downtime_ms: int
) -> None:
    _domain(connection, name, generation).migrateSetMaxDowntime(max_downtime_ms, 0)


def transfer(connection: libvirt.virConnect, name: str) -> Transfer | None:
    domain = find_domain(connection, name)
    if domain is None:
        return None
    stats = _job(domain)
    if stats is None or stats.get("operation") != _OUT:
        return None
    return Transfer(
        bytes_done=int(stats.get("data_processed", 0)),
        bytes_total=int(stats.get("data_total", 0)),
        bytes_remaining=int(stats.get("data_remaining", 0)),
        iteration=int(stats.get("memory_iteration", 0)),
        bytes_per_s=float(stats.get("memory_bps", 0) + stats.get("disk_bps", 0)),
        serial_bytes=_serial_bytes(domain, stats),
        throttle_percent=int(stats.get("auto_converge_throttle", 0)),
    )


def _serial_bytes(domain: libvirt.virDomain, stats: Mapping[str, Any]) -> int:
    sent_bytes = int(stats.get("memory_normal_bytes", 0))
    if sent_bytes < _ASK_FROM_BYTES:
        return 0
    parallel = {"capability": "multifd", "state": True}
    return 0 if parallel in ask_qemu(domain, "query-migrate-capabilities") else sent_bytes


def has_left(stats: Mapping[str, Any]) -> bool:
    """Return whether a completed job, as libvirt's event describes it, migrated a domain away."""
    return stats.get("operation") == _OUT


def figures_of(stats: Mapping[str, Any]) -> MigrationFigures:
    """Return the statistics of a completed job from libvirt's event."""
    return MigrationFigures(
        total_ms=int(stats.get("time_elapsed", 0)),
        downtime_ms=int(stats.get("downtime", 0)),
        transferred_bytes=int(stats.get("data_processed", 0)),
    )


def _end_state(state: int, reason: int, operation: int | None) -> EndState:
    if state == libvirt.VIR_DOMAIN_SHUTOFF:
        # The start failed here, so the guest has never run.
        failed = reason == libvirt.VIR_DOMAIN_SHUTOFF_FAILED
        return EndState.NEVER_RAN if failed else EndState.DOWN
    if state == libvirt.VIR_DOMAIN_CRASHED:
        return EndState.DOWN
    if operation == _OUT:
        return EndState.MOVING
    if state != libvirt.VIR_DOMAIN_PAUSED:
        return EndState.RUNNING
    # An incoming guest is paused for one of the last two reasons until it has arrived.
    if operation == _IN and reason != libvirt.VIR_DOMAIN_PAUSED_USER:
        return EndState.INCOMING
    return _PAUSED.get(reason, EndState.RUNNING)


def _is_untouched_since_arrival(domain: libvirt.virDomain, *, arrived: bool) -> bool:
    """Return whether a paused domain with a read-only disk has not run since its migration.

    QEMU opens the disks of such a guest when it first runs. Up to 7.2 at least, migrating it again
    before that fails an assertion (``bdrv_inactivate_recurse``) if a disk is read-only, such as a
    CD or the cloud-init disk.
    """
    if domain.state()[0] != libvirt.VIR_DOMAIN_PAUSED:
        return False
    root = parse_xml(domain.XMLDesc(0))
    if root is None or root.find("./devices/disk/source/../readonly") is None:
        return False
    if arrived:
        return True
    # An agent that did not see the migration reads libvirt's statistics of the last job.
    try:
        flags = libvirt.VIR_DOMAIN_JOB_STATS_COMPLETED | libvirt.VIR_DOMAIN_JOB_STATS_KEEP_COMPLETED
        last = domain.jobStats(flags)
    except libvirt.libvirtError:
        return False
    return bool(last.get("operation") == _IN)


def _still_exists(domain: libvirt.virDomain) -> bool:
    """Return whether a domain has a definition or a process: without either it is about to
    disappear.
    """
    return bool(domain.isActive() or domain.isPersistent())


def _operation(domain: libvirt.virDomain) -> int | None:
    """Return the job that libvirt is running on a domain; None for no job."""
    stats = _job(domain)
    return None if stats is None else int(stats["operation"])


def _job(domain: libvirt.virDomain) -> dict[str, Any] | None:
    """Return libvirt's statistics of the job running on a domain; None for no job."""
    try:
        stats: dict[str, Any] = domain.jobStats(0)
    except libvirt.libvirtError as error:
        if error.get_error_code() in _GONE:
            return None
        # An incoming migration is the only job without statistics.
        if error.get_error_code() == libvirt.VIR_ERR_OPERATION_UNSUPPORTED:
            return {"operation": _IN}
        if is_stuck_job_error(error):
            return {"operation": libvirt.VIR_DOMAIN_JOB_OPERATION_BACKUP}
        raise
    return stats if stats.get("type") in _ACTIVE_JOBS else None


def _domain(connection: libvirt.virConnect, name: str, generation: int) -> libvirt.virDomain:
    domain = find_domain(connection, name)
    if domain is None:
        raise DomainNotFound(f"this node has no domain {name!r}")
    check_generation(domain, name, generation)
    return domain


def _blocker(code: str, message: str) -> FieldError:
    return FieldError("", code, message)
