"""Defines the API's views of VMs, operations and events.

Views are built for one response and never stored. Revisions and ids in them are opaque strings from
``revisions.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.object_names import object_kind
from controlplane.services.revisions import event_id, object_revision
from controlplane.services.schemas.node_loss import node_loss
from controlplane.services.schemas.peer_migration import PeerMigrationView, peer_migration_view
from controlplane.services.schemas.pool_stalls import shown_fault
from controlplane.services.schemas.secure_boot import secure_boot_state
from controlplane.state.cluster_state import Versioned
from controlplane.telemetry.progress import Progress as Progress
from controlplane.telemetry.progress import ProgressFrame
from shared.derived.states import OPERATION_ENDS, shown_power, vm_phase
from shared.derived.vm_properties import (
    addresses_of,
    attempt_generation,
    cleanups_of,
    migration_of,
    with_next_settings,
)
from shared.journals.cloud_moves import Moved
from shared.journals.kinds import ShownJournal
from shared.journals.migration import CopyFigures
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
from shared.parts.cloud_instance import CloudDisk, CloudInstance, InstanceState
from shared.parts.containers import ProgramStatus
from shared.parts.expiry import Expiry
from shared.parts.failed_starts import FailedStarts
from shared.parts.live.changes import GrowthLimits
from shared.parts.next_size import NextSize
from shared.records.history_entries import Event
from shared.text.names import Labels


class NicStatusView(Struct, frozen=True, kw_only=True):
    """A NIC of a VM. ``address`` is the assigned one; without one, the guest asks its network.

    ``leaving``: it was removed, and stays with its link down until the guest releases it or stops.
    """

    network: str
    mac: str
    address: str | None
    leaving: bool


class VmStatusView(Struct, frozen=True, kw_only=True):
    """The observed state of a VM. ``migration`` is the id of the operation that migrates it;
    ``left_on`` are nodes that must still delete its files. ``addresses`` are those of its ``nics``,
    then others that its guest reports.

    ``node_silent_since``: when the node's agent disconnected or libvirt stopped responding; the
    other fields are its last report. ``node_off_since``: when the node was confirmed off.
    ``node_loss`` says what that means for the VM, and which command helps. ``virtualization`` and
    ``cpu`` are those with which the guest was started; empty if unknown. ``failed_on`` are the
    nodes that have failed to start it since it last ran. ``standby_start`` is its last start from a
    copy, and ``salvaged`` are the volumes with the disks that it has left behind by such starts.
    ``secure_boot`` is ``on``, ``off`` or ``unknown``, judged by its UEFI variables; empty unless
    its spec has Secure Boot. ``program`` is that of a container VM; during a restart, the last
    one that has ended. ``growth_limits`` are the maximum sizes that its guest was started with.
    ``encrypted_disks`` are those whose headers say so.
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
    secure_boot: str
    program: ProgramStatus | None
    growth_limits: GrowthLimits | None
    encrypted_disks: tuple[str, ...] = ()


class ExpiryView(Struct, frozen=True, kw_only=True):
    """The VM is shut down at ``until``, and deleted once it has been stopped for ``keep_s``.

    ``once``: it is a job. A job with ``expired_at`` and without ``until`` has finished.
    """

    until: datetime | None
    keep_s: int
    once: bool
    expired_at: datetime | None


class VmCloudView(Struct, frozen=True, kw_only=True):
    """A VM's instance at the cloud ``name``; ``instance`` is null until its creation is confirmed.

    ``as_of`` is set while the provider does not answer: the VM is shown as it was then.
    ``stop_loses`` says what a stop would destroy; such a VM cannot be stopped. ``original`` is the
    id of the VM that has moved here; ``held``: that was freed again, so this one cannot start.
    """

    name: str
    instance: str | None
    type: str
    state: InstanceState
    adopted: bool
    disks: tuple[CloudDisk, ...]
    public_addresses: tuple[str, ...]
    stop_loses: str
    as_of: datetime | None
    original: str | None = None
    held: bool = False


class MovedView(Struct, frozen=True, kw_only=True):
    """The VM is held, because it moves or has moved to ``cloud``, as the VM with the id ``vm``."""

    cloud: str
    vm: str | None


class VmView(Struct, frozen=True, kw_only=True):
    """A VM. ``flavor`` is the name of its flavor, ``domain_name`` that of its libvirt domain.

    ``uuid`` is the system UUID that its guest reads from SMBIOS; null at a cloud.

    ``next_size`` is the size that it gets at its next start, if a resize is pending, and
    ``next_image`` the name of the container image that it gets then. ``vm_group``
    is the name of the VM group that it is a member of. Of the spec of a VM at a ``cloud``, only the
    size and the power apply, both as the provider reports them.

    ``live_change`` is the id of the operation that is changing its running guest. The answer to a
    request that has begun one has it even if it has already ended. ``peer_migration`` is set while
    it migrates between clusters, and for the stopped VM that stays behind. ``moved`` is set for
    the original of a VM at a cloud. ``source_may_run``: it is held, because the guest from which it
    was imported may be running.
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
    uuid: str | None
    flavor: str | None
    next_size: NextSize | None
    next_image: str | None
    expiry: ExpiryView | None
    vm_group: str | None
    cloud: VmCloudView | None
    live_change: str | None
    peer_migration: PeerMigrationView | None
    moved: MovedView | None
    source_may_run: bool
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
    ``trace`` is the trace id that all log lines about the operation have. ``waits``: the
    unreachable node that blocks a running operation, one whose libvirt does not respond, a cloud
    or a peer; empty if none does. ``copied``: the bytes of a direct copy between nodes, so far.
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
    details: ShownJournal | None
    trace: str
    waits: str
    copied: CopyFigures | None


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


def _expiry(expiry: Expiry) -> ExpiryView:
    return ExpiryView(
        until=expiry.until, keep_s=expiry.keep_s, once=expiry.once, expired_at=expiry.expired_at
    )


def _cloud(instance: CloudInstance) -> VmCloudView:
    return VmCloudView(
        name=instance.cloud_name,
        instance=instance.id or None,
        type=instance.type,
        state=instance.state,
        adopted=instance.launch is None,
        disks=instance.disks,
        public_addresses=instance.public_addresses,
        stop_loses=instance.stop_loses,
        as_of=instance.as_of,
        original=instance.original or None,
        held=instance.held,
    )


def _moved(moved: Moved) -> MovedView:
    return MovedView(cloud=moved.cloud_name, vm=moved.vm if moved.is_created else None)


def vm_view(versioned: Versioned[Vm], epoch: int, node: Node | None) -> VmView:
    vm = with_next_settings(versioned.record)
    status, change = vm.status, vm.live_change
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
        uuid=vm.domain_uuid if vm.cloud is None else None,
        flavor=vm.flavor,
        next_size=vm.next_size,
        next_image=None if vm.next_image is None else vm.next_image.name,
        expiry=None if vm.expiry is None else _expiry(vm.expiry),
        vm_group=None if vm.member is None else vm.member.group_name,
        cloud=None if vm.cloud is None else _cloud(vm.cloud),
        live_change=change.operation if change is not None and change.pending else None,
        peer_migration=None if vm.transit is None else peer_migration_view(vm),
        moved=None if vm.moved is None else _moved(vm.moved),
        source_may_run=bool(vm.old_self and vm.old_self.why_held),
        spec=vm.spec if vm.cloud is None else replace(vm.spec, power=shown_power(vm)),
        status=VmStatusView(
            phase=vm_phase(vm),
            node=status.node,
            node_name=None if node is None else node.name,
            generation=attempt_generation(vm),
            addresses=addresses_of(vm),
            nics=tuple([_nic(port, vm.leaving_nics) for port in vm.ports]),
            observed_revision=object_revision(epoch, status.observed_revision),
            conditions=status.conditions,
            fault=shown_fault(vm, node),
            migration=migration_of(vm),
            left_on=tuple(leftover.node for leftover in cleanups_of(vm)),
            node_silent_since=None if node is None else node.unreachable_since,
            node_off_since=None if node is None or node.off is None else node.off.at,
            node_loss=node_loss(vm, node),
            virtualization=status.virtualization,
            cpu=status.cpu,
            failed_on=status.failed_on,
            standby_start=status.standby_start,
            salvaged=status.salvaged,
            secure_boot=secure_boot_state(vm),
            program=status.program,
            growth_limits=status.growth_limits,
            encrypted_disks=status.encrypted_disks,
        ),
    )


def _nic(port: Port, leaving: tuple[str, ...]) -> NicStatusView:
    address = None if port.address is None else bare_address(port.address)
    return NicStatusView(
        network=port.network, mac=port.mac, address=address, leaving=port.mac in leaving
    )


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
        details=operation.saga if isinstance(operation.saga, ShownJournal) else None,
        trace=operation.trace,
        waits=waits,
        copied=(progress and progress.copied) or operation.copied,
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
