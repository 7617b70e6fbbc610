"""Shows what will happen to a VM without a request."""

from __future__ import annotations

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import Invocation
from sdk.views.vm import UpcomingList
from shared.errors import NotFound


def upcoming_fields(invocation: Invocation, vm: str) -> list[tuple[str, str]]:
    try:
        actions = invocation.client.get_as(UpcomingList, path_of("vms", vm, "upcoming")).items
    except ApiProblem as error:
        if error.problem.code != NotFound.code:
            raise
        return []  # from a replica before 0.7
    lines = [
        f"{f'{out.stamp(action.at)}: ' if action.at else ''}{action.action} ({action.by})"
        for action in actions
    ]
    return [("Next", "\n".join(lines))] if lines else []
