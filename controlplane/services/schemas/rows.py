"""Defines the short forms of VMs and nodes that lists (``view=row``) and event streams send."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.commands.restored import RECOVERED
from controlplane.services.revisions import object_revision
from controlplane.services.schemas import vm_uses
from controlplane.services.schemas.node_loss import node_loss
from controlplane.services.schemas.node_views import Allocated, NodeMaintenanceView
from controlplane.services.schemas.peer_migration import PeerMigrationView, peer_migration_view
from controlplane.services.schemas.plan_views import ReasonView
from controlplane.services.schemas.pool_stalls import shown_fault
from controlplane.state.cluster_state import Versioned
from shared.derived.disk_claims import incomplete_disks
from shared.derived.start_order import START_ALLOWED
from shared.derived.states import shown_power, vm_phase
from shared.derived.uptime import started_at
from shared.derived.vm_properties import (
    CHANGES_LOST,
    DATA_CONFIRMED,
    FILTERED,
    LOCATED,
    NICS_ATTACHED,
    NICS_CHECKED,
    ON_ITS_NODE,
    PLACED,
    SETTINGS_KNOWN,
    addresses_of,
    attempt_generation,
    is_watched,
    migration_of,
)
from shared.model import Node, NodeState, Power, Vm, VmPhase
from shared.parts.inventory import PoolFacts
from shared.parts.node_faults import NodeFault
from shared.parts.node_power import NodeLoss, WatchdogState
from shared.parts.taints import Taint
from shared.records.images import Image
from shared.text.names import Labels

# While one of these is false, the VM is not as its user wants it. A domain that others have changed
# (``AsRecorded``) runs all the same.
_HOLDING = frozenset(
    {
        PLACED,
        LOCATED,
        RECOVERED,
        ON_ITS_NODE,
        FILTERED,
        NICS_ATTACHED,
        NICS_CHECKED,
        SETTINGS_KNOWN,
        DATA_CONFIRMED,
        START_ALLOWED,
    }
)


class VmRow(Struct, frozen=True, kw_only=True, gc=False):
    """A VM summary. ``power`` is the desired state, ``disk_gib`` the size of all its disks.

    ``waits`` is the first reason why the VM is not in its desired state: an error, no suitable
    node, or a node failure. ``migration`` is the id of the operation that migrates it. ``adoption``
    is ``managed`` or ``watched`` for an adopted VM. ``started_at`` is when a running VM was started
    or adopted; a live migration does not change it. ``cloud`` is the name of the VM's cloud, and
    ``cloud_as_of`` is set while that does not answer. ``links_down`` counts its disconnected NICs.
    ``moved_to`` is the cloud that a held original has moved to.

    ``networks``, ``pools`` and ``security_groups`` name those of its NICs and disks. As a tenant's
    overlay network may have the name of another network, ``network_keys`` has the id of each
    overlay network, and the name of each other one. ``image`` is the name of the first disk's
    image. ``os`` is a word such as ``windows``, ``debian`` or ``container``, from the spec or the
    image's name; empty if they do not tell. All of these are null in a cell of release 0.7.
    """

    id: str
    name: str
    tenant: str
    revision: str
    created_at: datetime
    updated_at: datetime
    description: str
    labels: Labels
    protected: bool
    power: Power
    phase: VmPhase
    node: str | None
    node_name: str | None
    generation: int
    vcpus: int
    memory_mib: int
    disk_gib: int
    addresses: tuple[str, ...]
    flavor: str | None
    migration: str | None
    waits: ReasonView | None
    node_silent_since: datetime | None
    node_off_since: datetime | None
    adoption: str | None
    on_node_loss: NodeLoss
    started_at: datetime | None = None
    vm_group: str | None = None
    cloud: str | None = None
    cloud_as_of: datetime | None = None
    cloud_held: bool = False
    moved_to: str | None = None
    links_down: int = 0
    networks: tuple[str, ...] | None = None
    network_keys: tuple[str, ...] | None = None
    pools: tuple[str, ...] | None = None
    security_groups: tuple[str, ...] | None = None
    image: str | None = None
    os: str | None = None
    peer_migration: PeerMigrationView | None = None


class VmRowList(Struct, frozen=True, kw_only=True):
    items: tuple[VmRow, ...]
    next_cursor: str | None
    revision: str


class ObjectFrameView(Struct, frozen=True, kw_only=True):
    """The latest state of an object on an event stream, as of the moment ``at``.

    ``row`` has the form of the object's list; null if it was deleted, or is not visible any more.
    """

    kind: str
    id: str
    at: str
    row: Struct | None


class MachineSize(Struct, frozen=True, kw_only=True, gc=False):
    """The CPUs and memory of a node before overcommit and reserve."""

    cpus: int
    memory_mib: int


class NodeRow(Struct, frozen=True, kw_only=True, gc=False):
    """A node summary. ``vcpus`` and ``memory_mib`` are what all its VMs together can get, after
    overcommit and reserve; null, like ``machine``, before its first report.

    ``off_at``: when it was confirmed off; ``not_switched_off`` is the reason why an unreachable
    node is not fenced. ``has_power``: power devices can fence it; ``power_proven``: a test has
    shown that. ``power_says_on``: they report that the connected node is on; false if one belongs
    to another machine, null before they have responded. ``power_faults`` counts the replicas that
    could not query them at their last check. ``faults`` keep the node from running guests.
    ``failing_parts``: the hardware for which new VMs avoid it. ``watchdog``: the state of its
    watchdog, if it has one.
    """

    id: str
    name: str
    revision: str
    created_at: datetime
    labels: Labels
    state: NodeState
    state_since: datetime
    cordoned: bool
    cordon_reason: str
    hands_off: bool
    taints: tuple[Taint, ...]
    address: str
    left_at: datetime | None
    off_at: datetime | None
    gone: bool
    must_tell: bool
    not_switched_off: ReasonView | None
    has_power: bool
    power_proven: bool
    power_says_on: bool | None
    power_faults: int
    faults: tuple[NodeFault, ...]
    vcpus: int | None
    memory_mib: int | None
    machine: MachineSize | None
    allocated: Allocated
    pools: tuple[PoolFacts, ...]
    virtualization: str
    agent_version: str
    failing_parts: tuple[str, ...] = ()
    watchdog: WatchdogState | None = None
    needs_reboot: bool = False
    maintenance: NodeMaintenanceView | None = None


class NodeRowList(Struct, frozen=True, kw_only=True):
    items: tuple[NodeRow, ...]
    next_cursor: str | None
    revision: str


def vm_row(
    versioned: Versioned[Vm], epoch: int, node: Node | None, image: Image | None = None
) -> VmRow:
    """Return a VM's row; ``node`` and ``image`` are the records of its node and its root image."""
    vm = versioned.record
    spec, status, cloud = vm.spec, vm.status, vm.cloud
    return VmRow(
        id=vm.id,
        name=vm.name,
        tenant=vm.tenant,
        revision=object_revision(epoch, versioned.revision),
        created_at=vm.created_at,
        updated_at=vm.updated_at,
        description=vm.description,
        labels=vm.labels,
        protected=vm.protected,
        power=shown_power(vm),
        phase=vm_phase(vm),
        node=status.node,
        node_name=None if node is None else node.name,
        generation=attempt_generation(vm),
        vcpus=spec.vcpus,
        memory_mib=spec.memory_mib,
        disk_gib=sum(disk.size_gib for disk in (spec if cloud is None else cloud).disks),
        addresses=addresses_of(vm),
        flavor=vm.flavor,
        migration=migration_of(vm),
        waits=reason_to_wait(vm, node),
        node_silent_since=None if node is None else node.unreachable_since,
        node_off_since=None if node is None or node.off is None else node.off.at,
        adoption=_adoption(vm),
        on_node_loss=spec.ha.on_node_loss,
        started_at=started_at(vm),
        vm_group=None if vm.member is None else vm.member.group_name,
        cloud=None if cloud is None else cloud.cloud_name,
        cloud_as_of=None if cloud is None else cloud.as_of,
        cloud_held=cloud is not None and cloud.held,
        moved_to=None if vm.moved is None else vm.moved.cloud_name,
        links_down=[nic.link for nic in spec.nics].count("down"),
        networks=vm_uses.networks_of(vm),
        network_keys=vm_uses.network_keys_of(vm),
        pools=vm_uses.pools_of(vm),
        security_groups=vm_uses.security_groups_of(vm),
        image=vm_uses.image_name(vm, image),
        os=vm_uses.os_of(vm, image),
        peer_migration=None if vm.transit is None else peer_migration_view(vm),
    )


def reason_to_wait(vm: Vm, node: Node | None) -> ReasonView | None:
    """Return the first reason why a VM is not as wanted."""
    fault = shown_fault(vm, node)
    if fault is not None:
        return ReasonView(code=fault.code, message=fault.detail or fault.title)
    if vm.status.unproven is None and (why := incomplete_disks(vm)):
        return ReasonView(code=CHANGES_LOST, message=why)
    for condition in vm.status.conditions:
        if not condition.status and condition.type in _HOLDING:
            return ReasonView(code=condition.reason, message=condition.message)
    if node is None or not (loss := node_loss(vm, node)):
        return None
    return ReasonView(code="node_silent" if node.off is None else "node_off", message=loss)


def _adoption(vm: Vm) -> str | None:
    if vm.adoption is None:
        return None
    return "watched" if is_watched(vm) else "managed"
