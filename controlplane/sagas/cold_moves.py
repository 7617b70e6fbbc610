"""Moves a VM that does not run to another node: one step, with no claim and nothing to undo.

Its migration has the first step of a live one alone. A leader of an earlier release fails that
step for the lack of a claim, and changes nothing.
"""

from __future__ import annotations

from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.sagas import Effect
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.unpinned_vms import reason_to_stay, rebind
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.context import Done, Outcome, StepContext, StepFailed, Waits
from controlplane.sagas.copy_space import (
    with_copy_space,
)
from controlplane.sagas.preflight import arrival_blockers
from controlplane.scheduler.moves import avoiding, cold_request
from controlplane.scheduler.place import Candidate, plan
from shared.derived.problems import problem
from shared.derived.standby_rules import copy_nodes
from shared.derived.unpinned_vms import is_stopped
from shared.derived.vm_properties import may_have_run
from shared.errors import FieldError, NodeUnreachable, Overloaded
from shared.journals.migration import MigrationJournal
from shared.model import Node, Operation, Vm
from shared.runtime.timeouts import TIMEOUT_FACTOR

# A disconnected node is marked unreachable within seconds, and is not chosen again.
ASK_LIMIT = timedelta(seconds=60) * TIMEOUT_FACTOR


def is_cold(operation: Operation) -> bool:
    """Return whether a migration is that of a VM which did not run when it was asked for."""
    return len(operation.steps) == 1


async def move_cold(context: StepContext) -> Outcome:
    """Choose a node, ask it for the VM's disks, and bind the VM to it."""
    stored, journal = context.state.vms.get(context.operation.target), context.operation.saga
    assert isinstance(journal, MigrationJournal), "a migration's journal"
    if stored is None or stored.record.status.node != journal.source:
        raise StepFailed(problem("superseded", "the VM has left its node in the meantime"))
    vm, source = stored.record, context.state.nodes[journal.source].record
    if not is_stopped(vm):
        raise StepFailed(
            problem("superseded", "the VM has started in the meantime: migrate it again")
        )
    if why := reason_to_stay(vm, source, context.parts.clock.now()):
        raise StepFailed(problem("migration_blocked", f"{vm.name!r} cannot leave its node: {why}"))
    chosen = (await cold_choices(context, vm, source, journal.requested))[0]
    try:
        blockers = await _blockers(context, vm, chosen)
    except (NodeUnreachable, Overloaded) as error:
        if context.is_over_limit(ASK_LIMIT):
            raise StepFailed(problem("node_unreachable", str(error))) from error
        return Waits(str(error))
    if blockers:
        raise StepFailed(problem("migration_blocked", f"{vm.name!r} cannot migrate", blockers))
    return Done(_rebound(context, vm.id, source.id, chosen))


async def cold_choices(context: StepContext, vm: Vm, source: Node, wanted: str | None) -> list[str]:
    """Return the nodes that fit, best first, or the one asked for. Raises StepFailed for none."""
    snapshot, rules = context.parts.capacity.current().without(vm), PlacementRules(context.state)
    request = cold_request(vm, source)
    decision = await context.parts.offload(lambda: plan(snapshot, rules.applied(vm, request)))
    decision = avoiding(decision, copy_nodes(context.state.standby_series_of(vm.id)))
    candidates = [
        candidate for candidate in decision.candidates if wanted in (None, candidate.node)
    ]
    candidates = await with_copy_space(
        context.nodes.ask, context.operation.id, snapshot, vm, candidates
    )
    fitting = [candidate.node for candidate in candidates if candidate.fits]
    if not fitting:
        errors = tuple(_reasons(candidates))
        raise StepFailed(problem("unschedulable", f"no node can run {vm.name!r}", errors))
    return fitting


def _reasons(candidates: list[Candidate]) -> list[FieldError]:
    return [
        FieldError(f"/nodes/{candidate.node_name}", reason.code.value, reason.message)
        for candidate in candidates
        for reason in candidate.reasons
    ]


async def _blockers(context: StepContext, vm: Vm, node_id: str) -> tuple[FieldError, ...]:
    """Return a node's reasons against the VM's start there, such as disks that it cannot see."""
    if not may_have_run(vm):
        return ()
    node = context.state.nodes[node_id].record
    return await arrival_blockers(context.nodes.ask, context.operation.id, vm, node)


def _rebound(context: StepContext, vm_id: str, source: str, chosen: str) -> Effect:
    check = context.parts.capacity.check_cold

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, node, by = transaction.vm(vm_id), transaction.node(source), Author(operation.by)
        rebind(transaction, vm, node, chosen, "its migration was requested", by, check)
        assert isinstance(operation.saga, MigrationJournal), "a migration's journal"
        return replace(operation, saga=replace(operation.saga, destination=chosen))

    return effect
