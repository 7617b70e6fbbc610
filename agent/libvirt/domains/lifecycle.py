"""Reads domains from libvirt, and starts, stops and changes them. Blocks; runs in the driver's
threads.

Every action reads the generation from the domain's metadata right before, on the same connection
and in the same thread.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator, Mapping

import libvirt
import libvirt_qemu
from lxml import etree

from agent.hypervisor.port import DomainInfo
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.hung import would_block, xml_of
from agent.libvirt.xml.domain import (
    BEGUN,
    LOADED_NOTE,
    LOADED_PREFIX,
    METADATA_NAMESPACE,
    METADATA_PREFIX,
    DomainMetadata,
    given_hugepages,
    parse_xml,
    read_metadata,
)
from agent.libvirt.xml.hardware import PLACEHOLDER
from shared.derived.states import RUNNING_POWERS
from shared.errors import DomainNotFound, GenerationMismatch, HypervisorError
from shared.model import ObservedPower
from shared.parts.inventory import ForeignLoad
from shared.text.units import KIB

DomainAct = Callable[[libvirt.virDomain], None]
Describe = Callable[[libvirt.virDomain, DomainInfo | None], DomainInfo | None]

# The possible actions of libvirt when a guest powers off.
_LIFECYCLE_ACTIONS = {
    "destroy": libvirt.VIR_DOMAIN_LIFECYCLE_ACTION_DESTROY,
    "restart": libvirt.VIR_DOMAIN_LIFECYCLE_ACTION_RESTART,
}
# Stores in a running domain its own action for a power-off, while a reboot replaces that.
_REBOOT_NAMESPACE = "https://novacron.dev/xmlns/reboot/1"
_REBOOT_PREFIX = "novacron-reboot"
_PRESS_POWER_BUTTON = '{"execute": "system_powerdown"}'

_RUNNING_STATES = frozenset(
    {
        libvirt.VIR_DOMAIN_RUNNING,
        libvirt.VIR_DOMAIN_BLOCKED,
        # Shutting down: the guest's memory and disks are still in use.
        libvirt.VIR_DOMAIN_SHUTDOWN,
    }
)
_PAUSED_STATES = frozenset({libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PMSUSPENDED})
# CRASHED: QEMU was killed or died, also while libvirtd was away. FAILED: QEMU could not be started,
# or closed its monitor. DAEMON: libvirtd itself ended it.
_CRASH_REASONS = frozenset(
    {
        libvirt.VIR_DOMAIN_SHUTOFF_CRASHED,
        libvirt.VIR_DOMAIN_SHUTOFF_FAILED,
        libvirt.VIR_DOMAIN_SHUTOFF_DAEMON,
    }
)
_MIGRATED = frozenset(
    {
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_MIGRATED),
        (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_MIGRATION),
        (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_POSTCOPY),
        (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_POSTCOPY_FAILED),
    }
)
PAUSED_MIGRATING = (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_MIGRATION)
_QUERY_STATUS = '{"execute": "query-status"}'
_STARTING = (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_STARTING_UP)
_IO_ERROR = (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_IOERROR)
_SUSPENDED = (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_USER)
# Marks a guest that an I/O error has paused, in case ``leases.py`` replaces libvirt's reason.
IO_ERROR_NOTE = "https://novacron.dev/xmlns/io-error/1"
# Tells NovaCron's snapshots with memory from other tools'. An agent that dies leaves it behind.
_SAVE_NOTE = "https://novacron.dev/xmlns/saving/1"
_SAVE_PREFIX = "novacron-saving"
_NO_METADATA = (libvirt.VIR_ERR_NO_DOMAIN_METADATA, libvirt.VIR_ERR_NO_DOMAIN)
# The ways in which a running guest stops.
_ENDS = frozenset({ObservedPower.SHUT_OFF, ObservedPower.CRASHED})
_FORGET_FLAGS = (
    libvirt.VIR_DOMAIN_UNDEFINE_MANAGED_SAVE
    | libvirt.VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
    | libvirt.VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
    # Otherwise libvirt deletes the keys in a TPM that another tool has added.
    | libvirt.VIR_DOMAIN_UNDEFINE_KEEP_TPM
)


def list_domains(
    connection: libvirt.virConnect, known: Mapping[str, DomainInfo], describe: Describe
) -> tuple[DomainInfo | None, ...]:
    """Return every domain, sorted by name; None stands for one that was deleted meanwhile.

    ``known`` are the results of the last call, by name.
    """
    return tuple(
        describe(domain, known.get(domain.name()))
        for domain in sorted(connection.listAllDomains(0), key=libvirt.virDomain.name)
    )


def hugepages_of_guests(connection: libvirt.virConnect) -> Iterator[tuple[int, int]]:
    """Yield the page size and the memory, both in MiB, of each running VM in huge pages.

    They come from NovaCron's metadata, which libvirt returns also for a QEMU that hangs.
    """
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        try:
            xml = domain.metadata(libvirt.VIR_DOMAIN_METADATA_ELEMENT, METADATA_NAMESPACE, 0)
        except libvirt.libvirtError as error:
            if error.get_error_code() not in _NO_METADATA:
                raise
            continue
        if (pages := given_hugepages(xml)) is not None:
            yield pages


def find_domain(connection: libvirt.virConnect, name: str) -> libvirt.virDomain | None:
    try:
        return connection.lookupByName(name)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
            raise
        return None


def describe(domain: libvirt.virDomain, before: DomainInfo | None = None) -> DomainInfo | None:
    """Return the state of a domain, or None once it is gone; ``before`` is its last known state.

    ``power`` is UNKNOWN for a stopped domain when libvirtd has forgotten the reason.
    """
    try:
        metadata = metadata_of(domain)
        state, reason = state_of(domain)
        power = observed_power(state, reason)
        runs = power in RUNNING_POWERS
        io_error = is_paused_by_io(domain, state, reason)
        load = _load_of(domain) if metadata is None and runs else None
        virtualization = ""
        if metadata is not None and runs:
            virtualization = _type_of(domain, metadata, power, before)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN:
            raise
        return None
    if metadata is not None and not metadata.started and power in _ENDS:
        power = ObservedPower.STOPPED
    return DomainInfo(
        name=domain.name(),
        uuid=domain.UUIDString(),
        vm_id=None if metadata is None else metadata.vm_id,
        generation=0 if metadata is None else metadata.generation,
        power=power,
        migrated=(state, reason) in _MIGRATED and (metadata is None or metadata.started or runs),
        starting=(state, reason) == _STARTING,
        io_error=io_error,
        load=load,
        virtualization=virtualization,
        size=None if metadata is None else metadata.size,
    )


def state_of(domain: libvirt.virDomain) -> tuple[int, int]:
    """Return libvirt's state and reason. A guest that was loaded from a memory file counts as
    paused by a user: libvirt gives it the reason of one that has migrated away.
    """
    state, reason = domain.state()
    if (state, reason) != PAUSED_MIGRATING:
        return state, reason
    try:
        if read_note(domain, LOADED_NOTE) is None:
            return state, reason
        # An agent that died may have left the note in a guest that migrates later.
        status = json.loads(libvirt_qemu.qemuMonitorCommand(domain, _QUERY_STATUS, 0))
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID:  # it has just stopped
            raise
        return state, reason
    return _SUSPENDED if status["return"]["status"] in ("paused", "running") else (state, reason)


def is_paused_by_io(domain: libvirt.virDomain, state: int, reason: int) -> bool:
    if (state, reason) != _SUSPENDED:
        return (state, reason) == _IO_ERROR
    try:
        return read_note(domain, IO_ERROR_NOTE) is not None
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID:  # it has just stopped
            raise
        return False


def _type_of(
    domain: libvirt.virDomain,
    metadata: DomainMetadata,
    power: ObservedPower,
    before: DomainInfo | None,
) -> str:
    """Return the domain type (kvm, qemu) of a running guest; empty while libvirt does not tell.

    It never changes within a generation, so it is read once. libvirt 11 returns no XML of a guest
    that is starting or migrating in, which is paused until then: the caller would wait for 30 s and
    get an error.
    """
    this = (domain.UUIDString(), metadata.generation)
    if before is not None and before.virtualization and (before.uuid, before.generation) == this:
        return before.virtualization
    if power is not ObservedPower.RUNNING or would_block(domain):
        return ""
    try:
        root = parse_xml(domain.XMLDesc(0))
    except libvirt.libvirtError as error:
        if error.get_error_code() == libvirt.VIR_ERR_NO_DOMAIN:
            raise
        return ""  # everything else about it is known
    return "" if root is None else str(root.get("type", ""))


def _load_of(domain: libvirt.virDomain) -> ForeignLoad:
    """Return the resources that a domain may use: its balloon may grow to its full memory."""
    _, memory_kib, _, vcpus, _ = domain.info()
    return ForeignLoad(name=domain.name(), vcpus=vcpus, memory_mib=-(-memory_kib // KIB))


def metadata_of(domain: libvirt.virDomain) -> DomainMetadata | None:
    """Return NovaCron's metadata of a domain, live if it runs; None for a foreign domain.

    A domain whose definition was copied from a managed one (virt-clone) is foreign.
    """
    try:
        xml = domain.metadata(libvirt.VIR_DOMAIN_METADATA_ELEMENT, METADATA_NAMESPACE, 0)
    except libvirt.libvirtError as error:
        if error.get_error_code() not in _NO_METADATA:
            raise
        return None
    metadata = read_metadata(xml)
    if metadata is not None and metadata.uuid not in ("", domain.UUIDString()):
        return None
    return metadata


def read_note(domain: libvirt.virDomain, namespace: str) -> str | None:
    """Return an additional metadata element that NovaCron stored in a running domain; None if
    absent.

    libvirt answers at once, even if the domain's QEMU hangs.
    """
    kind, live = libvirt.VIR_DOMAIN_METADATA_ELEMENT, libvirt.VIR_DOMAIN_AFFECT_LIVE
    try:
        return str(domain.metadata(kind, namespace, live))
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_DOMAIN_METADATA:
            raise
        return None


def write_note(domain: libvirt.virDomain, prefix: str, namespace: str, element: str | None) -> None:
    """Write or remove such an element. It disappears when the guest stops, and migrates with it."""
    kind, live = libvirt.VIR_DOMAIN_METADATA_ELEMENT, libvirt.VIR_DOMAIN_AFFECT_LIVE
    domain.setMetadata(kind, element, prefix, namespace, live)


def write_metadata(domain: libvirt.virDomain, attributes: Mapping[str, str] | None) -> None:
    """Write or remove NovaCron's metadata of a domain, whether it runs or not."""
    element = None
    if attributes is not None:
        element = etree.tostring(etree.Element("vm", dict(attributes)), encoding="unicode")
    # A domain that was undefined while it runs has no persistent definition any more.
    flags = libvirt.VIR_DOMAIN_AFFECT_CONFIG if domain.isPersistent() else 0
    if domain.isActive():
        flags |= libvirt.VIR_DOMAIN_AFFECT_LIVE
    domain.setMetadata(
        libvirt.VIR_DOMAIN_METADATA_ELEMENT, element, METADATA_PREFIX, METADATA_NAMESPACE, flags
    )
    flush_definitions()


def observed_power(state: int, reason: int) -> ObservedPower:
    """Translate a libvirt state; UNKNOWN for a stopped domain without a reason."""
    if state in _RUNNING_STATES:
        return ObservedPower.RUNNING
    if state in _PAUSED_STATES:
        return ObservedPower.PAUSED
    if state == libvirt.VIR_DOMAIN_CRASHED:
        return ObservedPower.CRASHED
    if state != libvirt.VIR_DOMAIN_SHUTOFF or reason == libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN:
        return ObservedPower.UNKNOWN
    if reason == libvirt.VIR_DOMAIN_SHUTOFF_SHUTDOWN:
        return ObservedPower.SHUT_OFF
    if reason in _CRASH_REASONS:
        return ObservedPower.CRASHED
    return ObservedPower.STOPPED


def act_on(connection: libvirt.virConnect, name: str, generation: int, act: DomainAct) -> None:
    """Call ``act`` with a domain of exactly that generation.

    Raises DomainNotFound, GenerationMismatch.
    """
    domain = find_domain(connection, name)
    if domain is None:
        raise DomainNotFound(f"this node has no domain {name!r}")
    check_generation(domain, name, generation)
    act(domain)


def check_generation(domain: libvirt.virDomain, name: str, generation: int) -> None:
    metadata = metadata_of(domain)
    if metadata is None:
        raise GenerationMismatch(f"domain {name!r} is not managed by NovaCron")
    if metadata.generation != generation:
        raise GenerationMismatch(
            f"domain {name!r} has generation {metadata.generation}, not {generation}"
        )


def define(connection: libvirt.virConnect, name: str, xml: str) -> None:
    """Define a domain, or redefine it while it is stopped."""
    domain = find_domain(connection, name)
    if domain is not None:
        if metadata_of(domain) is None:
            raise HypervisorError(f"domain {name!r} is not managed by NovaCron")
        destroy_crashed(domain)
        if domain.isActive():
            raise HypervisorError(f"domain {name!r} is running and cannot be redefined")
        # Otherwise libvirt would keep the reason for the last generation's stop, and the new one
        # would seem to have powered itself off before its first start.
        domain.undefineFlags(_FORGET_FLAGS | libvirt.VIR_DOMAIN_UNDEFINE_KEEP_NVRAM)
    put_definition(connection, xml)


def put_definition(connection: libvirt.virConnect, xml: str) -> None:
    """Define a domain from ``build_domain_xml``, and detach the placeholders of removed NICs."""
    domain = connection.defineXMLFlags(xml, libvirt.VIR_DOMAIN_DEFINE_VALIDATE)
    flush_definitions()
    placeholders = f"./devices/interface[@type='{PLACEHOLDER}']"
    if etree.fromstring(xml).find(placeholders) is None:
        return
    for nic in etree.fromstring(xml_of(domain, libvirt.VIR_DOMAIN_XML_INACTIVE)).iterfind(
        placeholders
    ):
        text = etree.tostring(nic, encoding="unicode")
        domain.detachDeviceFlags(text, libvirt.VIR_DOMAIN_AFFECT_CONFIG)


def undefine(connection: libvirt.virConnect, name: str, generation: int) -> None:
    domain = find_domain(connection, name)
    if domain is None:
        flush_definitions()  # An earlier call may have ended before its flush.
        return
    check_generation(domain, name, generation)
    destroy_crashed(domain)
    if domain.isActive():
        raise HypervisorError(f"domain {name!r} is running and cannot be undefined")
    domain.undefineFlags(_FORGET_FLAGS | libvirt.VIR_DOMAIN_UNDEFINE_NVRAM)
    # Both wait for libvirt's lock: after a start that came first, the guest runs undefined.
    if find_domain(connection, name) is not None:
        raise HypervisorError(f"domain {name!r} started while it was being undefined")
    flush_definitions()


def start(domain: libvirt.virDomain) -> None:
    destroy_crashed(domain)
    # A start always boots: a saved memory image belongs to another generation.
    domain.createWithFlags(libvirt.VIR_DOMAIN_START_FORCE_BOOT)
    _record_started(domain)


def _record_started(domain: libvirt.virDomain) -> None:
    """Record for an adopted domain that its next stop belongs to its current generation."""
    attributes = read_attributes(domain)
    if attributes.pop(BEGUN, None) is not None:
        write_metadata(domain, attributes)


def read_attributes(domain: libvirt.virDomain) -> dict[str, str]:
    """Return the attributes of a domain's metadata, which must exist."""
    xml = domain.metadata(libvirt.VIR_DOMAIN_METADATA_ELEMENT, METADATA_NAMESPACE, 0)
    return {str(key): str(value) for key, value in etree.fromstring(xml).items()}


def stop(domain: libvirt.virDomain) -> None:
    if domain.isActive():
        domain.destroyFlags(libvirt.VIR_DOMAIN_DESTROY_DEFAULT)


def shutdown(domain: libvirt.virDomain) -> None:
    resume(domain)
    domain.shutdownFlags(libvirt.VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN)


def pause(domain: libvirt.virDomain) -> None:
    domain.suspend()


def resume(domain: libvirt.virDomain) -> None:
    state, reason = domain.state()
    if state == libvirt.VIR_DOMAIN_PMSUSPENDED:
        domain.pMWakeup(0)  # the guest suspended itself
    elif state not in _RUNNING_STATES:
        domain.resume()
    if (state, reason) == PAUSED_MIGRATING and read_note(domain, LOADED_NOTE) is not None:
        write_note(domain, LOADED_PREFIX, LOADED_NOTE, None)


def reboot(domain: libvirt.virDomain) -> None:
    """Press the power button, and make libvirt boot the guest again after it has powered off.

    libvirt's own reboot does the same, but cannot be cancelled: a guest that ignored the button
    would boot again at its next power-off, however much later.
    """
    try:
        restart_at_power_off(domain)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_CONFIG_UNSUPPORTED:
            raise
        # An adopted domain whose definition says destroy on reboot.
        domain.reboot(libvirt.VIR_DOMAIN_REBOOT_ACPI_POWER_BTN)
        return
    press_power_button(domain)


def press_power_button(domain: libvirt.virDomain) -> None:
    libvirt_qemu.qemuMonitorCommand(domain, _PRESS_POWER_BUTTON, 0)


def is_asked_to_reboot(domain: libvirt.virDomain) -> bool:
    return read_note(domain, _REBOOT_NAMESPACE) is not None


def restart_at_power_off(domain: libvirt.virDomain) -> None:
    if not is_asked_to_reboot(domain):
        root = parse_xml(xml_of(domain))
        own = "destroy" if root is None else root.findtext("./on_poweroff", "destroy")
        write_note(domain, _REBOOT_PREFIX, _REBOOT_NAMESPACE, f"<reboot on_poweroff='{own}'/>")
    _set_on_poweroff(domain, "restart")


def end_reboot(domain: libvirt.virDomain) -> None:
    """Restore the domain's own action for a power-off, which ``reboot`` replaced."""
    note = read_note(domain, _REBOOT_NAMESPACE) if domain.isActive() else None
    if note is not None:
        _set_on_poweroff(domain, str(etree.fromstring(note).get("on_poweroff")))
        write_note(domain, _REBOOT_PREFIX, _REBOOT_NAMESPACE, None)


def _set_on_poweroff(domain: libvirt.virDomain, action: str) -> None:
    domain.setLifecycleAction(
        libvirt.VIR_DOMAIN_LIFECYCLE_POWEROFF,
        _LIFECYCLE_ACTIONS[action],
        libvirt.VIR_DOMAIN_AFFECT_LIVE,
    )


@contextlib.contextmanager
def saving(domain: libvirt.virDomain) -> Iterator[None]:
    """Mark a running domain while NovaCron writes its memory."""
    write_note(domain, _SAVE_PREFIX, _SAVE_NOTE, "<saving/>")
    try:
        yield
    finally:
        with contextlib.suppress(libvirt.libvirtError):  # the guest or libvirtd has ended
            write_note(domain, _SAVE_PREFIX, _SAVE_NOTE, None)


def saving_domains(connection: libvirt.virConnect) -> list[str]:
    """Return the names of the domains with that mark, without waiting for any QEMU."""
    names = []
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        with contextlib.suppress(libvirt.libvirtError):  # it has just stopped
            if read_note(domain, _SAVE_NOTE) is not None:
                names.append(domain.name())
    return names


def abort_save(connection: libvirt.virConnect, name: str) -> None:
    """Abort NovaCron's snapshot with memory, if any; libvirt deletes its file."""
    with contextlib.suppress(libvirt.libvirtError):  # the job or the guest has ended meanwhile
        domain = connection.lookupByName(name)
        operation = domain.jobStats(0).get("operation")
        is_snapshot = operation == libvirt.VIR_DOMAIN_JOB_OPERATION_SNAPSHOT
        if is_snapshot and read_note(domain, _SAVE_NOTE) is not None:
            domain.abortJob()


def destroy_crashed(domain: libvirt.virDomain) -> None:
    """Destroy the QEMU of a guest that crashed while libvirtd was away, as libvirtd would have
    done.
    """
    if domain.state()[0] == libvirt.VIR_DOMAIN_CRASHED and domain.isActive():
        domain.destroyFlags(libvirt.VIR_DOMAIN_DESTROY_DEFAULT)
