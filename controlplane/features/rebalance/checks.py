"""Tells what the leader's last plan of a rebalancing has found, and where ``auto`` needs help."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from controlplane.services.issue import Issue, counted, minute
from controlplane.services.schemas.finding_views import FindingCode
from shared.journals.rebalancing import REBALANCE
from shared.model import Operation
from shared.parts.cluster.balancer_status import BUSY_ABOVE, RebalanceAdvice
from shared.parts.cluster.rebalance_settings import RebalanceMode
from shared.parts.schedules import known_zone
from shared.records.cluster import Cluster

SUBJECT = "balance"
_PLAN = "novacron cluster rebalance --dry-run"


def check_balance(cluster: Cluster | None) -> Iterator[Issue]:
    if cluster is None:
        return
    settings, advice = cluster.rebalance, cluster.balancer.advice
    is_auto = settings.mode is RebalanceMode.AUTO
    if advice is not None:
        yield _left_to_people(advice) if is_auto else _recommended(advice)
    if is_auto and known_zone(settings.timezone) is None:
        yield Issue(
            code=FindingCode.REBALANCE_TIME_ZONE,
            name=SUBJECT,
            detail=f"uses UTC: the replicas do not recognize the time zone {settings.timezone}",
            remedy="novacron cluster settings --set rebalance.timezone=ZONE",
        )


def check_last_run(cluster: Cluster | None, failed: Iterable[Operation]) -> Iterator[Issue]:
    """Yield the rebalancing among the last failures, under ``auto``: nobody has watched it."""
    if cluster is None or cluster.rebalance.mode is not RebalanceMode.AUTO:
        return
    for run in failed:
        if run.kind == REBALANCE:
            why = "" if run.error is None else f": {run.error.detail or run.error.title}"
            yield Issue(
                code=FindingCode.REBALANCE_FAILED,
                name=SUBJECT,
                detail=f"the last rebalancing failed{why}",
                remedy=(
                    f"novacron op show {run.id} shows the cause; fix it, then wait for the next "
                    "window or run novacron cluster rebalance"
                ),
                since=run.updated_at,
            )


def _recommended(advice: RebalanceAdvice) -> Issue:
    found, after = [], []
    if advice.broken_count:
        found.append(_broken(advice))
        after.append(counted(advice.broken_after, "rule violation"))
    if advice.busy_count:
        nodes, names = counted(advice.busy_count, "node"), _first(advice.busy, advice.busy_count)
        found.append(f"{nodes} over {100 * BUSY_ABOVE:.0f} % busy at weekly peaks ({names})")
        after.append(counted(advice.busy_after, "busy node"))
    if advice.moves:
        moves = f"{counted(advice.moves, 'move')} ({round(advice.copy_gib, 1):g} GiB)"
        plan = f"{moves} would leave {' and '.join(after)}"
        remedy = f"novacron cluster rebalance; {_PLAN} shows the plan first"
    else:
        plan, remedy = (
            "no migration would help",
            f"{_PLAN} shows why the VMs cannot move; fix the cause, or add a node",
        )
    return Issue(
        code=FindingCode.REBALANCE_RECOMMENDED,
        name=SUBJECT,
        detail=f"{' and '.join(found)}: {plan} (as of {minute(advice.at)})",
        remedy=remedy,
    )


def _left_to_people(advice: RebalanceAdvice) -> Issue:
    return Issue(
        code=FindingCode.REBALANCE_CANNOT_REPAIR,
        name=SUBJECT,
        detail=f"no nightly run can move {_broken(advice)} (as of {minute(advice.at)})",
        remedy=(
            "novacron cluster rebalance --rules-only --dry-run shows what a manual run would fix; "
            "otherwise change the rules, or the nodes' labels"
        ),
    )


def _broken(advice: RebalanceAdvice) -> str:
    names = _first(advice.broken, advice.broken_count)
    return f"{counted(advice.broken_count, 'VM')} violating a hard rule ({names})"


def _first(named: tuple[str, ...], count: int) -> str:
    more = f"; and {count - len(named)} more" if count > len(named) else ""
    return "; ".join(named) + more
