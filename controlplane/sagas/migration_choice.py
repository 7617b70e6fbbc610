"""Chooses the destination of a live migration, or says why no node can take the VM."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import timedelta
from itertools import compress

from msgspec.structs import replace

from controlplane.commands.node.drains import due_nodes
from controlplane.commands.vm.migration_queue import admit
from controlplane.commands.vm.migrations import (
    no_slot,
)
from controlplane.rules.masks import PlacementRules, applied_to_node
from controlplane.sagas.companions import (
    beside_others,
    check_nobody_stays,
)
from controlplane.sagas.context import (
    Outcome,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.copy_space import (
    copy_shortage,
    with_copy_space,
)
from controlplane.sagas.migration_queue import await_slot, first_free, yield_queue_position
from controlplane.sagas.migration_refusals import blocked, unschedulable
from controlplane.sagas.preflight import blockers_of, path_fault
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.place import Candidate, explain, plan
from controlplane.scheduler.reasons import ReasonCode, lacks_helpers_memory
from controlplane.scheduler.snapshot import Snapshot
from shared.derived.problems import problem
from shared.derived.standby_rules import copy_nodes
from shared.derived.states import POOL_FULL
from shared.errors import FieldError, NovacronError
from shared.journals.migration import MigrationClaim, MigrationJournal
from shared.model import Node, Operation, Problem, Vm
from shared.parts.pools import DEFAULT_LIMITS
from shared.records.pools import Pool

# A new boot is acknowledged within 10 s, and within 30 s if the recovery site is silent.
ACKNOWLEDGEMENT_LIMIT = timedelta(minutes=1)
# An idle helper of a backup notices within seconds that a VM needs its memory.
HELPERS_LIMIT = timedelta(seconds=20)
# Finding a path down takes 7 s, and all are down if the source's link is.
PATHS_AT_ONCE = 8


async def choose(context: StepContext, vm: Vm, claim: MigrationClaim) -> str | Waits | Writes:
    """Return the best node that has a free slot. Raises StepFailed when no node can take the VM."""
    if (waits := await_slot(context)) is not None:
        return waits
    snapshot = context.parts.capacity.current()
    wanted = journal_of(context.operation).requested
    candidates = (
        list(await _plan(context, snapshot, vm))
        if wanted is None
        else [explain_node(context, snapshot, vm, wanted)]
    )
    candidates = await with_copy_space(
        context.nodes.ask, context.operation.id, snapshot, vm, candidates
    )
    fitting = [candidate.node for candidate in candidates if candidate.fits]
    if not fitting:
        return yield_queue_position(context, await no_destination(context, vm, candidates))
    copies_on = copy_nodes(context.state.standby_series_of(vm.id))
    preferred = set() if wanted else await _preferred(context, vm, copies_on)

    def pick(nodes: list[str]) -> str | Waits | Writes:
        nodes = [node for node in nodes if node not in copies_on] or nodes
        # It waits for a slot of these, since it would have to leave any other node again.
        nodes = [node for node in nodes if node in preferred] or nodes
        if claim.destination is None:
            return first_free(context, nodes)
        return _first_with_slot(context, claim, nodes)

    return pick(fitting) if wanted else await pick_on_network(context, claim.source, fitting, pick)


async def pick_on_network(
    context: StepContext,
    source_id: str,
    nodes: list[str],
    pick: Callable[[list[str]], str | Waits | Writes],
) -> str | Waits | Writes:
    """Pick among the nodes again while the migration network to the picked one is down.

    Raises StepFailed when none is left.
    """

    async def fault_of(node_id: str) -> NovacronError | None:
        query_id, source = f"{context.operation.id}-{node_id}", node_of(context, source_id)
        destination = node_of(context, node_id)
        return await path_fault(context.nodes.ask, query_id, context.state, source, destination)

    while isinstance(chosen := pick(nodes), str) and (down := await fault_of(chosen)):
        others = [node for node in nodes if node != chosen]
        faults = await asyncio.gather(*map(fault_of, others[:PATHS_AT_ONCE]))
        unreachable = set(compress(others, faults))
        nodes = [node for node in others if node not in unreachable]
        if not nodes:
            raise StepFailed(problem(down.code, str(down)))
    return chosen


def _first_with_slot(context: StepContext, claim: MigrationClaim, nodes: list[str]) -> str | Waits:
    others = [each for each in _claims(context) if each.operation != context.operation.id]
    full = ""
    for node in nodes:
        full = no_slot(
            others,
            claim.source,
            node,
            context.parts.limits,
            lambda node_id: node_of(context, node_id).unreachable_since is None,
        )
        if not full:
            return node
    return Waits(full)


async def choose_again(context: StepContext, vm: Vm, claim: MigrationClaim) -> Outcome:
    """Book and check another node, because the chosen one has filled up meanwhile."""
    chosen = await choose(context, vm, claim)
    if not isinstance(chosen, str):
        return chosen
    blockers = await ask_blockers(context, vm, claim.source, chosen)
    if blockers:
        raise StepFailed(blocked(vm, blockers))
    return Writes(admit(chosen, context.parts.limits))


async def no_destination(context: StepContext, vm: Vm, candidates: list[Candidate]) -> Waits:
    """Wait for nodes that may still connect. Raises StepFailed when there are none."""
    if unconnected := context.unconnected():
        return Waits(f"{unconnected} may still connect")
    codes = ({reason.code for reason in candidate.reasons} for candidate in candidates)
    is_new_boot = {ReasonCode.UNACKNOWLEDGED_BOOT} in codes
    if is_new_boot and not context.is_over_limit(ACKNOWLEDGEMENT_LIMIT):
        return Waits("the VM's recovery site may still acknowledge a node's boot")
    if not context.is_over_limit(HELPERS_LIMIT) and any(
        (node := context.state.find(Node, it.node)) and lacks_helpers_memory(it.reasons, node)
        for it in candidates
    ):
        return Waits("a helper that reads files from a backup may still end")
    check_nobody_stays(context, vm, candidates)
    wanted = journal_of(context.operation).requested
    raise StepFailed(await _refused(context, vm, wanted, candidates))


def check_reserve(context: StepContext, vm: Vm, claim: MigrationClaim) -> None:
    """Raise StepFailed once a pool with limits has no more space for a migration's copies."""
    for name in sorted({disk.pool for disk in vm.spec.disks if disk.name in claim.copied}):
        record = context.state.named(Pool, name)
        if record is None or record.limits == DEFAULT_LIMITS:
            continue
        node = context.parts.capacity.current().nodes.get(claim.destination or "")
        pool = None if node is None else node.pools.get(name)
        if pool is not None and not pool.fault and copy_shortage(name, pool):
            detail = (
                f"pool {name} of the destination has reached the space that must stay free: free "
                "some space there, or choose another node"
            )
            raise StepFailed(problem(POOL_FULL, detail))


def explain_node(context: StepContext, snapshot: Snapshot, vm: Vm, node_id: str) -> Candidate:
    if node_id not in snapshot.nodes:
        raise StepFailed(problem("not_found", f"node {node_id} no longer exists"))
    request = move_request(vm, _source(context, vm))
    request = applied_to_node(context.state, vm, request, node_of(context, node_id))
    return explain(beside_others(context, snapshot, vm), request, node_id)


async def ask_blockers(
    context: StepContext, vm: Vm, source_id: str, destination_id: str
) -> tuple[FieldError, ...]:
    return await blockers_of(
        context.nodes.ask,
        context.operation.id,
        vm,
        node_of(context, source_id),
        node_of(context, destination_id),
    )


async def require_network(context: StepContext, source_id: str, destination_id: str) -> None:
    """Raise StepFailed if the migration network between two nodes is down."""
    ends = (node_of(context, source_id), node_of(context, destination_id))
    if down := await path_fault(context.nodes.ask, context.operation.id, context.state, *ends):
        raise StepFailed(problem(down.code, str(down)))


def node_of(context: StepContext, node_id: str) -> Node:
    stored = context.state.nodes.get(node_id)
    if stored is None:
        raise StepFailed(problem("not_found", f"node {node_id} no longer exists"))
    return stored.record


def journal_of(operation: Operation) -> MigrationJournal:
    assert isinstance(operation.saga, MigrationJournal), "a migration's journal"
    return operation.saga


async def _refused(
    context: StepContext, vm: Vm, wanted: str | None, candidates: list[Candidate]
) -> Problem:
    """Return why no node can take the VM; for a requested node, include that node's own reasons."""
    refusal = unschedulable(vm, candidates)
    if wanted is None or vm.status.node in (None, wanted):
        return refusal
    try:
        more = await ask_blockers(context, vm, _source(context, vm).id, wanted)
    except NovacronError:
        return refusal  # The reasons already say that the node cannot be asked.
    return replace(refusal, errors=(*refusal.errors, *more))


async def _plan(context: StepContext, snapshot: Snapshot, vm: Vm) -> tuple[Candidate, ...]:
    """Plan over all nodes in a thread: a large cluster would block the leader's event loop."""
    request, rules = move_request(vm, _source(context, vm)), PlacementRules(context.state)
    decision = await context.parts.offload(
        lambda: plan(snapshot.without(vm), rules.applied(vm, request))
    )
    return decision.candidates


async def _preferred(context: StepContext, vm: Vm, copies_on: tuple[str, ...]) -> set[str]:
    """Return the nodes that a maintenance run prefers for a VM; none outside a run."""
    drain = context.state.find(Operation, context.operation.parent or "")
    if not (due := due_nodes(context.state, drain)):
        return set()
    planner, rules = context.parts.capacity.planner(), PlacementRules(context.state)
    request = move_request(vm, _source(context, vm))

    def search() -> set[str]:
        planner.remove(vm)
        planner.defer(due)
        preferred = planner.preferred(rules.applied(vm, request), copies_on)
        return {view.id for view in compress(planner.views, preferred)}

    return await context.parts.offload(search)


def _source(context: StepContext, vm: Vm) -> Node:
    assert vm.status.node is not None, "what moves is bound"
    return node_of(context, vm.status.node)


def _claims(context: StepContext) -> list[MigrationClaim]:
    vms = (context.state.vms[vm_id].record for vm_id in context.state.claimed_vm_ids())
    claims = (vm.status.migration for vm in vms)
    return [claim for claim in claims if claim is not None]
