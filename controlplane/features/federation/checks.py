"""Finds cells that lack a change, do not answer, or accept less than the hub grants.

The first two are also figures for alerts. In a member, finds a hub that has fallen silent.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from controlplane.features.federation.directory import place_in_cell
from controlplane.services.context import Context
from controlplane.services.issue import NAME, Issue
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.services.schemas.restore_review import PendingAction, pending_for_cluster
from controlplane.state.cluster_state import ClusterState
from controlplane.telemetry.health import Rows
from shared.derived.problems import named
from shared.records.federation import MEMBERSHIP, Cell, CellState, Membership
from shared.records.identity import Tenant
from shared.records.sign_on import IdentityProvider

# A reachable cell has every change within this time.
BEHIND_AFTER = timedelta(seconds=5)
# A hub sends its directory at least four times as often.
SILENT_AFTER = timedelta(hours=1)
_UNFINISHED = {
    CellState.JOINING: (
        "has not joined yet",
        f"if its token has expired, run novacron cell rm {NAME} and join it with a new one",
    ),
    CellState.LEAVING: (
        "has not been told of its removal, so the hub's accounts still work there",
        f"restore the connection, or run novacron cell leave there and novacron cell rm {NAME} "
        "--force here",
    ),
    CellState.LEFT: ("has left the federation", f"novacron cell rm {NAME}"),
}
_RECONNECT = (
    f"check the connection to its endpoints (novacron cell show {NAME}); if it has a new CA, run "
    f"novacron cell set {NAME} --ca FILE"
)


def check_cells(context: Context, now: datetime) -> Iterator[Issue]:
    membership = context.state.find(Membership, MEMBERSHIP)
    if membership and now - (membership.directory_at or membership.created_at) >= SILENT_AFTER:
        yield Issue(
            code=FindingCode.HUB_SILENT,
            name=f"hub {membership.hub_name}",
            detail="has sent nothing for an hour, so roles that it has revoked may still work here",
            remedy="check novacron cell ls at the hub; if it lacks this cell, novacron cell leave",
        )
    for cell in (stored.record for stored in context.state.all_of(Cell)):
        if cell.state in _UNFINISHED:
            yield _issue(cell, FindingCode.CELL_NOT_JOINED, *_UNFINISHED[cell.state])
        elif cell.behind_since is not None and now - cell.behind_since >= BEHIND_AFTER:
            detail = "lacks changes of accounts or roles, so revoked ones may still work there"
            remedy = f"{_RECONNECT}; its own administrator can disable an account there"
            yield _issue(cell, FindingCode.CELL_BEHIND, detail, remedy, FindingVerdict.FAILED)
        elif cell.problem:
            yield _issue(cell, FindingCode.CELL_UNREACHABLE, "does not answer the hub", _RECONNECT)
        if cell.withheld:
            yield _issue(
                cell,
                FindingCode.CELL_WITHHOLDS,
                "gives some accounts less than the hub grants: they are disabled there, lost a "
                "right before the hub was restored, or wait for the review of that restore",
                f"novacron cell show {NAME} names them: revoke their roles, or grant them again",
            )


def cell_figures(state: ClusterState, now: datetime) -> dict[str, Rows]:
    unreachable: Rows = {}
    behind: Rows = {}
    for cell in (stored.record for stored in state.all_of(Cell)):
        # One that is leaving has the hub's accounts until it has been told.
        if not cell.is_hub and cell.state in (CellState.JOINED, CellState.LEAVING):
            unreachable[cell.name,] = int(bool(cell.problem))
            behind[cell.name,] = abs(now - (cell.behind_since or now)).total_seconds()
    return {"novacron_cell_unreachable": unreachable, "novacron_cell_behind_seconds": behind}


def _issue(
    cell: Cell,
    code: FindingCode,
    detail: str,
    remedy: str,
    verdict: FindingVerdict = FindingVerdict.WARNING,
) -> Issue:
    return Issue(
        code=code,
        kind="cell",
        id=cell.id,
        name=cell.name,
        detail=detail,
        own=f" ({cell.problem})" if cell.problem else "",
        remedy=remedy,
        verdict=verdict,
    )


def pending_actions(context: Context, now: datetime) -> Iterator[PendingAction]:
    """Yield the restored group rules, which give nobody more in a member until the review."""
    state, cluster = context.state, context.state.cluster()
    members = [stored.record for stored in state.all_of(Cell) if not stored.record.is_hub]
    for provider in (stored.record for stored in state.all_of(IdentityProvider)):
        for rule in provider.rules:
            cells = [c.name for c in members if place_in_cell(state, c, rule.tenant) is not None]
            if cells and cluster is not None and rule.granted_in != cluster.epoch:
                tenant = state.find(Tenant, rule.tenant)
                yield pending_for_cluster(
                    f"give more people of the group {rule.label or rule.group} the role "
                    f"{rule.role.value} in {'' if tenant is None else f'tenant {tenant.name} of '}"
                    f"{named('cells', cells)}",
                    f"revoke the rule (novacron identity-provider revoke {provider.name})",
                )
