"""Defines the messages of ``Session``, the bidirectional stream between an agent and the leader.

Messages are small and rare. Each message to an agent carries the term, and for a VM its revision
and generation. The leader holds the last messages about each VM in memory, so the garbage collector
does not track them, as with records (``gc=False``).
"""

from __future__ import annotations

from msgspec import Struct

from shared.errors import FieldError
from shared.firmware.variable_store import PACKED_BYTES_MAX_IN_0_6
from shared.journals.migration import CopyFigures, EndState, MigrationFigures, MigrationStage
from shared.journals.peers import Counterpart, Departed
from shared.messages.hardware import HardwareReport
from shared.messages.pools import DesiredPools
from shared.messages.queries import Answer, MigrationPath, Query
from shared.messages.record_copies import RecordCopies
from shared.model import ObservedPower, Problem, Term, VmSpec
from shared.parts.attachments import DiskOrigin, DiskState, PendingResume, PoolFile, Port
from shared.parts.containers import ProgramStatus
from shared.parts.disk_moves import DiskMove, PivotRequest, PivotResult
from shared.parts.encryption.disk_keys import ChainFile, DesiredKey, DiskKey
from shared.parts.firewall import NicFirewall
from shared.parts.guest_requests import GuestRequest
from shared.parts.inventory import Inventory
from shared.parts.live.changes import LiveChange, LiveResult
from shared.parts.machines import MachineEvidence
from shared.parts.membership import Probe, ProbeResult
from shared.parts.nic_places import NicPlaces
from shared.parts.node_faults import ReportedFault
from shared.parts.tpm import DesiredTpm, FirmwareState, TpmReport
from shared.records.cloud_init import Seed
from shared.records.images import ImageOrder
from shared.text.open_enum import OpenEnum

PROTOCOL_LEVEL = 1

SESSION_METHOD = "/novacron.Agents/Session"

# A hello of a node with 500 domains and a full inventory is 200 kB; the limit leaves headroom.
MESSAGE_BYTES_MAX = 4 * 1024 * 1024
# The most VMs in one message: a message costs more than its content, and a new leader sends the
# desired state of every VM.
TOGETHER_MAX = 50


class Intent(OpenEnum):
    """The work that the agent has with one VM."""

    RUN = "run"
    PAUSE = "pause"
    STOP = "stop"
    REMOVE = "remove"
    RECEIVE = "receive"  # it is arriving: follow only the migration's order
    LEAVE = "leave"  # it has left: delete all of the named generation
    WATCH = "watch"  # a domain of others: only report it
    ADOPT = "adopt"  # mark a domain of others as managed, under the generation
    RELEASE = "release"  # remove that mark, and forget the domain
    UNKNOWN = "unknown"


class MigrationRole(OpenEnum):
    SOURCE = "source"
    DESTINATION = "destination"
    UNKNOWN = "unknown"


class DestinationLayout(Struct, frozen=True, kw_only=True, gc=False):
    """The destination's paths and bridges for the domain's XML; ``disk_paths`` match the spec's
    disks. So does ``direct_disks``, which says whether each uses direct I/O; 0.6 leaves it empty.
    ``tls_policy`` is a GnuTLS configuration with which its QEMU can receive any amount of memory.
    ``disk_chains`` has the backing chain of each encrypted disk in a directory, by its name.
    """

    kernel_path: str | None
    initrd_path: str | None
    disk_paths: tuple[str, ...]
    bridges: tuple[str, ...]
    console_log_path: str
    seed_path: str | None = None
    cdrom_paths: tuple[str | None, ...] = ()
    direct_disks: tuple[bool, ...] = ()
    tls_policy: str | None = None
    disk_chains: dict[str, tuple[ChainFile, ...]] = {}


class MigrationTarget(Struct, frozen=True, kw_only=True, gc=False):
    """The prepared target of a migration; the token opens its relay once, and is stored nowhere.

    ``fetched_bytes`` is the size of the backing files that were copied before the guest moves.
    ``over_images`` has, by disk, the image over which it lies there. The source copies only a
    disk's own file if all lie over the same images at both ends, and whole disks otherwise.
    """

    node_name: str
    address: str
    relay: str
    token: str
    tls: bool
    layout: DestinationLayout
    fetched_bytes: int = 0
    over_images: dict[str, str] = {}
    # Set by the leader if ``address`` is in the migration network.
    path: MigrationPath | None = None

    def __repr__(self) -> str:
        return f"MigrationTarget(node_name={self.node_name!r}, …)"  # the token stays out of logs


class ForeignNode(Struct, frozen=True, gc=False):
    """A node of another cluster: the identity in its certificate, and the CAs that may sign it."""

    identity: str
    ca: str


class FilesOffer(Struct, frozen=True, kw_only=True, gc=False):
    """The relay of the source where a destination can read the backing files of a VM's disks.

    ``tokens`` are by the relays' names. Each admits the destination once, and is stored nowhere.
    A ``direct`` offer has one token, which opens only its files and is replaced once it is used.
    Otherwise the tokens lead to the source's libvirtd.
    """

    relay: str
    tokens: dict[str, str]
    direct: bool = False
    # The node that offers, if it belongs to another cluster.
    foreign: ForeignNode | None = None
    # Set by the leader if ``relay`` is in the migration network.
    path: MigrationPath | None = None

    def __repr__(self) -> str:
        return f"FilesOffer(relay={self.relay!r}, …)"  # the tokens stay out of logs


class MigrationOrder(Struct, frozen=True, kw_only=True, gc=False):
    """A node's part in a VM's open migration; each stage is sent until it is answered.

    ``generation`` is the claim's, for the destination in its boot ``boot_id``. ``peer`` is the
    other node's name. The source gets ``target`` once the destination is ready; before that, a
    destination that has files to copy gets ``files``. ``purge``: the VM is being deleted, with its
    console log. ``over_images`` are the copied disks to lay over images; only a destination whose
    agent has announced it gets any. ``fetch`` and ``left_files``: see ``Leftover``.
    ``rebalances``, ``auto_converge`` and ``max_downtime_ms``: see ``MigrationClaim``.
    """

    operation: str
    role: MigrationRole
    stage: MigrationStage
    generation: int
    source_generation: int
    boot_id: str
    peer: str
    copied: tuple[str, ...] = ()
    over_images: tuple[str, ...] = ()
    purge: bool = False
    timeout_s: float = 300.0
    target: MigrationTarget | None = None
    files: FilesOffer | None = None
    fetch: str = ""
    left_files: tuple[PoolFile, ...] = ()
    rebalances: bool = False
    # Memory files of snapshots, which are copied and deleted like the disks ``copied``.
    memory: tuple[PoolFile, ...] = ()
    # Both nodes can copy those files directly.
    direct: bool = False
    connections: int = 1
    auto_converge: bool = False
    max_downtime_ms: int = 0


class MigrationReport(Struct, frozen=True, kw_only=True, gc=False):
    """A node's progress with an order's stage, and the state of its end of the migration.

    ``over``: the source's job has ended, and it never begins one (again). ``settled``: the stage is
    complete. ``fault`` is why it cannot be.
    """

    generation: int
    role: MigrationRole
    stage: MigrationStage
    end: EndState
    over: bool = False
    settled: bool = False
    target: MigrationTarget | None = None
    fault: Problem | None = None
    figures: MigrationFigures | None = None
    files: FilesOffer | None = None


class VmReport(Struct, frozen=True, kw_only=True, gc=False, tag="report"):
    """An agent's report on one VM, made under the VM's lock: never in the middle of an action.

    ``generation`` is the reported attempt; with ``permit_used`` the agent never starts that
    generation (again), so that "not running" is the end of the attempt; nor does it start any up to
    ``highest_used``. ``revision`` is that of the answered desired state, 0 if the agent has
    received none since it started; ``epoch`` is that revision's, or the accepted one at the time of
    the report (0 from agents that do not send it). ``removed``: the node has nothing left of the
    VM. ``disk_change`` is the last change of its disks that was made, or the one that failed with
    ``disk_fault``. ``disks_went_on``: that change cannot be reverted, since the guest writes to its
    new files after all. ``merged_files`` were merged into their backing files. ``kept_gib``
    (retained size) is as in ``VmStatus``, None before the first measurement; ``addresses`` are
    those that the guest reports, None before its first report. ``request_fault`` is why the last
    answered request had no effect.

    ``virtualization`` is that of a running guest; empty from agents before 0.5.

    ``differences`` are those between libvirt's domain and the VM's record, None before the first
    comparison; ``let_go`` are disks that the guest released after their detaching had failed;
    ``disk_files`` are the files of disks whose guest writes to another file than the recorded one.

    ``kept_files`` say which files stay, since others need them: those of a VM that is ``removed``,
    or those that the last change of its disks gave up.

    ``uefi_variables`` are as in ``Vm``, None if the record has them already. ``keeps_managed``: the
    node was to release the VM, and has refused that because of ``fault``. ``missed_moves`` of disks
    were made after the backup that the record comes from. ``rebooted``: the guest's reboot has
    ended it, or may have; see ``Desired.ends_at_reboot``. ``departed``: another tool has migrated
    the guest away, or is doing so.
    """

    vm_id: str
    generation: int
    power: ObservedPower
    permit_used: bool
    highest_used: int = 0
    revision: int = 0
    epoch: int = 0
    answered_request: int = 0
    removed: bool = False
    fault: Problem | None = None
    migration: MigrationReport | None = None
    disk_change: int = 0
    disk_fault: Problem | None = None
    disks_went_on: bool = False
    merged_files: tuple[PoolFile, ...] = ()
    pivot_request: PivotRequest | None = None
    # Of the last pivot on this node. It applies before all other fields about disks.
    pivot_result: PivotResult | None = None
    kept_gib: dict[str, int] | None = None
    addresses: tuple[str, ...] | None = None
    request_fault: Problem | None = None
    virtualization: str = ""
    differences: tuple[FieldError, ...] | None = None
    let_go: tuple[str, ...] = ()
    disk_files: tuple[tuple[str, ...], ...] = ()
    kept_files: tuple[str, ...] = ()
    uefi_variables: bytes | None = None
    # Their packed size, 0 until they are read; their CRC-32, if read after the guest has ended.
    uefi_bytes: int = 0
    uefi_final_sum: int | None = None
    # The start of this generation has put the restored variables into the node's file.
    uefi_put: bool = False
    keeps_managed: bool = False
    missed_moves: tuple[DiskMove, ...] = ()
    rebooted: bool = False
    # QEMU said that the guest powered itself off, and nobody had pressed its power button.
    powered_off: bool = False
    departed: bool = False
    tpm: TpmReport | None = None
    # Read when the snapshot of ``disk_change`` was taken.
    snapshot_firmware: FirmwareState | None = None
    # Why the guest's security groups are not enforced; empty if they are, None if unknown.
    firewall_fault: str | None = None
    # Of ``Desired.probe`` for this guest; None until it was made, and if it could not be.
    probe: ProbeResult | None = None
    program: ProgramStatus | None = None
    # Why the guest's NICs on bridges carry no traffic; empty if they do, None if unknown.
    tap_fault: str | None = None
    # The last attempt to read its taps has failed.
    taps_unread: bool = False
    # The size of the memory file that ``disk_change`` has written; 0 if there is none.
    memory_mib: int = 0
    # libvirt took the snapshot of ``disk_change`` so late that a frozen guest may have thawed.
    missed_freeze: bool = False
    # The generation had ``Desired.resume``, and its guest has certainly not run.
    memory_unused: bool = False
    # The one that libvirt has given a guest that was resumed from memory.
    generation_id: str = ""
    # It was ``removed`` without its disks.
    keeps_disks: bool = False
    live_result: LiveResult | None = None
    # Those of ``Desired.leaving_nics`` that its QEMU no longer has.
    released_nics: tuple[str, ...] = ()
    departure: Departed | None = None
    # What the headers of its disks say, with ``Desired.reads_headers``; None until they are read.
    disk_keys: tuple[DiskKey, ...] | None = None


class Hello(Struct, frozen=True, kw_only=True, tag="hello"):
    """An agent introduces its node; ``domains`` are all managed domains that libvirt has.

    ``together``: it accepts ``DesiredTogether``. All agents do; a leader of 0.3 needs the field.
    ``faults`` are as in ``InventoryReport``. ``machine`` is None from agents of 0.7.
    So is ``record_copies``, which has the stamps of the node's copies by VM id. ``keys`` has
    ``DesiredKey.record`` of each key on the node, by id.
    """

    protocol: int = PROTOCOL_LEVEL
    node_name: str
    boot_id: str
    incarnation: str
    address: str
    agent_version: str
    highest_term: Term
    labels: dict[str, str] = {}
    inventory: Inventory
    domains: tuple[VmReport, ...]
    foreign_domains: tuple[str, ...] = ()
    together: bool = False
    faults: tuple[ReportedFault, ...] = ()
    machine: MachineEvidence | None = None
    record_copies: dict[str, bytes] | None = None
    keys: dict[str, bytes] = {}


class TermAccepted(Struct, frozen=True, kw_only=True, tag="term_accepted"):
    """The agent has persisted the welcome's term, and refuses every lower one."""

    term: Term


class InventoryReport(Struct, frozen=True, kw_only=True, tag="inventory"):
    """``faults`` keep the node from running guests; leaders of 0.4 ignore them.

    While libvirt does not answer, the rest is what it said last. Leaders of 0.6 ignore
    ``hardware``.
    """

    inventory: Inventory
    foreign_domains: tuple[str, ...] = ()
    faults: tuple[ReportedFault, ...] = ()
    hardware: HardwareReport | None = None


class Heartbeat(Struct, frozen=True, kw_only=True, tag="heartbeat"):
    """``commit``: answer only after a commit to etcd; leaders of 0.6 answer at once.

    ``date_s`` is the node's date in seconds since 1970; agents of 0.7 send none.
    """

    number: int
    commit: bool = False
    date_s: float | None = None


class MigrationProgress(Struct, frozen=True, kw_only=True, tag="migration_progress"):
    """The progress of a running migration; it is stored nowhere."""

    operation: str
    percent: float
    eta_s: float | None = None
    bytes_done: int = 0
    bytes_total: int = 0
    figures: CopyFigures | None = None


class ImageProgress(Struct, frozen=True, kw_only=True, tag="image_progress"):
    """The progress of an image's download to a node, for the waiting VMs; stored nowhere."""

    image: str
    vm_ids: tuple[str, ...]
    percent: float
    eta_s: float | None = None
    bytes_done: int = 0
    bytes_total: int = 0


class ReportsTogether(Struct, frozen=True, kw_only=True, tag="reports"):
    """Several reports; they count as if sent one by one, in this order."""

    reports: tuple[VmReport, ...]


class Stopping(Struct, frozen=True, kw_only=True, tag="stopping"):
    """The agent is being stopped in order, as before a reboot.

    The leader ends the session once it has recorded that. Only leaders that say so in their welcome
    understand this message.
    """


AgentMessage = (
    Hello
    | TermAccepted
    | VmReport
    | ReportsTogether
    | InventoryReport
    | Heartbeat
    | Answer
    | MigrationProgress
    | ImageProgress
    | Stopping
)


class Welcome(Struct, frozen=True, kw_only=True, tag="welcome"):
    """``together``: the leader accepts ``ReportsTogether``. All leaders do; an agent of 0.3 needs
    the field. ``stopping``: it understands ``Stopping``; leaders of 0.4 do not.
    """

    term: Term
    node_id: str
    cluster_id: str
    heartbeat_period_s: float
    silence_limit_s: float
    together: bool = False
    stopping: bool = False


class NotLeader(Struct, frozen=True, kw_only=True, tag="not_leader"):
    """This replica does not lead; ``agent_address`` is the leader's, if known."""

    agent_address: str | None = None


class Rejected(Struct, frozen=True, kw_only=True, tag="rejected"):
    """The session is refused; trying again at once will not help."""

    problem: Problem


class Desired(Struct, frozen=True, kw_only=True, gc=False, tag="desired"):
    """The desired state of one VM on this node.

    ``generation`` names the attempt. With ``permitted`` it is a start permit: valid once, and only
    in the boot ``boot_id``. A running domain of any other generation must not be touched.

    ``has_run``: its disks hold data of a guest; a missing one must not be created.
    ``disks_change``: the last change of ``disks`` is not known to be made yet; once it is, a
    missing file is lost, and never recreated. ``disks_final``: that change is not reverted if it
    cannot be made. ``images`` are those that its disks are made from, and ``seeded`` says that it
    has cloud-init data; the ``seed`` itself comes only with an imminent start. ``adopted``: the
    domain keeps its original definition; ``autostart`` is restored when it is released. ``cpu`` is
    the model for its next start; empty for qemu64. ``operation`` is the open operation on the VM,
    and ``trace`` its trace id, for log lines; agents of 0.4 ignore both. ``span`` is the parent
    of the agent's spans while traces are exported; agents of 0.6 ignore it.

    ``uefi_sum`` is the CRC-32 of the recorded UEFI variables; these come only with a start permit.
    ``uefi_restored``: until the VM has started, they count, and not those that the node has.

    ``ends_at_reboot``: the guest's next reboot is to end it, so that it starts with its next size.
    That holds only during the session in which it was sent; agents of 0.5 ignore it.

    ``may_merge``: its disks have files to merge, also while it is stopped. No operation holds them,
    and the VM goes to no other node before this one has let it go. ``helper_merges``: the leader
    grants pivots, so the files of a running guest in directory pools can be merged.

    ``unconfirmed_tops``: the top files that the pending change may create, besides those that have
    its number. Agents of 0.7 ignore it.

    ``firewalls`` are those of its NICs on bridges that have security groups. They change without a
    new ``revision`` when a group's rules do.
    """

    term: Term
    vm_id: str
    revision: int
    generation: int
    permitted: bool
    boot_id: str
    intent: Intent
    name: str
    tenant: str
    domain_name: str
    domain_uuid: str
    spec: VmSpec
    request: GuestRequest | None = None
    migration: MigrationOrder | None = None
    has_run: bool = False
    ports: tuple[Port, ...] = ()
    nic_places: NicPlaces = NicPlaces()
    generation_id: str = ""
    origins: tuple[DiskOrigin, ...] = ()
    disks: DiskState = DiskState()
    disks_change: bool = False
    disks_final: bool = False
    unconfirmed_tops: tuple[str, ...] = ()
    images: tuple[ImageOrder, ...] = ()
    seeded: bool = False
    seed: Seed | None = None
    adopted: bool = False
    autostart: bool = False
    cpu: str = ""
    operation: str = ""
    trace: str = ""
    span: str = ""
    uefi_sum: int = 0
    uefi_variables: bytes = b""
    uefi_restored: bool = False
    # Another node has copies of its disks, from which the VM could be started.
    has_standby: bool = False
    # The largest packed variables that this leader accepts.
    uefi_bytes_max: int = PACKED_BYTES_MAX_IN_0_6
    ends_at_reboot: bool = False
    is_job: bool = False
    may_merge: bool = False
    helper_merges: bool = False
    tpm: DesiredTpm | None = None
    firewalls: tuple[NicFirewall, ...] = ()
    probe: Probe | None = None
    # Set if this generation is to resume from a snapshot's memory.
    resume: PendingResume | None = None
    # Its deletion leaves its own disks, and waits until the leader has its firmware's state.
    keeps_disks: bool = False
    # Set while it is pending; ``spec`` has the result that it asks for.
    live_change: LiveChange | None = None
    leaving_nics: tuple[str, ...] = ()
    # Its tenant's setting, for the next start or migration.
    share_memory: bool = False
    # The VM may run in that cluster: persist this, and start no guest until it is withdrawn.
    departure: Counterpart | None = None
    # With ``departure``: the generation of a VM that was moved while stopped, so has no attempt.
    stopped_generation: int = 0
    instance_id: str = ""
    # A peer replicates the VM: persist this, for a control plane that is restored without it.
    mark: Counterpart | None = None
    # It has an encrypted disk, or its tenant has a key.
    reads_headers: bool = False


class DesiredKeys(Struct, frozen=True, kw_only=True, tag="keys"):
    """The keys that a node needs, and those that it is to ``forget``; sent before its VMs."""

    term: Term
    keys: tuple[DesiredKey, ...]
    forget: tuple[str, ...] = ()


class InSync(Struct, frozen=True, kw_only=True, tag="in_sync"):
    """All desired states of this node were sent; a managed domain without one belongs to no VM
    here.
    """

    term: Term
    vm_ids: tuple[str, ...]


class HeartbeatSeen(Struct, frozen=True, kw_only=True, tag="heartbeat_seen"):
    term: Term
    number: int


class DesiredTogether(Struct, frozen=True, kw_only=True, tag="desired_together"):
    """Several desired states; they count as if sent one by one, in this order."""

    desired: tuple[Desired, ...]


LeaderMessage = (
    Welcome
    | NotLeader
    | Rejected
    | Desired
    | DesiredTogether
    | InSync
    | Query
    | HeartbeatSeen
    | DesiredPools
    | DesiredKeys
    | RecordCopies
)
