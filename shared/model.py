"""Defines the records that are stored in etcd, sent to agents and rendered as JSON.

Every field has a default or has existed from the first release on, so that a reader of release N
understands a record of N-1. Enums decode unknown values as UNKNOWN. Constraints of a single field
are declared here, and appear in the API's schema; rules across fields are in
``controlplane/services/spec/validation.py``. A record is a tree and never part of a cycle, so the
garbage collector does not track records (``gc=False``): each one would lengthen its pauses.
"""

from __future__ import annotations

import math
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import force_setattr

from shared.enums import AttemptState as AttemptState
from shared.enums import NodeState as NodeState
from shared.enums import ObservedPower as ObservedPower
from shared.enums import OperationState as OperationState
from shared.enums import Power as Power
from shared.enums import StepState as StepState
from shared.enums import VmPhase as VmPhase
from shared.errors import FieldError
from shared.journals.backups import BackupClaim
from shared.journals.cloud_moves import Moved
from shared.journals.fencing import PoolLoss
from shared.journals.imports import OldSelf
from shared.journals.kinds import Journal
from shared.journals.migration import CopyFigures, Leftover, MigrationClaim
from shared.journals.peers import Counterpart, Transit
from shared.journals.standby_starts import SalvagedOn, StandbyStart
from shared.parts.adoption import Adoption
from shared.parts.attachments import (
    DiskOrigin,
    DiskState,
    PendingResume,
    Port,
    UnconfirmedTop,
    VirtualIps,
)
from shared.parts.cloud_instance import CloudInstance
from shared.parts.cluster.maintenance import NodeMaintenance
from shared.parts.containers import ContainerSpec, NextImage, ProgramStatus
from shared.parts.cpu_models import CpuModel
from shared.parts.deletion import Deletion
from shared.parts.expiry import Expiry
from shared.parts.failed_starts import FailedStarts
from shared.parts.firewall import GroupNames
from shared.parts.guest_requests import GuestRequest
from shared.parts.hardware import HardwareSpec, NicSlot
from shared.parts.inventory import Inventory
from shared.parts.live.changes import (
    CpuLimit,
    GrowthLimits,
    Link,
    LiveChange,
    MaxMemoryMib,
    MaxVcpus,
    MbitPerS,
)
from shared.parts.live.start_order import StartOrder
from shared.parts.machines import MachineIdentity, OtherMachine
from shared.parts.membership import Membership
from shared.parts.next_size import EarlierSize, NextSize
from shared.parts.nic_places import NicPlaces
from shared.parts.node_faults import NodeFault, NodeFaultKind
from shared.parts.node_power import NodeOff, NodePower, NodeWatchdog, ended_boot
from shared.parts.operation_spans import OperationSpans
from shared.parts.restores import NodeRecovery, Unproven, UnrecordedVm
from shared.parts.schedule_marks import ScheduleMarks
from shared.parts.spec_parts import (
    CDROMS_MAX,
    DEVICES_MAX,
    HOT_PLUG_PORTS,
    BootOrder,
    Cdrom,
    Cmdline,
    DeviceSpec,
    DiskGib,
    Firmware,
    GuestSpec,
    HaSpec,
    HotPlugPorts,
    HugePages,
    MemoryMib,
    MigrationSpec,
    NewDisk,
    PlacementSpec,
    Sockets,
    Vcpus,
)
from shared.parts.taints import Taint
from shared.text.mac_addresses import MacText, plain_mac
from shared.text.names import Labels, Name, OneLine

# Level 2 (0.2.0): sagas, migration claims, leftovers. Level 3 (0.4.0): images, volumes, networks.
# Level 4 (0.5.0): CPU models, CDs, hot-plug ports, power devices, tenants and accounts. Level 5
# (0.6.0): moves of disks and of stopped VMs, clones, standbys, spec.hardware, imports, overlay
# networks. Level 6 (0.7.0): CPU topology and the other fields that are new in 0.7. Level 7
# (0.8.0): those that are new in 0.8. Older readers would silently drop them.
SCHEMA_LEVEL = 7
DEFAULT_TENANT = "default"


class Term(Struct, frozen=True, order=True, array_like=True):
    """A leadership: (epoch, create revision of the leader key). Later terms compare greater."""

    epoch: int
    revision: int

    def __str__(self) -> str:
        return f"{self.epoch}.{self.revision}"


class Record(Struct, frozen=True, kw_only=True, gc=False):
    """A record with a key of its own in etcd."""

    id: str


class BootSpec(Struct, frozen=True, kw_only=True, gc=False):
    """The guest's boot: by ``firmware`` from its first disk, or with a given kernel.

    ``kernel`` and ``initrd`` are names of artefacts on the nodes. ``secure_boot`` needs UEFI.
    ``order``: the kinds of device to boot from; by default the first disk, then the first CD.
    """

    firmware: Firmware = Firmware.BIOS
    kernel: Name | None = None
    initrd: Name | None = None
    cmdline: Cmdline = ""
    secure_boot: bool = False
    order: BootOrder = ()


class DiskSpec(NewDisk, frozen=True, kw_only=True, gc=False):
    """A disk with a known size."""

    size_gib: DiskGib


class DisksBefore(Struct, frozen=True, kw_only=True, gc=False):
    """A VM's disks before a change that its node has not made yet, so that it can be reverted;
    while it is, ``refused`` is the refused state, in case the node has made it after all.

    ``uefi_variables`` are the VM's, if the change replaces them, too. ``unconfirmed_top`` comes
    from the volume that the change attaches, and returns to it if the change is refused.
    """

    disks: tuple[DiskSpec, ...]
    state: DiskState
    refused: DiskState | None = None
    cdroms: tuple[Cdrom, ...] = ()
    uefi_variables: bytes | None = None
    tpm_replaced: bool = False
    unconfirmed_top: UnconfirmedTop | None = None


class NicSpec(Struct, frozen=True, kw_only=True, gc=False):
    """``address``: one from the network's subnet; without it, one is assigned if the network has a
    subnet.

    ``mac`` is accepted in any usual notation, and normalized. Linux names a NIC after its ``slot``:
    192 makes it ens192.

    ``groups`` are the tenant's security groups that filter its traffic. Without any, a new guarded
    NIC in an overlay network gets the group ``default``, unless it is ``unfiltered``.

    With ``link`` down, it has no carrier. ``mbit_per_s`` limits each direction; 0 for no limit.

    ``virtual_ips`` are further addresses from its network's range that it may use, and that other
    NICs of the tenant may share.
    """

    network: Name
    mac: MacText | None = None
    address: Annotated[str, Meta(max_length=45, pattern=r"^[0-9a-f.:]+$")] | None = None
    slot: NicSlot | None = None
    groups: GroupNames = ()
    unfiltered: bool = False
    link: Link = "up"
    mbit_per_s: MbitPerS = 0
    virtual_ips: VirtualIps = ()

    def __post_init__(self) -> None:
        if self.mac is not None:
            force_setattr(self, "mac", plain_mac(self.mac))


DISKS_MAX = 16
NICS_MAX = 8


class VmSpec(Struct, frozen=True, kw_only=True, gc=False):
    """The desired configuration of a VM. ``display``: the guest has a screen, which VNC shows.

    ``hot_plug_ports``: how many disks and NICs a running guest can get. ``cpu``: its CPU model
    from the next start on; by default the cluster's. ``cdroms``: the guest boots from the first one
    while its first disk is empty. ``devices``: passthrough devices. ``hugepages_mib``: the size of
    the huge pages that its memory consists of. ``sockets``: the vCPUs are the cores of this many
    CPU sockets; null makes each vCPU a socket. New VMs get 1. ``container`` is set if the first
    disk has a container image.

    From its next start on, the running guest can grow to ``max_vcpus`` and ``max_memory_mib``.
    ``cpu_limit``: it gets at most the time of this many CPUs; 0 for no limit.
    """

    vcpus: Vcpus
    memory_mib: MemoryMib
    boot: BootSpec = BootSpec()
    power: Power = Power.RUNNING
    disks: Annotated[tuple[DiskSpec, ...], Meta(max_length=DISKS_MAX)] = ()
    nics: Annotated[tuple[NicSpec, ...], Meta(max_length=NICS_MAX)] = ()
    placement: PlacementSpec = PlacementSpec()
    ha: HaSpec = HaSpec()
    migration: MigrationSpec = MigrationSpec()
    guest: GuestSpec = GuestSpec()
    display: bool = True
    hot_plug_ports: HotPlugPorts = HOT_PLUG_PORTS
    cpu: CpuModel | None = None
    cdroms: Annotated[tuple[Cdrom, ...], Meta(max_length=CDROMS_MAX)] = ()
    devices: Annotated[tuple[DeviceSpec, ...], Meta(max_length=DEVICES_MAX)] = ()
    hugepages_mib: HugePages = 0
    hardware: HardwareSpec = HardwareSpec()
    sockets: Sockets | None = None
    container: ContainerSpec | None = None
    max_vcpus: MaxVcpus | None = None
    max_memory_mib: MaxMemoryMib | None = None
    cpu_limit: CpuLimit = 0.0

    @property
    def vcpu_slots(self) -> int:
        """The vCPUs of the guest's topology, present or not."""
        return max(self.vcpus, self.max_vcpus or 0)

    @property
    def socket_count(self) -> int:
        """The sockets that the guest sees. A size from before a rollback or a cluster restore may
        not be a multiple of ``sockets``; the guest then gets fewer, so that it still starts.
        """
        return math.gcd(self.vcpu_slots, self.sockets or self.vcpu_slots)


class Condition(Struct, frozen=True, kw_only=True, gc=False):
    type: str
    status: bool
    reason: str = ""
    message: str = ""
    since: datetime


class Attempt(Struct, frozen=True, kw_only=True, gc=False):
    """One attempt to run a VM on a node; its generation is never used again.

    ``alone``: no earlier start on the node can still be carried out late. ``ran``: its guest was
    seen to run before it ended, at ``ended_at``. Records from before 0.5 prove none of these.
    ``uefi_saved``: the record has the UEFI variables that its guest left behind; ``tpm_saved``:
    the node has no newer TPM state than the control plane. ``arrived``: its guest started on
    another node, or may have, so it can have connections that this node has not tracked.
    """

    generation: int
    node: str
    boot_id: str
    state: AttemptState
    permitted_at: datetime
    alone: bool = False
    ran: bool = False
    ended_at: datetime | None = None
    uefi_saved: bool = False
    tpm_saved: bool = False
    arrived: bool = False


class Problem(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """An error in the format of RFC 9457 (``application/problem+json``); also stored in records.

    ``reason`` tells apart the causes of one ``code``, where clients need that.
    """

    type: str
    title: str
    status: int
    code: str
    detail: str = ""
    request_id: str = ""
    retryable: bool = False
    errors: tuple[FieldError, ...] = ()
    reason: str = ""


class VmStatus(Struct, frozen=True, kw_only=True, gc=False):
    """The observed state of a VM. ``generation`` is the highest that was assigned.

    ``power_seen`` is from the last report about ``attempt`` or about the bound node.
    ``observed_revision`` is the record revision that the agent's last report answers. ``crashes``
    counts failed attempts in a row, and ``not_before`` delays the next one. ``logs_on``: earlier
    nodes that still hold part of the console log, oldest first. ``has_run``: a guest may have
    written to its disks, which are never recreated after that; None in records from before level 2
    (see ``may_have_run``). ``disk_change`` is the last one that its node has made. ``kept_gib`` is
    the size, by pool, of retained files that its guest does not write to any more.
    ``virtualization`` is its guest's, and ``cpu`` the model of the guest's last start; empty for
    those from before 0.5. ``locked_since``: every start since then was refused, because a disk was
    locked. ``backup`` is the backup or restore in progress. ``rests_on`` is the node on which the
    VM is proven stopped: nothing of it runs, can still start or works on its disks; empty without
    such proof. ``failed_on`` are the nodes that have failed to start it since it ran last.
    ``standby_on`` is the node on which it would start from its standby unasked, if its own were
    proven off now.
    """

    node: str | None = None
    generation: int = 0
    attempt: Attempt | None = None
    power_seen: ObservedPower = ObservedPower.ABSENT
    observed_revision: int = 0
    answered_request: int = 0
    addresses: tuple[str, ...] = ()
    conditions: tuple[Condition, ...] = ()
    crashes: int = 0
    not_before: datetime | None = None
    fault: Problem | None = None
    migration: MigrationClaim | None = None
    leftovers: tuple[Leftover, ...] = ()
    logs_on: tuple[str, ...] = ()
    has_run: bool | None = None
    disk_change: int = 0
    kept_gib: dict[str, int] = {}
    unproven: Unproven | None = None
    virtualization: str = ""
    cpu: str = ""
    locked_since: datetime | None = None
    backup: BackupClaim | None = None
    rests_on: str = ""
    failed_on: tuple[FailedStarts, ...] = ()
    standby_on: str = ""
    standby_start: StandbyStart | None = None
    salvaged: tuple[SalvagedOn, ...] = ()
    earlier_sizes: tuple[EarlierSize, ...] = ()
    # With this, a missing record of its TPM is a loss, and no first start.
    had_tpm: bool = False
    # The NICs that its guest has and a restored record lacks, reserved until the next start. Like
    # ``NodeRecovery.vms``, this is written at every schema level: release 0.7 ignores it.
    unrecorded_nics: UnrecordedVm | None = None
    program: ProgramStatus | None = None
    resume: PendingResume | None = None
    growth_limits: GrowthLimits | None = None
    start_order: StartOrder | None = None
    # The guest that is shut down for maintenance: its end does not change the desired power.
    held_generation: int = 0
    # The disks whose files are all encrypted, according to their headers.
    encrypted_disks: tuple[str, ...] = ()
    # The MACs whose security groups a person has set since a restore, each with that epoch.
    groups_set: tuple[tuple[str, int], ...] = ()


class Vm(Record, frozen=True, kw_only=True):
    """``ports`` match the spec's NICs, one for each; a VM from before 0.4 has none recorded.

    ``seed`` is the id of its cloud-init data; None if it has none. A ``protected`` VM cannot be
    deleted. ``adoption``: others have made its domain. ``flavor`` is the name of the one that it
    was made with. ``uefi_variables`` are the guest's, compressed by its agent. ``uefi_restored``:
    they came with restored disks, and replace those on its node at its next start.
    ``generation_id`` is the VM generation ID that the guest sees; empty without that device.
    ``member`` is set while it belongs to a VM group. A VM at a ``cloud`` has no disks or NICs in
    its spec, whose power is always stopped: so nothing places or starts it here. An operation
    deletes a ``temporary`` VM, which no schedule, backup plan or standby selects.
    """

    name: Name
    tenant: str = DEFAULT_TENANT
    description: OneLine = ""
    labels: Labels = {}
    created_at: datetime
    updated_at: datetime
    spec: VmSpec
    domain_name: str
    domain_uuid: str
    ports: tuple[Port, ...] = ()
    nic_places: NicPlaces = NicPlaces()
    # The MACs of removed NICs that QEMU may still have. They stay in the spec with their link down.
    leaving_nics: tuple[str, ...] = ()
    live_change: LiveChange | None = None
    origins: tuple[DiskOrigin, ...] = ()
    seed: str | None = None
    flavor: str | None = None
    next_size: NextSize | None = None
    next_image: NextImage | None = None
    disks: DiskState = DiskState()
    disks_before: DisksBefore | None = None
    protected: bool = False
    temporary: bool = False
    adoption: Adoption | None = None
    uefi_variables: bytes = b""
    uefi_restored: bool = False
    generation_id: str = ""
    old_self: OldSelf | None = None
    moved: Moved | None = None
    transit: Transit | None = None
    # Its mark while a peer's recovery plan replicates it, and its original after a failover.
    replicated_to: Counterpart | None = None
    recovered_from: Counterpart | None = None
    # For cloud-init, if not the VM's id: that of a VM that has come from another cluster.
    instance_id: str = ""
    member: Membership | None = None
    cloud: CloudInstance | None = None
    expiry: Expiry | None = None
    request: GuestRequest | None = None
    request_number: int = 0
    scheduled: ScheduleMarks | None = None
    deleting: bool = False
    # Set while it is ``deleting``, if its disks are kept for an undelete.
    deletion: Deletion | None = None
    status: VmStatus = VmStatus()


class Node(Record, frozen=True, kw_only=True):
    """``boot_id`` is ``off X`` while the node is proven off since boot X; ``off`` has the proof.

    ``lost``: a person has stated that it never returns, and its records are being cleared away.
    ``hands_off``: its cordon also forbids switching it off. ``left_at``: its agent was stopped
    cleanly then, as by a reboot, and has not connected since. ``faults`` keep a connected node from
    running guests; agents before 0.5 report none. ``standby_gib`` is the space that its pools have
    allocated to standbys. ``ovn_behind_since``: it has not applied a change of overlay networks.
    ``failing_parts`` are the ids of the parts in its ``NodeHardware`` for which new VMs avoid it.
    ``machine`` is the hardware on which ``boot_id`` runs; None until an agent has reported it.
    ``cordoned_by`` is the principal who gave ``cordon_reason``; empty for a cordon from before 0.8.
    """

    name: Name
    labels: Labels = {}
    created_at: datetime
    updated_at: datetime
    state: NodeState = NodeState.SILENT
    state_since: datetime
    cordoned: bool = False
    cordon_reason: str = ""
    cordoned_by: str = ""
    address: str = ""
    boot_id: str = ""
    inventory: Inventory | None = None
    foreign_domains: tuple[str, ...] = ()
    recovery: NodeRecovery = NodeRecovery()
    off: NodeOff | None = None
    power: NodePower | None = None
    lost: bool = False
    hands_off: bool = False
    left_at: datetime | None = None
    taints: tuple[Taint, ...] = ()
    faults: tuple[NodeFault, ...] = ()
    standby_gib: dict[str, int] = {}
    ovn_behind_since: datetime | None = None
    failing_parts: tuple[str, ...] = ()
    machine: MachineIdentity | None = None
    other_machine: OtherMachine | None = None
    # By the id of a peer: the last boot on which the VMs that it replicates may start.
    acknowledged: dict[str, str] = {}
    watchdog: NodeWatchdog | None = None
    pool_loss: PoolLoss | None = None
    maintenance: NodeMaintenance | None = None
    # The number of guests that read files from backups here. Their memory counts as allocated.
    helpers: int = 0

    @property
    def is_off(self) -> bool:
        """Whether the node is proven off, so that no guest runs there."""
        return ended_boot(self.boot_id) is not None

    @property
    def last_boot_id(self) -> str:
        """The ID of the node's last known boot, also while the node is off."""
        return ended_boot(self.boot_id) or self.boot_id

    @property
    def libvirt_down_since(self) -> datetime | None:
        """When libvirt stopped answering the node's agent; None while it answers."""
        unreachable = NodeFaultKind.LIBVIRT_SILENT
        return next((fault.since for fault in self.faults if fault.kind is unreachable), None)

    @property
    def unreachable_since(self) -> datetime | None:
        """When the reports on the node's guests ended; None while they come.

        Guests may still be running: either the agent is unreachable, or libvirt does not answer it.
        """
        return self.state_since if self.state is NodeState.SILENT else self.libvirt_down_since

    @property
    def shared_pools(self) -> frozenset[str]:
        """The node's pools that hold the same files on other nodes."""
        pools = () if self.inventory is None else self.inventory.pools
        return frozenset(pool.name for pool in pools if pool.shared)

    @property
    def usable_shared_pools(self) -> frozenset[str]:
        """Those that respond and have the right marker, so that it can take over their disks."""
        pools = () if self.inventory is None else self.inventory.pools
        return frozenset(pool.name for pool in pools if pool.shared and not pool.unavailable)


class OperationStep(Struct, frozen=True, kw_only=True, gc=False):
    """``no_return``: once this step is done the operation only goes forward, and cannot be
    cancelled.
    """

    name: str
    state: StepState = StepState.PENDING
    at: datetime | None = None
    no_return: bool = False


class Operation(Record, frozen=True, kw_only=True):
    """An accepted change and its progress: the journal, and the client's view.

    Two fields tie it to evidence that it is done: ``request_number`` (its one-shot request) and
    ``generation_floor`` (only attempts above that one count). ``saga`` is set for work in named
    steps with undo; ``undoing`` is its direction. ``parent`` is the operation that started this
    one. ``notes`` are sentences for the user about work that was skipped on purpose.
    ``target_name`` is the target's name at the start; empty below schema level 4. ``trace`` is the
    trace id of the request that started it, which the log lines about it have. ``spans`` is
    set while traces are exported, from schema level 6 on. ``automatic``: no client has requested
    the saga, so holds on automation apply to its steps. ``copied`` is set once a direct copy has
    ended.
    """

    kind: str
    target: str
    tenant: str = DEFAULT_TENANT
    state: OperationState = OperationState.PENDING
    phase: str = ""
    steps: tuple[OperationStep, ...] = ()
    error: Problem | None = None
    by: str
    created_at: datetime
    updated_at: datetime
    deadline_at: datetime
    request_number: int = 0
    generation_floor: int = 0
    saga: Journal | None = None
    undoing: bool = False
    parent: str | None = None
    notes: tuple[str, ...] = ()
    target_name: str = ""
    trace: str = ""
    spans: OperationSpans | None = None
    automatic: bool = False
    copied: CopyFigures | None = None
