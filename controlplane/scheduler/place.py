"""Explains for each node why it can take a VM or not, and chooses the best one.

A planner chooses the same node without the explanations. Both are total, deterministic (equal
scores go by name) and pure. The choice is a proposal: the command that commits it checks that its
records are unchanged.
"""

from __future__ import annotations

from collections import Counter

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.columns import Columns, Nodes
from controlplane.scheduler.filters import filters_for
from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.planner import ordered
from controlplane.scheduler.policies import decided, policy_of
from controlplane.scheduler.reasons import Check, PlacementContext, Reason, ReasonCode, context_of
from controlplane.scheduler.request import PlacementRequest
from controlplane.scheduler.scores import HARDWARE, SCORE_DIGITS, Total, scores_for
from controlplane.scheduler.snapshot import Snapshot
from shared.parts.placement_policies import PlacementPolicy


class ScoreTerm(Struct, frozen=True):
    """One score of one node: ``value`` from 0 to 1, its weight, and a description."""

    name: str
    value: float
    weight: float
    meaning: str


class Candidate(Struct, frozen=True, kw_only=True):
    """One node's result: it fits and has a score, or it has every reason against it.

    Scores compare nodes: a plan has them, an explanation of one node has none.
    """

    node: str
    node_name: str
    fits: bool
    score: float = 0.0
    scores: tuple[ScoreTerm, ...] = ()
    reasons: tuple[Reason, ...] = ()

    @property
    def is_failing(self) -> bool:
        """Whether the node's score was lowered for failing hardware."""
        return any(term.name == HARDWARE and not term.value for term in self.scores)

    @property
    def is_reserved(self) -> bool:
        """Whether the node is reserved for other tenants, and so hidden from the VM's tenant."""
        return any(reason.code is ReasonCode.OTHER_TENANTS for reason in self.reasons)


class Plan(Struct, frozen=True, kw_only=True):
    """The chosen node (None: fits nowhere) and every node's result, best first.

    ``refusals`` counts each reason once per node that returned it. ``policy`` chose among
    those that fit.
    """

    node: str | None
    node_name: str | None
    candidates: tuple[Candidate, ...]
    refusals: dict[ReasonCode, int]
    policy: PlacementPolicy

    def for_tenant(self) -> Plan:
        """Return the plan without the nodes that are reserved for other tenants than the VM's."""
        seen = tuple(candidate for candidate in self.candidates if not candidate.is_reserved)
        if len(seen) == len(self.candidates):
            return self
        refusals = Counter(reason.code for each in seen for reason in each.reasons)
        return replace(self, candidates=seen, refusals=ordered(refusals))

    def summary(self) -> str:
        """Return one sentence for people, also for the VM's tenant."""
        if self.node is not None:
            fitting = sum(candidate.fits for candidate in self.candidates)
            return f"node {self.node_name} is the best of {fitting} that fit"
        if not self.candidates:
            return "the cluster has no nodes"
        seen = self.for_tenant()
        if not seen.candidates:
            return "no node is available to the VM's tenant"
        counts = ", ".join(f"{code.value} on {n}" for code, n in seen.refusals.items())
        return f"none of {len(seen.candidates)} nodes can run the VM: {counts}"


def plan(snapshot: Snapshot, request: PlacementRequest) -> Plan:
    """Return the node for ``request`` and every node's result."""
    candidates = _candidates(snapshot, request)
    candidates.sort(key=lambda c: (not c.fits, -c.score, c.node_name))
    refusals = Counter(reason.code for c in candidates for reason in c.reasons)
    best = candidates[0] if candidates and candidates[0].fits else None
    return Plan(
        node=None if best is None else best.node,
        node_name=None if best is None else best.node_name,
        candidates=tuple(candidates),
        refusals=ordered(refusals),
        policy=policy_of(snapshot, request),
    )


def explain(snapshot: Snapshot, request: PlacementRequest, node_id: str) -> Candidate:
    """Return one node's result; raises KeyError when there is no such node."""
    view = snapshot.nodes[node_id]
    reasons = reasons_against(snapshot, request, node_id)
    return Candidate(node=view.id, node_name=view.name, fits=not reasons, reasons=reasons)


def reasons_against(
    snapshot: Snapshot, request: PlacementRequest, node_id: str
) -> tuple[Reason, ...]:
    """Return every reason against a node, none if it fits; raises KeyError."""
    context = context_of(snapshot, request)
    return _reasons(_checks(request), request, snapshot.nodes[node_id], context)


def _candidates(snapshot: Snapshot, request: PlacementRequest) -> list[Candidate]:
    request = decided(snapshot, request)
    context, checks = context_of(snapshot, request), _checks(request)
    columns = Columns(snapshot.nodes.values(), snapshot.shared_gib)
    if not columns.views:
        return []
    nodes, scores = Nodes(columns, request), scores_for(request, columns)
    totals = (Total(scores).of(request, nodes) / 10**SCORE_DIGITS).tolist()
    terms = [score.measure(request, nodes).tolist() for score in scores]
    found = []
    for row, view in enumerate(columns.views):
        if reasons := _reasons(checks, request, view, context):
            answer = Candidate(node=view.id, node_name=view.name, fits=False, reasons=reasons)
        else:
            answer = Candidate(
                node=view.id,
                node_name=view.name,
                fits=True,
                score=totals[row],
                scores=tuple(
                    ScoreTerm(score.name, values[row], score.weight, score.meaning)
                    for score, values in zip(scores, terms, strict=True)
                ),
            )
        found.append(answer)
    return found


def _checks(request: PlacementRequest) -> list[Check]:
    """Return the checks that can refuse a request."""
    return [entry.check for entry in filters_for(request) if entry.concerns(request)]


def _reasons(
    checks: list[Check], request: PlacementRequest, node: NodeView, context: PlacementContext
) -> tuple[Reason, ...]:
    answers = [check(request, node, context) for check in checks]
    return tuple([reason for reason in answers if reason is not None])
