"""Defines the hypervisor port, which the libvirt and the simulated driver implement.

Every call that acts on a domain takes the expected generation: the driver reads the domain's
metadata right before it acts, and raises GenerationMismatch if the two differ. No call blocks the
event loop. Both drivers pass ``tests/contract/test_hypervisor.py``.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from agent.hypervisor.domain_definition import DomainDefinition as DomainDefinition
from agent.hypervisor.keys import NodeKeys
from agent.hypervisor.pools import NodePools
from agent.hypervisor.tpms import GuestTpms
from shared.errors import FieldError, HypervisorError
from shared.journals.migration import EndState, MigrationFigures
from shared.messages.foreign_domains import ForeignDomain
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import DestinationQuestion, KsmReport, SourceCheck
from shared.messages.samples import Sample
from shared.model import ObservedPower
from shared.parts.attachments import BridgeFacts, PoolFile, Port, UsedSubnet
from shared.parts.inventory import (
    CpuFacts,
    DeviceFacts,
    ForeignLoad,
    HugePageFacts,
    NumaCell,
    PoolFacts,
)
from shared.parts.ovn import OvnFacts
from shared.parts.spec_parts import Firmware
from shared.parts.virtualization import KvmFinding

if TYPE_CHECKING:
    from agent.hypervisor.hot_plug import HotPlug
    from agent.hypervisor.memory import GuestMemory

# The firmware writes several variables in a row, and a part of them may not boot.
UEFI_QUIET_S = 2.0


class UefiVariables(Struct, frozen=True):
    """The file with a guest's UEFI variables, as it was written last."""

    written_at: float
    content: bytes


class DomainInfo(Struct, frozen=True, kw_only=True):
    """One domain. ``vm_id`` is None for a foreign domain, which has no NovaCron metadata.

    ``power`` is RUNNING, PAUSED, STOPPED (destroyed, or never started), SHUT_OFF (the guest powered
    itself off), CRASHED, or UNKNOWN. ``load`` is set for running foreign domains, and
    ``virtualization``, libvirt's domain type, for NovaCron's. ``reboots`` counts the guest's
    reboots since the driver started. ``rebooted``: it is STOPPED because its guest has rebooted
    while it was armed, or nobody saw whether that was a reboot or a power-off. ``size``: the vCPUs
    and MiB of memory that NovaCron has defined it with; None if unknown. ``migrated``: libvirt says
    that it is paused or stopped because of a migration. ``starting``: libvirt is still starting it,
    or preparing it for an incoming migration, so ``power`` is no result yet. ``start_error``: why
    it is CRASHED, if libvirt has given up its start. ``io_error``: a failed disk request paused it.
    ``powered_off``: it is SHUT_OFF, this driver saw its guest power off, and saw no press of its
    power button since it booted. ``has_helper``: it does not run, but the helper of a merge during
    its last run may still write to its backing files.
    """

    name: str
    uuid: str
    vm_id: str | None
    generation: int
    power: ObservedPower
    load: ForeignLoad | None = None
    reboots: int = 0
    rebooted: bool = False
    powered_off: bool = False
    migrated: bool = False
    starting: bool = False
    io_error: bool = False
    has_helper: bool = False
    start_error: HypervisorError | None = None
    size: tuple[int, int] | None = None
    virtualization: str = ""


class HypervisorFacts(Struct, frozen=True, kw_only=True):
    """``pool_faults`` say why pools cannot be used now, ``stalled_pools`` why guests wait."""

    cpus: int
    memory_mib: int
    cpu: CpuFacts
    numa: tuple[NumaCell, ...]
    pools: tuple[PoolFacts, ...]
    pool_faults: dict[str, str] = {}
    stalled_pools: dict[str, str] = {}
    pool_roots: tuple[str, ...] = ()
    configured_pools: dict[str, str] = {}
    disk_leases: bool = False
    networks: tuple[str, ...]
    bridges: tuple[BridgeFacts, ...]
    subnets: tuple[UsedSubnet, ...] = ()
    artefacts: tuple[str, ...]
    machine_types: tuple[str, ...]
    machine_type: str = ""
    virtualization: str
    libvirt_version: str
    qemu_version: str
    migration_tls: bool = False
    firmwares: tuple[Firmware, ...] = ()
    tpm: bool = False
    secure_boot: bool = False
    kvm: KvmFinding | None = None
    spare_cpus: int = 0
    spare_memory_mib: int = 0
    devices: tuple[DeviceFacts, ...] = ()
    hugepages: tuple[HugePageFacts, ...] = ()
    ovn: OvnFacts | None = None
    addresses: tuple[str, ...] = ()
    ipv6_addresses: tuple[str, ...] = ()
    limits_cpu: bool = False
    limits_nics: bool = False
    ksm: bool = False


class MigrationEnd(Struct, frozen=True, kw_only=True):
    """The domain on one side of a migration, as libvirt reports it.

    ``resumed_by_libvirt``: libvirt paused the guest for the switchover, then resumed it by itself.
    """

    generation: int
    state: EndState
    resumed_by_libvirt: bool = False


class MigrationParameters(Struct, frozen=True, kw_only=True):
    """Parameters of a migration to start. ``uri`` leads to the destination's libvirt, through a
    relay.

    ``copied`` are the names of the spec's disks whose data is copied along; ``by_file``: only their
    last files, since what lies below is there. ``paused``: the guest stays paused on its new node
    until it is resumed there. ``connections``: how many may carry its memory.
    ``auto_converge``: QEMU may throttle the guest, unless that is emulated. ``no_resume``: libvirt
    never resumes the guest here after the switchover; that costs a short pause at the beginning,
    and the leases of its disks.
    """

    definition: DomainDefinition
    uri: str
    address: str
    node_name: str
    layout: DestinationLayout
    copied: tuple[str, ...]
    by_file: bool = False
    tls: bool
    paused: bool
    connections: int = 1
    auto_converge: bool = False
    no_resume: bool = False


class Transfer(Struct, frozen=True, kw_only=True):
    """The progress of a running migration; ``iteration`` counts its passes over memory.

    ``serial_bytes`` is the memory that it has sent over a single connection, without empty pages.
    ``throttle_percent`` is the share of its CPU time that auto-converge takes from the guest.
    """

    bytes_done: int
    bytes_total: int
    bytes_remaining: int
    iteration: int
    bytes_per_s: float
    serial_bytes: int = 0
    throttle_percent: int = 0


class Caution(enum.Enum):
    """The uses of a file that prevent its deletion. KNOWN: only a certain use. POSSIBLE: also a
    likely one. ALL_POOLS, for files that NovaCron did not create: also a use that cannot be ruled
    out, and every pool of the node must answer first.
    """

    KNOWN = "known"
    POSSIBLE = "possible"
    ALL_POOLS = "all pools"


def deletion_order(files: Collection[PoolFile]) -> list[PoolFile]:
    """Return the order in which ``delete_unused`` deletes files."""
    if isinstance(files, list):
        return list(dict.fromkeys(files))
    return sorted({*files}, key=lambda file: (file.pool, file.name))


DomainListener = Callable[[str], None]


class GuestFirewalls(Protocol):
    """Enforces security groups and allows virtual IPs on bridges, with a filter for each NIC.

    ``define`` and ``layout`` of the hypervisor store a definition's filters too. Both raise
    HypervisorError if the node cannot enforce them.
    """

    def filters_bridges(self) -> bool:
        """Return whether the kernel applies filters to bridged traffic; needs no libvirt."""
        ...

    def has_filters(self, vm_id: str) -> bool: ...

    async def apply(self, definition: DomainDefinition, *, migrating: bool) -> None:
        """Make a VM's filters those of its definition, also in its running guest; takes seconds.

        Raises HypervisorError unless they are enforced then. While the guest is ``migrating``, its
        filters can change, but a NIC cannot get its first group.
        """
        ...

    async def remove_unused(self, vm_ids: Collection[str]) -> None:
        """Remove the filters that belong to none of these VMs, and that no domain refers to."""
        ...


class Hypervisor(Protocol):
    """``name`` is a domain name (``DomainInfo.name``). All methods raise HypervisorUnavailable."""

    @property
    def tpm(self) -> GuestTpms: ...

    @property
    def memory(self) -> GuestMemory: ...

    @property
    def hot_plug(self) -> HotPlug: ...

    @property
    def pools(self) -> NodePools: ...

    @property
    def keys(self) -> NodeKeys: ...

    @property
    def firewalls(self) -> GuestFirewalls: ...

    def answers(self) -> bool:
        """Return whether the connection to libvirt is up; it is given up after 20 s of silence."""
        ...

    async def try_guest(self) -> str:
        """Start a tiny guest and end it. Return why libvirt refuses it; empty if it starts.

        Raises HypervisorError if the test cannot be made, which says nothing about the node.
        """
        ...

    async def facts(self) -> HypervisorFacts: ...

    async def ksm(self) -> KsmReport: ...

    async def ovn(self) -> OvnFacts | None:
        """Return the present state of OVN; None on a node without it. Needs no libvirt, and raises
        nothing. Call it every second: a daemon is found to hang by comparing calls.
        """
        ...

    async def domains(self) -> tuple[DomainInfo, ...]:
        """Return all domains of the node, foreign ones too, sorted by name."""
        ...

    async def domain(self, name: str) -> DomainInfo | None: ...

    def take_migrated(self, name: str) -> bool:
        """Return, once, whether a migration has paused or ended a guest since it last ran here.

        This comes from libvirt's events, so it also covers a domain that is gone. It may be known
        some milliseconds later than the domain's state.
        """
        ...

    async def logged_migrations(self, names: Collection[str]) -> frozenset[str]:
        """Return the domains whose last guest here was ended by a migration, however long ago.

        Only those count that are gone, or whose reason libvirt has lost. Raises HypervisorError.
        """
        ...

    async def define(self, definition: DomainDefinition) -> None:
        """Define a stopped domain, or redefine it with a new generation.

        An adopted domain gets only the generation. Raises ArtefactMissing, and HypervisorError with
        libvirt's message.
        """
        ...

    async def start(self, name: str, generation: int) -> None:
        """Start a defined domain. Raises DomainNotFound, GenerationMismatch, HypervisorError.

        Raises SwitchUnavailable if Open vSwitch does not take a NIC, which may take 10 s. After
        HypervisorUnavailable the start may go on: see ``DomainInfo.starting``.
        """
        ...

    async def shutdown(self, name: str, generation: int, *, insist: bool = False) -> None:
        """Press the guest's power button; returns before the guest powers off. A paused guest is
        resumed. ``insist`` also asks qemu-guest-agent, which stops programs that ignore the button.
        """
        ...

    async def stop(self, name: str, generation: int) -> None:
        """Destroy the domain at once; does nothing when it is not running."""
        ...

    async def pause(self, name: str, generation: int) -> None: ...

    async def resume(self, name: str, generation: int) -> None: ...

    async def reboot(self, name: str, generation: int, *, insist: bool = False) -> None:
        """Ask the guest to reboot, in the same way as ``shutdown``; may be called again.

        Until ``end_reboot``, libvirt boots the guest again whenever it powers off.
        """
        ...

    async def end_reboot(self, name: str, generation: int) -> None:
        """Let the domain stop when its guest powers off; does nothing if it already would."""
        ...

    async def arm_reboot(self, name: str, generation: int) -> None:
        """Let the running guest's next reboot end it: its own, ``reboot`` or ``reset``."""
        ...

    async def disarm_reboot(self, name: str) -> None:
        """Take that back for any running domain, also a foreign one; a requested reboot goes on."""
        ...

    async def armed_reboots(self) -> tuple[str, ...]:
        """Return the names of the running domains that are armed or may be, sorted."""
        ...

    async def reset(self, name: str, generation: int) -> None:
        """Press the virtual machine's reset button."""
        ...

    async def undefine(self, name: str, generation: int, *, keep_log: bool = False) -> None:
        """Undefine a stopped domain, and delete its NVRAM, saved memory and console log.

        Seed and log go also if it does not exist. Raises HypervisorError while it runs.
        """
        ...

    async def flush_definitions(self) -> None:
        """Keep a power loss from bringing back a domain that a migration has undefined."""
        ...

    async def foreign_domains(self) -> tuple[ForeignDomain, ...]:
        """Describe each domain that could be adopted, sorted by name; slow."""
        ...

    async def mark(self, definition: DomainDefinition) -> None:
        """Add a VM's metadata to a domain that another tool created, whether it runs or not.

        Also disables its autostart; nothing else changes. Raises DomainNotFound, HypervisorError.
        """
        ...

    async def preserve(self, name: str, generation: int) -> bool:
        """Undo what another tool did to an adopted domain, if that would lose it or start it twice.

        Defines a running domain again that has no definition any more, as it was defined before;
        returns whether it did. One that migrates is left alone: its source has to be gone. Also
        disables its autostart, which ``unmark`` restores. Raises HypervisorError.
        """
        ...

    async def unmark(self, name: str, vm_id: str, *, autostart: bool) -> None:
        """Remove the metadata and restore autostart; does nothing if the domain is not that
        VM's.
        """
        ...

    async def release(self, definition: DomainDefinition, *, autostart: bool) -> None:
        """Make the domain of a VM that NovaCron has created libvirt's own, whether it runs or not.

        It gets a definition that needs neither the agent nor its directories, with ``autostart`` as
        given. The metadata is removed after that: an error before leaves a managed domain. Raises
        HypervisorError if nothing was released, and HypervisorUnavailable if that is unknown: then
        it can be repeated.
        """
        ...

    async def migration_end(self, name: str) -> MigrationEnd | None:
        """Return the state of a managed domain during a migration; None when it does not exist."""
        ...

    async def check_source(self, name: str, generation: int) -> SourceCheck:
        """Return what prevents a live migration of a running domain; changes nothing."""
        ...

    async def check_destination(
        self, name: str, question: DestinationQuestion
    ) -> tuple[FieldError, ...]:
        """Return what prevents a domain from moving to this node; changes nothing."""
        ...

    async def layout(self, definition: DomainDefinition) -> DestinationLayout:
        """Return this node's paths and bridges for a domain. Raises the same as ``define``."""
        ...

    async def migrate(self, name: str, generation: int, outgoing: MigrationParameters) -> None:
        """Migrate a running domain to another node; returns when libvirt reports the end.

        The migration continues when the caller is cancelled or its process dies. Check the domain
        on both nodes afterwards, after an error too. Raises HypervisorError.
        """
        ...

    async def abort_migration(self, name: str, generation: int) -> None:
        """Abort a domain's outgoing migration; does nothing when there is none."""
        ...

    async def close_cancelled_migration(self, name: str, generation: int) -> None:
        """Close the parallel connections of a cancelled migration that waits for its destination;
        does nothing to any other.
        """
        ...

    async def close_migration_disks(self, name: str, generation: int) -> None:
        """Close the connections over which a migration copies disks, which fails it."""
        ...

    async def delete_migration_targets(self, name: str, generation: int) -> None:
        """Delete the connections that a failed migration has left of its disk copies."""
        ...

    async def is_arrival_blocked(self, name: str, generation: int) -> bool:
        """Return whether libvirt is waiting for the QEMU of an incoming domain that has not run.

        Answers at once, even if that QEMU hangs.
        """
        ...

    async def transfer(self, name: str) -> Transfer | None:
        """Return the progress of a domain's outgoing migration; None when there is none."""
        ...

    async def set_max_downtime(self, name: str, generation: int, max_downtime_ms: int) -> None: ...

    async def figures(self, name: str) -> MigrationFigures | None:
        """Return the statistics of a domain's last migration from this node; None if unknown.

        Available once ``migrate`` has returned, unless libvirt never sends them.
        """
        ...

    async def retake_leases(self, name: str, generation: int) -> None:
        """Pause a running guest for a moment: libvirt acquires leases only when it resumes one."""
        ...

    async def pause_if_resumed(self, name: str, generation: int) -> bool:
        """Pause the domain if libvirt resumed it by itself; check and pause in one call.

        Returns whether it was paused.
        """
        ...

    async def ensure_volume(
        self, pool: str, volume: str, size_gib: int, *, make: bool = True, key: str = ""
    ) -> None:
        """Create a qcow2 volume, encrypted with ``key`` if given, unless it exists with that size.

        Raises HypervisorError for a missing pool or a volume of another size. With ``make=False``
        it raises DiskMissing for a missing volume, and accepts a larger one.
        """
        ...

    async def delete_volume(self, pool: str, volume: str, *, durable: bool = False) -> None:
        """Delete a volume, if it exists.

        With ``durable``, other nodes cannot find it afterwards, even if this one loses power.
        """
        ...

    async def delete_unused(
        self, files: Collection[PoolFile], caution: Caution, *, vm_id: str = ""
    ) -> tuple[str, ...]:
        """Delete volumes, except those still in use on this node; return why those stay.

        Uses by the domain of ``vm_id`` itself do not count. A list is deleted in its order. Raises
        HypervisorError.
        """
        ...

    async def volumes(self, pool: str) -> tuple[str, ...]:
        """Return the names of a pool's volumes, sorted."""
        ...

    async def put_seed(self, name: str, image: bytes) -> None:
        """Write or replace a domain's cloud-init disk.

        ``undefine`` deletes it, even if the domain does not exist.
        """
        ...

    async def uefi_variables(self, seen: Mapping[str, float]) -> dict[str, UefiVariables]:
        """Return the UEFI variables of domains that have changed since ``seen``, by domain.

        ``seen`` has a domain's last ``written_at``, or 0. Leaves out those that are just being
        written, and what would take too long: ask again. Never returns an erased or truncated file.
        """
        ...

    async def has_uefi_variables(self, name: str) -> bool:
        """Return whether a stopped domain's NVRAM file exists and is not erased or truncated."""
        ...

    async def put_uefi_variables(self, name: str, content: bytes) -> None:
        """Write or replace the UEFI variables of a domain that is stopped or not yet defined."""
        ...

    async def remove_networks(self, wanted: Collection[str]) -> None:
        """Remove NAT networks that are neither in ``wanted`` nor used by a domain.

        A network created for a domain after the call stays.
        """
        ...

    async def check_taps(
        self, name: str, generation: int | None, ports: tuple[Port, ...]
    ) -> str | None:
        """Return why a guest's NICs on Linux bridges carry no traffic; empty if they all do.

        First reattaches taps that their bridge has lost, and restarts the NAT networks of
        ``ports``; without ``generation`` it changes nothing. None if the check could not be made.
        Afterwards, listeners are called within seconds when a tap leaves its bridge or can return.
        """
        ...

    async def console_log(self, name: str, offset: int, limit_bytes: int) -> bytes:
        """Return part of a domain's serial console log; a negative offset counts from the end."""
        ...

    async def console_size(self, name: str) -> int:
        """Return the size of a domain's serial console log in bytes; 0 if it has none."""
        ...

    async def console_logs(self) -> tuple[str, ...]:
        """Return the sorted names of the domains that have a console log here, also former ones."""
        ...

    async def delete_console_log(self, name: str) -> None:
        """Delete a domain's console log on this node; does nothing when there is none."""
        ...

    async def samples(self) -> tuple[Sample, ...]:
        """Return one sample for each running VM (``object`` is its ID).

        Never waits for a hung domain: it is left out.
        """
        ...

    def listen(self, listener: DomainListener) -> None:
        """Call ``listener(domain name)`` on the event loop after each state change of a domain.

        An empty name means that events may be lost: read all domains again.
        """
        ...
