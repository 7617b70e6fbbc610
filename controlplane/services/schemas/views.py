"""Defines the answers of the API: the records as a client sees them.

Views are made for one answer and never stored. Revisions and ids in them are opaque strings, made
by ``revisions.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from msgspec import Struct

from controlplane.commands.object_names import object_kind
from controlplane.services.revisions import event_id, object_revision
from controlplane.services.schemas.node_loss import node_loss
from controlplane.services.schemas.price_views import MonthPriceView
from controlplane.state import Versioned
from controlplane.store.port import Room
from controlplane.telemetry.progress import Progress as Progress
from controlplane.telemetry.progress import ProgressFrame
from shared.derived.states import OPERATION_ENDS, vm_phase
from shared.derived.vm_properties import addresses_of, attempt_generation, cleanups_of, migration_of
from shared.errors import FieldError
from shared.journals.kinds import Journal
from shared.journals.standby_starts import SalvagedOn, StandbyStart
from shared.model import (
    Condition,
    Node,
    Operation,
    OperationState,
    OperationStep,
    Problem,
    StepState,
    Vm,
    VmPhase,
    VmSpec,
)
from shared.parts.adoption import Adoption
from shared.parts.attachments import Port, bare_address
from shared.parts.failed_starts import FailedStarts
from shared.parts.next_size import NextSize
from shared.parts.ovn import OvnService
from shared.parts.placement_policies import PlacementPolicy
from shared.records.history_entries import Event
from shared.text.names import Labels


class NicStatusView(Struct, frozen=True, kw_only=True):
    """A NIC of a VM. ``address`` is the assigned one; without one, the guest asks its network."""

    network: str
    mac: str
    address: str | None


class VmStatusView(Struct, frozen=True, kw_only=True):
    """The observed state of a VM. ``migration`` is the id of the operation that migrates it;
    ``left_on`` are nodes that must still delete files of it. ``addresses`` are those of its
    ``nics``, then others that its guest reports.

    ``node_silent_since``: since then the node's agent is not connected, or libvirt does not answer
    it, so the other fields are its last report. ``node_off_since``: the node is proven off since
    then. ``node_loss`` says what that means for the VM, and which command helps. ``virtualization``
    and ``cpu`` are those with which the guest was started; empty if unknown. ``failed_on`` are the
    nodes that have failed to start it since it ran last. ``standby_start`` is its last start from a
    copy, and ``salvaged`` are the volumes with the disks that it has left behind by such starts.
    """

    phase: VmPhase
    node: str | None
    node_name: str | None
    generation: int
    addresses: tuple[str, ...]
    nics: tuple[NicStatusView, ...]
    observed_revision: str
    conditions: tuple[Condition, ...]
    fault: Problem | None
    migration: str | None
    left_on: tuple[str, ...]
    node_silent_since: datetime | None
    node_off_since: datetime | None
    node_loss: str
    virtualization: str
    cpu: str
    failed_on: tuple[FailedStarts, ...]
    standby_start: StandbyStart | None
    salvaged: tuple[SalvagedOn, ...]


class VmView(Struct, frozen=True, kw_only=True):
    """A VM. ``flavor`` is the name of its flavor, ``domain_name`` that of its libvirt domain.

    ``next_size`` is the size that it gets at its next start, if that is another one.
    """

    id: str
    name: str
    tenant: str
    description: str
    labels: Labels
    revision: str
    created_at: datetime
    updated_at: datetime
    protected: bool
    adoption: Adoption | None
    domain_name: str
    flavor: str | None
    next_size: NextSize | None
    spec: VmSpec
    status: VmStatusView


class VmList(Struct, frozen=True, kw_only=True):
    items: tuple[VmView, ...]
    next_cursor: str | None
    revision: str


class OperationView(Struct, frozen=True, kw_only=True):
    """``target`` is the id of the changed object; ``by`` is the user who requested the operation.

    ``target_name`` is the object's name at the start, also after it was deleted or renamed.
    ``details`` are those of a migration, drain or fencing; ``parent`` is the drain that requested a
    migration. ``notes`` describe what was left on purpose, such as a file that others need.
    ``trace`` is the trace id that all log lines about the operation have. ``waits``: the silent
    node that holds an open operation up, or one whose libvirt does not answer; empty if none does.
    """

    id: str
    kind: str
    target: str
    target_kind: str
    target_name: str
    tenant: str
    state: OperationState
    phase: str
    steps: tuple[OperationStep, ...]
    progress: Progress | None
    error: Problem | None
    by: str
    created_at: datetime
    updated_at: datetime
    deadline_at: datetime
    cancellable: bool
    parent: str | None
    notes: tuple[str, ...]
    details: Journal | None
    trace: str
    waits: str


class OperationList(Struct, frozen=True, kw_only=True):
    items: tuple[OperationView, ...]
    next_cursor: str | None
    revision: str


class EventView(Struct, frozen=True, kw_only=True, gc=False):
    """``id`` is the position to continue from (``since``); ``seq`` numbers all of history.

    ``object_name`` is the object's name at that time, also after it was deleted or renamed.
    """

    id: str
    seq: int
    kind: str
    object: str
    object_kind: str
    object_name: str
    tenant: str
    at: datetime
    by: str
    data: dict[str, Any]


class EventList(Struct, frozen=True, kw_only=True):
    items: tuple[EventView, ...]
    next_cursor: str | None
    revision: str


class ProgressFrameView(Struct, frozen=True, kw_only=True):
    """An operation's progress on the event stream; not part of the history, and without an id."""

    operation: str
    kind: str
    target: str
    detail: str
    progress: Progress


class ReasonView(Struct, frozen=True, kw_only=True):
    code: str
    message: str


class CandidateView(Struct, frozen=True, kw_only=True):
    node: str
    node_name: str
    fits: bool
    score: float
    reasons: tuple[ReasonView, ...]
    scores: dict[str, float]


class RoomMovesView(Struct, frozen=True, kw_only=True):
    """A waiting VM fits on ``node`` after ``moves`` of other VMs, which copy ``copy_gib``.

    A rebalancing with ``for_vm`` makes them; with ``copy_disks`` it needs that option as well.
    ``under_way``: one holds the room already, and nothing is counted.
    """

    node: str
    node_name: str
    moves: int = 0
    copy_gib: float = 0.0
    copy_disks: bool = False
    under_way: bool = False


class PlacementView(Struct, frozen=True, kw_only=True):
    """The node that would be chosen at present, and the result for every node, best first.

    ``refusals`` counts the nodes that cannot run the VM, by reason. ``policy`` chose among the
    others. ``at_odds``: the rules that forbid the VM's present place, where it stays all the same.
    ``fits_after`` is only in the explanation of a VM that waits, for those who may see nodes.
    """

    node: str | None
    node_name: str | None
    at_odds: tuple[ReasonView, ...]
    candidates: tuple[CandidateView, ...]
    refusals: dict[str, int]
    policy: PlacementPolicy
    revision: str
    fits_after: RoomMovesView | None = None


class PlannedSpec(Struct, frozen=True, kw_only=True):
    """The complete VM that would be created from the request, its template and its flavor.

    ``on_node_loss`` says what would happen to it, without a standby, if its node were lost;
    empty in the plans of clones and restores.
    """

    labels: Labels
    flavor: str | None
    spec: VmSpec
    on_node_loss: str = ""


class PlannedDiskMove(Struct, frozen=True, kw_only=True):
    """``size_bytes`` are to be copied, in about ``duration_s``; null if the node does not answer.

    ``outlives_node``: afterwards its disks allow the VM to restart elsewhere if its node is lost.
    """

    disk: str
    source: str
    pool: str
    size_bytes: int | None
    duration_s: int | None
    outlives_node_before: bool
    outlives_node: bool


class PlannedVm(Struct, frozen=True, kw_only=True):
    """The effect of a planned write on one VM; ``reasons`` lists what prevents it.

    ``node`` is the VM's present node, ``target`` the planned one. ``vm`` is null for a VM that does
    not exist yet, and ``made_as`` for all others. ``notes`` say what else the write changes.
    ``missing_s`` is how much of the guest's work a start from a copy would lose. ``price`` is
    that of a new VM, and null while no price list counts.
    """

    vm: str | None
    vm_name: str
    action: str
    node: str | None
    node_name: str | None
    target: str | None
    target_name: str | None
    reasons: tuple[ReasonView, ...]
    placement: PlacementView | None
    made_as: PlannedSpec | None = None
    missing_s: float | None = None
    notes: tuple[str, ...] = ()
    disk_move: PlannedDiskMove | None = None
    price: MonthPriceView | None = None


class LossView(Struct, frozen=True, kw_only=True):
    """Contents that only a lost node has: a disk of a VM, a volume, or files that it should delete.

    ``name`` is that of the volume, or of the VM and its disk.
    """

    kind: str
    name: str
    pool: str
    size_gib: int


class PlanView(Struct, frozen=True, kw_only=True):
    """The effects that a write would have (``dry_run=true``); ``kind`` is that of its operation.

    ``blocked`` counts the VMs for which the write is not possible. ``losses`` are the contents that
    are lost with a node.
    """

    kind: str
    vms: tuple[PlannedVm, ...]
    blocked: int
    revision: str
    losses: tuple[LossView, ...] = ()


class LeaderView(Struct, frozen=True, kw_only=True):
    """``since`` is null if the leader has an older release, which does not report it."""

    replica: str
    url: str
    term: str
    since: datetime | None


class ReplicaView(Struct, frozen=True, kw_only=True):
    name: str
    url: str
    agent_address: str
    version: str
    has_ovn_copy: bool


class MemberView(Struct, frozen=True, kw_only=True):
    """A member of etcd. ``raft_term`` and ``revision`` show its progress, to compare with the other
    members. ``db_in_use_bytes`` excludes space that compaction has freed; defragmentation returns
    it to the disk. ``problem`` describes the member's fault, if it has one.
    """

    id: str
    endpoint: str
    reachable: bool
    version: str
    is_leader: bool
    raft_term: int
    revision: int
    db_size_bytes: int
    db_in_use_bytes: int
    alarms: tuple[str, ...]
    problem: str


class StoreView(Struct, frozen=True, kw_only=True):
    """The changes that etcd accepts, as this replica last saw it, at most 10 s ago."""

    room: Room
    detail: str


class NodeCounts(Struct, frozen=True, kw_only=True):
    ready: int
    silent: int


class RestoreView(Struct, frozen=True, kw_only=True):
    """The last restore from a backup, and the state of the recovery after it.

    While ``recovering``, no VM is started, placed or migrated: ``waits_for`` names the nodes that
    must still report their VMs (at most 100), ``gone`` those that were declared gone. ``unproven``
    counts VMs that are not managed until their node is known; ``unrecorded`` counts VMs without a
    record.
    """

    backup_at: datetime
    at: datetime
    recovering: bool
    waits_for: tuple[str, ...]
    gone: tuple[str, ...]
    unproven: int
    unrecorded: int


class HeldNode(Struct, frozen=True, kw_only=True):
    """A silent node that is not switched off, and the reason."""

    node: str
    code: str
    why: str


class ClusterView(Struct, frozen=True, kw_only=True):
    """``vms`` counts the VMs of the caller's tenant; ``leader`` is null while the cluster has none.

    ``not_switched_off`` are silent nodes whose VMs wait for a person.

    ``upgrade_pending``: the new features of this release wait until the upgrade is finalized;
    ``upgrade_blockers`` are the replicas and nodes that still run an older one. ``backed_up_at``:
    the moment of the last backup that was downloaded whole. ``ovn`` is null without overlay
    networks.
    """

    id: str
    cell: str
    epoch: int
    version: str
    schema_level: int
    upgrade_pending: bool
    upgrade_blockers: tuple[FieldError, ...]
    leader: LeaderView | None
    replicas: tuple[ReplicaView, ...]
    members: tuple[MemberView, ...]
    store: StoreView
    nodes: NodeCounts
    vms: int
    restore: RestoreView | None
    backed_up_at: datetime | None
    ovn: OvnService | None
    not_switched_off: tuple[HeldNode, ...]
    revision: str


class Figures(Struct, frozen=True, kw_only=True):
    """Percent (of one CPU; of time, for pressure), bytes, and bytes or requests per second."""

    cpu_percent: float
    memory_bytes: float
    memory_available_bytes: float
    disk_read_bytes_per_s: float
    disk_write_bytes_per_s: float
    disk_read_requests_per_s: float
    disk_write_requests_per_s: float
    network_receive_bytes_per_s: float
    network_transmit_bytes_per_s: float
    cpu_pressure_percent: float
    memory_pressure_percent: float
    io_pressure_percent: float


class SeriesView(Struct, frozen=True, kw_only=True):
    """The last ten minutes; ``series`` has a list per figure, one value for each time in ``at``.

    With ``since``, each value is the mean of the ``period_s`` seconds before its time, and
    ``peaks`` has the highest value of some figures. Periods without samples are left out.
    """

    object: str
    as_of: datetime | None
    period_s: float
    at: tuple[datetime, ...]
    series: dict[str, tuple[float, ...]]
    latest: Figures | None
    since: datetime | None = None
    peaks: dict[str, tuple[float, ...]] = {}


class UsageView(Struct, frozen=True, kw_only=True):
    object: str
    name: str
    latest: Figures | None
    as_of: datetime | None


class UsageList(Struct, frozen=True, kw_only=True):
    items: tuple[UsageView, ...]
    next_cursor: str | None
    revision: str


def vm_view(versioned: Versioned[Vm], epoch: int, node: Node | None) -> VmView:
    vm = versioned.record
    status = vm.status
    return VmView(
        id=vm.id,
        name=vm.name,
        tenant=vm.tenant,
        description=vm.description,
        labels=vm.labels,
        revision=object_revision(epoch, versioned.revision),
        created_at=vm.created_at,
        updated_at=vm.updated_at,
        protected=vm.protected,
        adoption=vm.adoption,
        domain_name=vm.domain_name,
        flavor=vm.flavor,
        next_size=vm.next_size,
        spec=vm.spec,
        status=VmStatusView(
            phase=vm_phase(vm),
            node=status.node,
            node_name=None if node is None else node.name,
            generation=attempt_generation(vm),
            addresses=addresses_of(vm),
            nics=tuple(map(_nic, vm.ports)),
            observed_revision=object_revision(epoch, status.observed_revision),
            conditions=status.conditions,
            fault=status.fault,
            migration=migration_of(vm),
            left_on=tuple(leftover.node for leftover in cleanups_of(vm)),
            node_silent_since=None if node is None else node.unheard_since,
            node_off_since=None if node is None or node.off is None else node.off.at,
            node_loss=node_loss(vm, node),
            virtualization=status.virtualization,
            cpu=status.cpu,
            failed_on=status.failed_on,
            standby_start=status.standby_start,
            salvaged=status.salvaged,
        ),
    )


def _nic(port: Port) -> NicStatusView:
    address = None if port.address is None else bare_address(port.address)
    return NicStatusView(network=port.network, mac=port.mac, address=address)


def operation_view(
    operation: Operation, progress: Progress | None = None, waits: str = ""
) -> OperationView:
    return OperationView(
        id=operation.id,
        kind=operation.kind,
        target=operation.target,
        target_kind=object_kind(operation.kind),
        target_name=operation.target_name,
        tenant=operation.tenant,
        state=operation.state,
        phase=operation.phase,
        steps=operation.steps,
        progress=progress,
        error=operation.error,
        by=operation.by,
        created_at=operation.created_at,
        updated_at=operation.updated_at,
        deadline_at=operation.deadline_at,
        cancellable=is_cancellable(operation),
        parent=operation.parent,
        notes=operation.notes,
        details=operation.saga,
        trace=operation.trace,
        waits=waits,
    )


def is_cancellable(operation: Operation) -> bool:
    """Whether it can still be undone: a saga that has not passed its point of no return."""
    past = any(step.no_return and step.state is StepState.DONE for step in operation.steps)
    open_ = operation.saga is not None and operation.state not in OPERATION_ENDS
    return open_ and not operation.undoing and not past


def event_view(event: Event, epoch: int) -> EventView:
    return event_views((event,), epoch)[0]


def event_views(events: Iterable[Event], epoch: int) -> list[EventView]:
    """Return many views without a call for each: a sink's backlog has millions."""
    id_prefix = event_id(epoch, 0).removesuffix("0")
    return [
        EventView(
            id=f"{id_prefix}{event.seq}",
            seq=event.seq,
            kind=event.kind,
            object=event.object,
            object_kind=object_kind(event.kind),
            object_name=event.name,
            tenant=event.tenant,
            at=event.at,
            by=event.by,
            data=event.data,
        )
        for event in events
    ]


def progress_frame_view(frame: ProgressFrame, operation: Operation) -> ProgressFrameView:
    return ProgressFrameView(
        operation=operation.id,
        kind=operation.kind,
        target=operation.target,
        detail=frame.detail,
        progress=frame.progress,
    )
