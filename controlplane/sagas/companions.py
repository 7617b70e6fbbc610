"""Lets VMs that must run together migrate one after the other, each with a migration of its own.

The journal of each migration names the others. While these are still to follow, or on their way,
they do not keep the VM where it is.
"""

from __future__ import annotations

from collections.abc import Iterable

from controlplane.commands.vm.migrations import IDLE_STAGES
from controlplane.sagas.context import StepContext, StepFailed
from controlplane.sagas.preflight import blockers_of
from controlplane.scheduler.companions import without_followers
from controlplane.scheduler.place import Candidate
from controlplane.scheduler.reasons import ReasonCode
from controlplane.scheduler.snapshot import Snapshot
from shared.derived.problems import named, problem
from shared.journals.migration import MigrationJournal
from shared.model import Vm


def beside_others(context: StepContext, snapshot: Snapshot, vm: Vm) -> Snapshot:
    """Return the snapshot to use when choosing a VM's destination."""
    return without_followers(snapshot, vm, _followers(context))


async def check_companions(context: StepContext, vm: Vm) -> None:
    """Ask the nodes whether all companions can move, before the first of them does.

    Raises StepFailed if one cannot: then no VM leaves it. Raises NodeUnreachable.
    """
    followers = _followers(context)
    claims = [each.status.migration for each in followers]
    have_started = any(claim is not None and claim.generation for claim in claims)
    if have_started or len(followers) < len(_journal(context).companions):
        return  # They are apart already, and are to come together again.
    for each, claim in zip(followers, claims, strict=True):
        operation = None if claim is None else context.state.operations.get(claim.operation)
        journal = None if operation is None else operation.record.saga
        if claim is None or not isinstance(journal, MigrationJournal) or not journal.requested:
            continue
        source = context.state.nodes.get(claim.source)
        destination = context.state.nodes.get(journal.requested)
        if source is None or destination is None:
            continue
        query_id = f"{context.operation.id}-{each.id}"
        blockers = await blockers_of(
            context.nodes.ask, query_id, each, source.record, destination.record
        )
        if blockers:
            detail = f"{vm.name!r} must run together with {each.name!r}, which cannot migrate"
            raise StepFailed(problem("migration_blocked", detail, blockers))


def check_nobody_stays(context: StepContext, vm: Vm, candidates: Iterable[Candidate]) -> None:
    """Raise StepFailed if a VM has no place since a companion's migration has failed.

    The two can be moved again together.
    """
    codes = {reason.code for candidate in candidates for reason in candidate.reasons}
    followers = {follower.id for follower in _followers(context)}
    stored = [
        context.state.vms.get(companion)
        for companion in _journal(context).companions
        if companion not in followers
    ]
    names = [each.record.name for each in stored if each is not None]
    if names and ReasonCode.AFFINITY in codes:
        detail = f"{vm.name!r} must run together with {named('VMs', names)}, which did not move"
        raise StepFailed(problem("companion_stayed", detail, retryable=True))


def _followers(context: StepContext) -> list[Vm]:
    """Return the companions that are still to leave their nodes, or are leaving them."""
    stored = [context.state.vms.get(companion) for companion in _journal(context).companions]
    vms = [each.record for each in stored if each is not None]
    claims = [vm.status.migration for vm in vms]
    return [
        vm
        for vm, claim in zip(vms, claims, strict=True)
        if claim is not None and claim.stage not in IDLE_STAGES
    ]


def _journal(context: StepContext) -> MigrationJournal:
    journal = context.operation.saga
    assert isinstance(journal, MigrationJournal), "a migration's journal"
    return journal
