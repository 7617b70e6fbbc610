"""Words the reasons for which a VM does not migrate. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from controlplane.scheduler.place import Candidate
from controlplane.scheduler.reasons import ReasonCode
from shared.derived.problems import problem
from shared.errors import FieldError
from shared.messages.protocol import MigrationReport
from shared.model import Problem, Vm


def with_group_hint(vm: Vm) -> str:
    """Return how a VM moves that must run together with others."""
    return f"novacron vm migrate {vm.name} --with-group moves it together with its group"


def unschedulable(vm: Vm, candidates: Sequence[Candidate]) -> Problem:
    errors = tuple(
        FieldError(f"/nodes/{candidate.node_name}", reason.code.value, reason.message)
        for candidate in candidates
        for reason in candidate.reasons
    )
    grouped = any(error.code == ReasonCode.AFFINITY for error in errors)
    hint = f" alone: {with_group_hint(vm)}" if grouped else ""
    return problem("unschedulable", f"no node can run {vm.name!r}{hint}", errors)


def blocked(vm: Vm, blockers: tuple[FieldError, ...]) -> Problem:
    return problem("migration_blocked", f"{vm.name!r} cannot migrate", blockers)


def failure(source: MigrationReport | None) -> Problem:
    """Return why a migration has failed, as its source reports it."""
    if source is not None and source.fault is not None:
        return source.fault
    return problem(
        "migration_failed",
        "the migration failed, and the guest is still running on its node: see the agents' logs",
    )
