"""Finds VMs without recent copies, and volumes that were salvaged from lost nodes."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from controlplane.services.checks.issue import NAME, Issue
from controlplane.services.context import Scope
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.services.standby.copies import StandbyState, problem_of, state_of
from controlplane.state import ClusterState
from controlplane.telemetry.standby_coverage import CoveredVm, covered_vms
from shared.standby_rules import kept_copies
from shared.standby_words import stamp
from shared.standbys import INTERVALS_MAX, Standby
from shared.volumes import Volume

_SHOW = f"novacron vm show {NAME}"
# Code, verdict, detail and remedy.
_PROBLEMS = {
    StandbyState.NO_NODE: (
        FindingCode.STANDBY_WITHOUT_NODE,
        FindingVerdict.FAILED,
        "has no node for the copies of its standby",
        f"make room on another node, or in the tenant's quota; {_SHOW}",
    ),
    StandbyState.OVERDUE: (
        FindingCode.STANDBY_OVERDUE,
        FindingVerdict.FAILED,
        f"has had no new copy for more than {INTERVALS_MAX} intervals of its standby",
        f"{_SHOW}; see docs/runbooks/standby-overdue.md",
    ),
    StandbyState.FAILING: (
        FindingCode.STANDBY_FAILING,
        FindingVerdict.WARNING,
        "has not got the last copy of its standby, which is tried again",
        _SHOW,
    ),
}


async def check_standbys(
    state: ClusterState, scope: Scope, now: datetime, *, sees_nodes: bool
) -> list[Issue]:
    """Return the problems of the standbys and salvaged volumes in a scope."""
    standbys = [each.record for each in state.all_of(Standby) if scope.shows(each.record.tenant)]
    covered = await covered_vms(state, standbys, now)
    return [
        *(issue for each in covered for issue in _of_vm(each, sees_nodes=sees_nodes)),
        *_salvaged(state, scope),
    ]


def _of_vm(covered: CoveredVm, *, sees_nodes: bool) -> Iterator[Issue]:
    known = _PROBLEMS.get(state_of(covered))
    # A VM whose node is away has a finding for that.
    if known is None or covered.node is None or covered.node.unheard_since is not None:
        return
    code, verdict, detail, remedy = known
    copies = kept_copies(covered.series)
    newest = f" (the newest is of {stamp(copies[-1].copy.at)})" if copies else ""
    problem = problem_of(covered.present, sees_nodes=sees_nodes)
    yield Issue(
        code=code,
        kind="vm",
        id=covered.vm.id,
        name=covered.vm.name,
        detail=detail,
        own=f"{newest}: {problem}" if problem else newest,
        remedy=remedy,
        verdict=verdict,
    )


def _salvaged(state: ClusterState, scope: Scope) -> Iterator[Issue]:
    """Yield the salvaged volumes that nobody has decided about: they are still protected."""
    for stored in state.all_of(Volume):
        volume = stored.record
        if volume.salvage is None or not volume.protected or not scope.shows(volume.tenant):
            continue
        remedy = (
            "bring its node back"
            if volume.salvage.tops
            else f"take from it what you need, then novacron volume unprotect {NAME} and novacron "
            f"volume rm {NAME}"
        )
        yield Issue(
            code=FindingCode.VOLUME_SALVAGED,
            kind="volume",
            id=volume.id,
            name=volume.name,
            detail="salvaged, with what a VM wrote last before it started from its standby",
            remedy=f"{remedy}; see docs/standbys.md",
            since=volume.created_at,
        )
