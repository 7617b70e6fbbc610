"""Sums up what VMs take on each node, and makes the rows of nodes.

Each node's sums are cached, and reused only for the same records that they were computed from. So
is each VM's contribution: computing it takes ten times as long as adding it.
"""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.restored import must_tell
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.scheduler.vm_loads import foreign_load, helper_load, loads_of
from controlplane.services.node.fencing import hold_on
from controlplane.services.revisions import epoch_of, object_revision
from controlplane.services.schemas.node_views import Allocated, NodeMaintenanceView
from controlplane.services.schemas.plan_views import ReasonView
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.rows import MachineSize, NodeRow
from controlplane.state.cluster_state import ClusterState, Versioned
from shared.derived.vm_properties import is_deleted
from shared.derived.watchdogs import watchdog_standing
from shared.model import Node, Vm
from shared.parts.inventory import Inventory
from shared.text.names import Labels

# Twice as many nodes as the largest cluster has.
NODES_CACHED_MAX = 20_000


class _Part(Struct, frozen=True, gc=False):
    """The resources that one VM takes on one node; ``counts``: its user has not deleted it."""

    vm: Versioned[Vm]
    vcpus: int
    memory_mib: int
    counts: bool


class _Sums(Struct, frozen=True, gc=False):
    """What these VMs take on one node, and how many of them count."""

    vms: list[Versioned[Vm]]
    vcpus: int
    memory_mib: int
    count: int


class _Limits(Struct, frozen=True, gc=False):
    """What VMs can get on a node with this inventory, under these settings."""

    inventory: Inventory
    labels: Labels
    settings: SchedulerSettings
    vcpus: int
    memory_mib: int


_parts: dict[str, dict[str, _Part]] = {}
_sums: dict[str, _Sums] = {}
_limits: dict[str, _Limits] = {}


def allocated(state: ClusterState, node: Node) -> Allocated:
    """Return the resources allocated on a node, for its VMs, helpers and foreign domains."""
    vms = list(state.vms_on(node.id))
    sums = _sums.get(node.id)
    # Lists compare the identity of their items first, so this takes 1 us for 100 unchanged VMs.
    if sums is None or sums.vms != vms:
        sums = _sums[node.id] = _summed(node.id, vms)
    others = foreign_load(node, (versioned.record for versioned in vms))
    return Allocated(
        vcpus=sums.vcpus + others.vcpus,
        memory_mib=sums.memory_mib + others.memory_mib + helper_load(node).memory_mib,
        vms=sums.count,
    )


def node_row(
    state: ClusterState, settings: SchedulerSettings, versioned: Versioned[Node]
) -> NodeRow:
    """Return a node's row; ``settings`` are the cluster's limits for filling nodes."""
    node = versioned.record
    inventory, power, hold = node.inventory, node.power, hold_on(state, node)
    limits = None if inventory is None else _limits_of(node, inventory, settings)
    return NodeRow(
        id=node.id,
        name=node.name,
        revision=object_revision(epoch_of(state), versioned.revision),
        created_at=node.created_at,
        labels=node.labels,
        state=node.state,
        state_since=node.state_since,
        cordoned=node.cordoned,
        cordon_reason=node.cordon_reason,
        hands_off=node.hands_off,
        taints=node.taints,
        address=node.address,
        left_at=node.left_at,
        off_at=None if node.off is None else node.off.at,
        gone=node.recovery.gone,
        must_tell=must_tell(state.cluster(), node),
        not_switched_off=None if hold is None else ReasonView(code=hold.code, message=hold.why),
        has_power=power is not None and bool(power.devices),
        power_proven=power is not None and power.proven_at is not None,
        watchdog=None if node.watchdog is None else watchdog_standing(node)[0],
        faults=node.faults,
        failing_parts=node.failing_parts,
        power_says_on=None if power is None else power.says_on,
        power_faults=0 if power is None else len(power.faults),
        vcpus=None if limits is None else limits.vcpus,
        memory_mib=None if limits is None else limits.memory_mib,
        machine=None
        if inventory is None
        else MachineSize(cpus=inventory.cpus, memory_mib=inventory.memory_mib),
        allocated=allocated(state, node),
        pools=() if inventory is None else inventory.pools,
        virtualization="" if inventory is None else inventory.virtualization,
        agent_version="" if inventory is None else inventory.versions.agent,
        needs_reboot=inventory is not None and inventory.needs_reboot,
        maintenance=maintenance_view(node),
    )


def maintenance_view(node: Node) -> NodeMaintenanceView | None:
    return None if node.maintenance is None else view_from(NodeMaintenanceView, node.maintenance)


def _summed(node_id: str, vms: list[Versioned[Vm]]) -> _Sums:
    if len(_parts) >= NODES_CACHED_MAX and node_id not in _parts:
        _parts.clear()
        _sums.clear()
    known = _parts.get(node_id, {})
    parts = _parts[node_id] = {
        versioned.record.id: part
        if (part := known.get(versioned.record.id)) is not None and part.vm is versioned
        else _part(versioned, node_id)
        for versioned in vms
    }
    return _Sums(
        vms=vms,
        vcpus=sum(part.vcpus for part in parts.values()),
        memory_mib=sum(part.memory_mib for part in parts.values()),
        count=sum(part.counts for part in parts.values()),
    )


def _part(versioned: Versioned[Vm], node_id: str) -> _Part:
    load = loads_of(versioned.record).get(node_id)
    counts = not is_deleted(versioned.record)
    if load is None:
        return _Part(versioned, 0, 0, counts)
    return _Part(versioned, load.vcpus, load.memory_mib, counts)


def _limits_of(node: Node, inventory: Inventory, settings: SchedulerSettings) -> _Limits:
    cached = _limits.get(node.id)
    if (
        cached is not None
        and cached.inventory is inventory
        and (cached.labels, cached.settings) == (node.labels, settings)
    ):
        return cached
    if len(_limits) >= NODES_CACHED_MAX:
        _limits.clear()
    view = build_snapshot((node,), (), settings).nodes[node.id]
    cached = _Limits(inventory, node.labels, settings, view.vcpus_limit, view.memory_limit_mib)
    _limits[node.id] = cached
    return cached
