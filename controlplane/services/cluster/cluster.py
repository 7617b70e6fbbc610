"""Serves the cluster as a whole: status, readiness, upgrades, repair of the store, step-down."""

from __future__ import annotations

import asyncio
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.cluster import RecordStoreRepair, StepDown
from controlplane.commands.restored import must_tell
from controlplane.commands.upgrade import FinalizeUpgrade, not_upgraded, why_unfit
from controlplane.services.cluster.backup_targets import targets_of_plans
from controlplane.services.context import Context, Leadership, Permission, Principal, Scope
from controlplane.services.node.fencing import held_nodes
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.cluster_views import (
    ClockDoubtView,
    ClusterView,
    LeaderView,
    MemberView,
    NodeCounts,
    ReplicaView,
    RestoreView,
    ShutdownView,
    StoreView,
)
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs, open_to_everyone
from controlplane.state.cluster_state import ClusterState
from controlplane.store.port import MemberStatus, Room
from shared.derived.vm_properties import is_deleted
from shared.errors import FieldError, NoLeader, NovacronError, Unavailable
from shared.model import SCHEMA_LEVEL, NodeState
from shared.records.clouds import Cloud
from shared.records.cluster import Cluster
from shared.records.coordination import Replica

# The members' status is left out when it takes longer than this: the page must not hang.
MEMBERS_TIMEOUT_S = 5.0
# At the start of an upgrade nearly all of 10,000 nodes block its end; a page shows the first.
BLOCKERS_SHOWN_MAX = 100
NAMES_SHOWN_MAX = 100


class Check(Struct, frozen=True, kw_only=True):
    """One condition of readiness. ``needed``: without it the replica is not ready; other checks are
    informational.
    """

    name: str
    ok: bool
    detail: str
    needed: bool = True


class Readiness(Struct, frozen=True, kw_only=True):
    """The readiness of this replica, and the checks that decide it."""

    ready: bool
    checks: tuple[Check, ...]


@needs(Permission.CLUSTER_READ)
async def get_cluster(context: Context, principal: Principal) -> ClusterView:
    """Return the cluster's record, leader, replicas, members and counts.

    Raises Forbidden, Unavailable while this replica has not read the cluster's record.
    """
    return await show_cluster(context, principal)


@needs(Permission.CLUSTER_WRITE)
async def finalize_upgrade(context: Context, principal: Principal) -> ClusterView:
    """Finalize an upgrade: enable the records of this release. Does nothing the second time.

    Raises Forbidden, UpgradeBlocked with all nodes and replicas of an older release, and what
    committing raises.
    """
    command = FinalizeUpgrade(
        replicas=context.replicas(), agents=context.agents(), by=principal.author
    )
    await context.execute(command)
    return await show_cluster(context, principal)


@needs(Permission.CLUSTER_WRITE)
async def step_down(context: Context, principal: Principal) -> ClusterView:
    """Make the leader give up its term to another replica; return the cluster as it was.

    The term ends shortly after this command is committed in it. Raises Forbidden, NoLeader,
    StateConflict if another replica leads meanwhile, and what committing raises.
    """
    leadership = context.leadership()
    if not leadership.term:
        problem = (
            leadership.problem
            or "the cluster has no leader at the moment: try again in a few seconds"
        )
        raise NoLeader(problem)
    before = await show_cluster(context, principal)
    await context.execute(
        StepDown(term=leadership.term, leader=leadership.replica, by=principal.author)
    )
    return replace(before, revision=cluster_revision(context.state))


@needs(Permission.CLUSTER_WRITE)
async def repair_store(context: Context, principal: Principal) -> ClusterView:
    """Free space in etcd and return the cluster; takes seconds, or minutes for a large database.

    The repair is recorded once there is space for it. Raises Forbidden, StateConflict, StoreFull if
    the stored data exceeds the quota, and what etcd and committing raise.
    """
    repaired = await context.space.repair()
    command = RecordStoreRepair(
        before_bytes=repaired.before_bytes,
        after_bytes=repaired.after_bytes,
        skipped=repaired.skipped,
        by=principal.author,
    )
    await context.execute(command)
    return await show_cluster(context, principal)


async def show_cluster(context: Context, principal: Principal) -> ClusterView:
    """Return the cluster; does not check permissions. Raises Unavailable."""
    members = await _members(context)
    state, leadership = context.state, context.leadership()
    cluster = state.cluster()
    if cluster is None:
        problem = leadership.problem or "this replica has not read the cluster's record yet"
        raise Unavailable(problem)
    states = [stored.record.state for stored in state.nodes.values()]
    doubt = cluster.clock_doubt
    return ClusterView(
        id=cluster.id,
        cell=cluster.cell,
        epoch=cluster.epoch,
        version=context.version,
        schema_level=cluster.schema_level,
        upgrade_pending=cluster.schema_level < SCHEMA_LEVEL,
        upgrade_blockers=_blockers(context, cluster),
        leader=_leader(leadership),
        replicas=tuple(_replica(replica) for replica in context.replicas()),
        members=tuple(_member(member) for member in members),
        store=StoreView(room=context.space.room, detail=context.space.detail),
        nodes=NodeCounts(
            ready=states.count(NodeState.READY), silent=states.count(NodeState.SILENT)
        ),
        vms=_vm_count(state, principal.scope),
        restore=_restore(state, cluster, principal),
        clock_doubt=view_from(ClockDoubtView, doubt, detail=doubt.detail) if doubt else None,
        shutdown=_shutdown(cluster, principal),
        backed_up_at=cluster.backed_up_at,
        backup_interval_s=_backup_interval_s(state),
        ovn=cluster.ovn,
        not_switched_off=tuple(islice(held_nodes(state), NAMES_SHOWN_MAX)),
        revision=cluster_revision(state),
    )


def _shutdown(cluster: Cluster, principal: Principal) -> ShutdownView | None:
    if (shutdown := cluster.shutdown) is None:
        return None
    concerns = shutdown.concerns if Permission.VMS_READ in principal.permissions else ()
    return view_from(ShutdownView, shutdown, concerns=concerns)


def _backup_interval_s(state: ClusterState) -> int | None:
    intervals = (target.control_plane_interval_s for target in targets_of_plans(state))
    return max(intervals, default=0) or None


def _vm_count(state: ClusterState, scope: Scope) -> int:
    if not scope.every:
        at_clouds = (vm for cloud in state.all_of(Cloud) for vm in state.vms_at(cloud.record.id))
        return state.vm_count(scope.tenant) + sum(vm.tenant == scope.tenant for vm in at_clouds)
    return sum(not is_deleted(stored.record) for stored in state.vms.values())


@open_to_everyone
def readiness(context: Context) -> Readiness:
    """Return whether this replica can serve: it knows a leader and has read etcd."""
    leadership = context.leadership()
    state = context.state
    unfit = why_unfit(state.cluster())
    checks = (
        Check(
            name="leader",
            ok=bool(leadership.term),
            detail=(
                f"{leadership.replica} is the leader"
                if leadership.term
                else leadership.problem or "no leader is known"
            ),
        ),
        Check(
            name="store",
            ok=state.revision > 0,
            detail=f"read up to revision {state.revision}"
            if state.revision
            else "etcd has not been read yet",
        ),
        Check(
            name="cluster",
            ok=state.cluster() is not None,
            detail="made"
            if state.cluster() is not None
            else "the cluster's record does not exist yet",
        ),
        Check(name="release", ok=unfit is None, detail=str(unfit or context.version)),
        # Not needed: reads work with a full etcd, and other replicas have the same one.
        Check(
            name="room",
            ok=context.space.room not in (Room.FULL, Room.CORRUPT),
            detail=context.space.detail,
            needed=False,
        ),
    )
    return Readiness(ready=all(check.ok for check in checks if check.needed), checks=checks)


def _blockers(context: Context, cluster: Cluster) -> tuple[FieldError, ...]:
    """Return the nodes and replicas that block the upgrade's end; the last item counts the rest."""
    if cluster.schema_level >= SCHEMA_LEVEL:
        return ()
    nodes = (stored.record for stored in context.state.nodes.values())
    found = not_upgraded(nodes, context.replicas(), context.agents())
    shown = tuple(islice(found, BLOCKERS_SHOWN_MAX))
    more = sum(1 for _ in found)
    if not more:
        return shown
    return (*shown, FieldError("", "more", f"and {more} more"))


def _restore(state: ClusterState, cluster: Cluster, principal: Principal) -> RestoreView | None:
    restored = cluster.restored
    if restored is None:
        return None
    nodes = [stored.record for stored in state.nodes.values()]
    untold = [node for node in nodes if must_tell(cluster, node) and not node.recovery.gone]
    lists_vms = restored.awaits_review and Permission.VMS_READ in principal.permissions
    expiring = (state.vms[vm_id].record.name for vm_id in state.expiring_vm_ids() if lists_vms)
    return RestoreView(
        backup_at=restored.backup_at,
        at=restored.at,
        recovering=restored.recovering,
        waits_for=tuple(sorted(node.name for node in untold))[:NAMES_SHOWN_MAX],
        gone=tuple(sorted(node.name for node in nodes if node.recovery.gone))[:NAMES_SHOWN_MAX],
        unproven=len(state.unproven_vm_ids()),
        unrecorded=len({vm_id for node in nodes for vm_id in node.recovery.unrecorded}),
        awaits_review=restored.awaits_review,
        expiring=tuple(sorted(expiring))[:NAMES_SHOWN_MAX],
    )


async def _members(context: Context) -> tuple[MemberStatus, ...]:
    """Return the status of etcd's members; empty if etcd cannot be reached."""
    try:
        async with asyncio.timeout(MEMBERS_TIMEOUT_S):
            return await context.store.members()
    except (TimeoutError, NovacronError):
        return ()


def _leader(leadership: Leadership) -> LeaderView | None:
    if not leadership.term:
        return None
    return view_from(LeaderView, leadership)


def _replica(replica: Replica) -> ReplicaView:
    return view_from(ReplicaView, replica)


def _member(member: MemberStatus) -> MemberView:
    return view_from(MemberView, member, id=member.member_id)
