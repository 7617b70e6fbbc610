"""Gathers the facts for the rules; etcd and nodes are asked only when the records allow it."""

from __future__ import annotations

from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.guard.holds import restore_hold
from controlplane.features.pool_loss import rules
from controlplane.features.pool_loss.access import access_of, query_id
from controlplane.features.pool_loss.commands import has_turn, journal_of
from controlplane.fencing.rules import AFTER_ELECTION_S
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.context import StepContext
from controlplane.sagas.fence_facts import machine_hold
from controlplane.sagas.preflight import arrival_blockers
from controlplane.scheduler.evacuation import Restart, plan_restarts, restart_order
from controlplane.scheduler.moves import loss_blocker, move_request
from shared.derived.disk_claims import backup_tie
from shared.derived.live_changes import change_tie
from shared.derived.maintenance import is_shut_down
from shared.derived.unpinned_vms import tie_to_node
from shared.derived.vm_properties import device_tie, migration_blocker
from shared.errors import NovacronError
from shared.journals.fencing import Hold
from shared.messages.pools import PoolAccess
from shared.model import Node, Vm
from shared.parts.node_power import WatchdogState
from shared.records.pools import Pool

TRIES_MAX = 3
# A plan is made again without the nodes that have refused a VM.
PLANS_MAX = 4
LEADS = "the control plane's leader runs on its machine, and no other replica has taken over"
OVER = Hold(code="over", why="no guest waits for a pool that only this node has lost")


class Verdict(Struct, frozen=True):
    """Without a ``hold``, ``moves`` has a node for each guest that must migrate first."""

    hold: Hold | None
    pools: list[str] = []
    moves: dict[str, str] = {}


async def judge(context: StepContext, node: Node) -> Verdict:
    """Raises what etcd raises."""
    state = context.state
    pools = rules.due_pools(node, (p.record for p in state.all_of(Pool)), context.parts.clock.now())
    vms = sorted((stored.record for stored in state.vms_on(node.id)), key=restart_order)
    stalled = rules.affected(vms, node, pools)
    restarts = rules.to_restart(stalled)
    if node.boot_id != journal_of(context.operation).boot_id or not restarts:
        return Verdict(OVER)
    ids = {vm.id for vm in stalled}
    others = [vm for vm in vms if rules.has_guest_on(vm, node) and vm.id not in ids]
    facts = _record_facts(context, node, restarts, others)
    facts = replace(facts, is_migrating=any(vm.status.migration for vm in vms))
    if hold := rules.find_hold(facts):
        return Verdict(hold)
    plan, unplaced = await _plan(context, node, restarts, others)
    # The node is asked last: an outage of all nodes may have ended while the others were asked.
    access = [await access_of(context.nodes, node.id, pool, "saga") for pool in pools]
    facts = replace(
        facts,
        machine=LEADS if leads_on(context, node) else await machine_hold(context, node) or "",
        unplaced=unplaced,
        is_unresponsive=all(one is PoolAccess.UNRESPONSIVE for one in access),
    )
    moves = {one.vm.id: one.placement.node or "" for one in plan if one.vm.id not in ids}
    return Verdict(rules.find_hold(facts), pools, moves)


def leads_on(context: StepContext, node: Node) -> bool:
    return context.parts.fencing.boot_id == node.boot_id


def is_armed(node: Node) -> bool:
    return node.watchdog is not None and node.watchdog.report.state is WatchdogState.ARMED


def _record_facts(
    context: StepContext, node: Node, restarts: list[Vm], others: list[Vm]
) -> rules.Facts:
    state, cluster, now = context.state, context.state.cluster(), context.parts.clock.now()
    leads_s = abs(now - context.parts.since).total_seconds()
    paused_until = None if node.watchdog is None else node.watchdog.paused_until
    sagas = (state.operations[saga_id].record for saga_id in state.saga_ids())
    busy = (state.find(Node, op.target) for op in sagas if has_turn(op) and op.target != node.id)
    return rules.Facts(
        node=node.name,
        is_connected=node.unreachable_since is None and context.nodes.trusts(node.id),
        is_new_leader=leads_s < AFTER_ELECTION_S or bool(context.unconnected()),
        is_hands_off=node.hands_off,
        is_paused=paused_until is not None and paused_until > now,
        is_on_hold=bool(restore_hold(cluster) or (cluster and cluster.clock_doubt))
        or is_shut_down(cluster),
        has_means=is_armed(node) or (node.power is not None and node.power.can_fence),
        busy=next((other.name for other in busy if other is not None), ""),
        foreign=node.foreign_domains,
        bound=tuple(f"{vm.name}: {why}" for vm in restarts if (why := _tie(context, vm, node))),
        unmovable=tuple(
            f"{vm.name}: {why}" for vm in others if (why := _why_unmovable(context, vm, node))
        ),
    )


def _tie(context: StepContext, vm: Vm, node: Node) -> str:
    """Return why a VM would not start elsewhere, whether its node stays off or returns first."""
    assert vm.status.attempt is not None, "it has a guest"
    # A node that returns reports the TPM's state.
    ended = replace(vm.status, attempt=replace(vm.status.attempt, tpm_saved=True))
    now = context.parts.clock.now()
    return loss_blocker(vm, node) or tie_to_node(replace(vm, status=ended), node, now)


def _why_unmovable(context: StepContext, vm: Vm, node: Node) -> str:
    if vm.status.migration is not None:
        return ""
    lost = node.shared_pools - node.usable_shared_pools
    if pool := next((disk.pool for disk in vm.spec.disks if disk.pool in lost), ""):
        return f"the node cannot use its pool {pool} either"
    if journal_of(context.operation).tries.get(vm.id, 0) >= TRIES_MAX:
        return f"its migration has failed {TRIES_MAX} times"
    return migration_blocker(vm) or device_tie(vm) or backup_tie(vm) or change_tie(vm)


async def _plan(
    context: StepContext, node: Node, restarts: list[Vm], others: list[Vm]
) -> tuple[list[Restart], tuple[str, ...]]:
    """Place all guests, the pool's on nodes that reach their disks now. Also return the misses."""
    ruled, waiting = PlacementRules(context.state).applied, [(v, node) for v in restarts + others]
    asked = {vm.id: ruled(vm, move_request(vm, node)) for vm in others}
    refused: dict[str, list[str]] = {}
    refusals: dict[str, str] = {}
    for _ in range(PLANS_MAX):
        lazy = plan_restarts(context.parts.capacity.planner(), waiting, ruled, refused, asked)
        plan: list[Restart] = await context.parts.offload(partial(list, lazy))
        if missed := [one for one in plan if one.placement.node is None]:
            whys = ((one.vm, refusals.get(one.vm.id) or one.placement.reason()) for one in missed)
            return plan, tuple(f"{vm.name}: {why}" for vm, why in whys)
        access: dict[tuple[str, str], PoolAccess] = {}
        failed = []
        for one in plan[: len(restarts)]:
            there = context.state.nodes[one.placement.node or ""].record
            if why := await _refusal(context, one.vm, there, access):
                refusals[one.vm.id] = why
                refused.setdefault(one.vm.id, []).append(there.id)
                failed.append(f"{one.vm.name}: {why}")
        if not failed:
            break
    return plan, tuple(failed)


async def _refusal(
    context: StepContext, vm: Vm, there: Node, access: dict[tuple[str, str], PoolAccess]
) -> str:
    """Return why a node cannot start a VM now. ``access`` keeps the answers by node and pool."""
    for pool in sorted({disk.pool for disk in vm.spec.disks}):
        if (there.id, pool) not in access:
            access[there.id, pool] = await access_of(context.nodes, there.id, pool, "saga")
        if access[there.id, pool] is not PoolAccess.WORKS:
            return f"{there.name} cannot use pool {pool} either"
    try:
        blockers = await arrival_blockers(context.nodes.ask, query_id(vm.id), vm, there)
    except NovacronError as error:
        return f"{there.name}: {error}"
    return "; ".join(f"{there.name}: {blocker.message}" for blocker in blockers)
