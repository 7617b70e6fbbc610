"""Places VM after VM, each beside those before it.

A planner answers a request for all nodes in one pass over their figures. It keeps its answers, so
that the next request of the same shape costs only the nodes that have changed since. The reasons
against a node are worked out elsewhere, when somebody asks (``place.plan``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec
import numpy as np
import numpy.typing as npt
from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.columns import FITS, Columns, Floats, Mask, Nodes, Refuses, Rows
from controlplane.scheduler.filters import FILTERS, Filter, filters_for
from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.policies import decided, with_loads, with_sizes
from controlplane.scheduler.reasons import ReasonCode, context_of
from controlplane.scheduler.request import (
    Load,
    PlacementRequest,
    ReservedCapacity,
    domain_labels,
    load_of_request,
)
from controlplane.scheduler.scores import Total, scores_for, soft_scores
from controlplane.scheduler.snapshot import Snapshot
from shared.derived.vm_sizes import CommonSizes
from shared.model import Node, Vm
from shared.parts.cpu_models import CpuSettings
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.spec_parts import GroupRule
from shared.records.identity import Share

Codes = npt.NDArray[np.int64]

# A node's first reason is one number: the filter's place, and then the reason's.
_PLACE = 1000
_REASONS = tuple(ReasonCode)
_REASON_NUMBERS = {code: number for number, code in enumerate(_REASONS)}
_FITS, _REFUSES = np.array(FITS), np.array(-1.0)
_NO_ROWS = np.empty(0, np.intp)
# Results are cached for this many request shapes: 100 MB at 10,000 nodes, if each has a group.
SHAPES_MAX = 256
# More than any node has.
_ALL_MEMORY = Load(memory_mib=2**40)
# After this many node changes the results are recomputed.
CHANGES_MAX = 10_000
_encode = msgspec.msgpack.Encoder(
    order="deterministic",
    # Of a request, its mask, its mix and the busy nodes are no Structs.
    enc_hook=lambda each: each.number,
).encode


class Placement(Struct, frozen=True):
    """The node for a VM (None: it fits nowhere), and the number of nodes by their first reason.

    ``held_back``: why it has to wait although it fits.
    """

    node: str | None
    refusals: dict[ReasonCode, int]
    held_back: str = ""

    def reason(self) -> str:
        """Return a sentence for people, also for the VM's tenant, if the VM fits nowhere.

        It names reasons and no counts: those change all the time, and each change of a VM's record
        is a write.
        """
        if self.held_back:
            return self.held_back
        seen = self.refusals.keys() - {ReasonCode.OTHER_TENANTS}
        if not self.refusals:
            return "the cluster has no nodes"
        if not seen:
            return "no node is available to the VM's tenant"
        return f"no node can run the VM: {', '.join(each for each in ReasonCode if each in seen)}"


class _Answer(Struct):
    """All nodes' answers to one shape of request.

    ``facts`` and ``seen``, a position in the planner's list of changes, tell what they are for.
    ``settled`` are the answers that no VM changes. ``is_whole``: one change may change the answers
    of all nodes.
    """

    nodes: Nodes
    settled: Codes
    array_checks: list[tuple[int, Refuses]]
    total: Total
    is_whole: bool
    facts: Codes
    seen: int = 0
    first: Codes = np.empty(0, np.int64)
    rank: Floats = np.empty(0)
    counts: Counter[int] = Counter()
    refusals: dict[ReasonCode, int] = {}


class Planner:
    """Plans on a copy of a snapshot of its own."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot.copy()
        # None while nodes were added or removed: they are sorted once, when somebody asks.
        self._sorted: Columns | None = None
        # By what a request asks of the nodes themselves: answers, and the facts that they are for.
        # Copies share it, also between threads: an entry is replaced and never changed.
        self._lasting: dict[bytes, tuple[Codes, Codes]] = {}
        self._answers: dict[bytes, _Answer] = {}
        # The rows of nodes whose VMs have changed, in the order of these changes.
        self._changed, self._changes = np.empty(CHANGES_MAX, np.intp), 0
        self._lost: frozenset[str] = frozenset()
        self._deferred: Mask | None = None

    @property
    def is_ready(self) -> bool:
        """Whether the nodes are in order: to sort 10,000 takes a tenth of a second."""
        return self._sorted is not None

    @property
    def has_domains(self) -> bool:
        """Whether any VM may keep others out of a domain of several nodes."""
        return self._sorted is None or bool(self._sorted.guarded_labels)

    def ready(self) -> Planner:
        """Sort the nodes, and return the planner."""
        self._sorted = self._columns
        return self

    def copy(self) -> Planner:
        other = object.__new__(Planner)
        other.snapshot = self.snapshot.copy()
        other._sorted = self._columns.copy(other.snapshot.shared_gib)
        other._lasting, other._answers = self._lasting, {}
        other._changed, other._changes = np.empty(CHANGES_MAX, np.intp), 0
        other._lost, other._deferred = self._lost, self._deferred
        return other

    def place(self, request: PlacementRequest, copies_on: Collection[str] = ()) -> Placement:
        """Return the best node for a VM; equal ones go by their names.

        After ``defer``, it is the best of those that are ``preferred``.
        """
        if not (views := self._columns.views):
            return Placement(None, {})
        answer = self._answer(request)
        if self._deferred is None:
            row = answer.rank.argmax()
        else:
            row = np.where(self.preferred(request, copies_on), answer.rank, _REFUSES).argmax()
        if answer.rank.item(row) >= 0:
            return Placement(views[row].id, answer.refusals)
        if not self._lost:
            return Placement(None, answer.refusals)
        lost = Counter(answer.first[self._lost_rows()].tolist())
        return Placement(None, _by_reason(answer.counts - lost))

    def defer(self, node_ids: Iterable[str]) -> None:
        """Let some nodes take only the VMs that no other node suits as well.

        Their guests will have to leave again. No node may be added or removed afterwards.
        """
        row_of = self._columns.row_of
        self._deferred = np.zeros(len(row_of), np.bool_)
        self._deferred[[row_of[node_id] for node_id in node_ids if node_id in row_of]] = True

    def preferred(self, request: PlacementRequest, copies_on: Collection[str] = ()) -> Mask:
        """Return which nodes, by name, suit a VM best, apart from their load.

        Each step keeps the best of those that fit: nodes without its standby copies, then by
        hardware, taints and soft rules, and last those that are not deferred.
        """
        best, nodes = self.fitting(request), self.nodes(request)
        steps: list[Mask | Floats] = [~nodes.are(copies_on)] if copies_on else []
        steps += [score.measure(request, nodes) for score in soft_scores(request, self._columns)]
        for values in steps if self._deferred is None else (*steps, ~self._deferred):
            best &= values == values[best].max(initial=0)
        return best

    def could_take(self, request: PlacementRequest) -> Mask:
        """Return which nodes, by name, refuse a VM for nothing but its size and other VMs."""
        entries = [(place, each) for place, each in _places(request) if each.array_check is None]
        able = self._lasting_answers(request, entries) == FITS
        able[self._lost_rows()] = False
        return able

    def fitting(self, request: PlacementRequest) -> Mask:
        """Return which nodes, by name, can take a VM now."""
        if not self._columns.views:
            return np.zeros(0, np.bool_)
        return self._answer(request).rank >= 0

    @property
    def views(self) -> Sequence[NodeView]:
        """All nodes, by name."""
        return self._columns.views

    def nodes(self, request: PlacementRequest) -> Nodes:
        """Return the figures of all nodes, by name, as a request sees them."""
        return Nodes(self._columns, request)

    def add(self, request: PlacementRequest, node_id: str) -> None:
        """Count a VM on a node from now on; raises KeyError."""
        loads = {node_id: load_of_request(request)}
        self.snapshot.add(loads)
        self._loads_changed(loads)

    def assign(self, request: PlacementRequest) -> Placement:
        """Place a VM, and count it there from now on. It may use capacity reserved for it."""
        held = self.release(request.vm_id)
        placement = self.place(request)
        if placement.node is not None:
            self.add(request, placement.node)
        elif held is not None:
            self.hold(held)
        return placement

    def hold(self, held: ReservedCapacity | None) -> None:
        """Replace the capacity reservation, or clear it."""
        self.take_away(self.snapshot.held_loads())
        self.snapshot = replace(self.snapshot, held=held)
        self.put_back(self.snapshot.held_loads())

    def release(self, vm_id: str) -> ReservedCapacity | None:
        """Release and return the capacity reserved for a VM; None if there is none."""
        held = self.snapshot.held_for(vm_id)
        if held is not None:
            self.hold(None)
        return held

    def remove(self, vm: Vm) -> dict[str, Load]:
        """Count a VM nowhere, to plan a new place for it; return what ``put_back`` needs."""
        loads = self.snapshot.remove(vm)
        self._loads_changed(loads)
        return loads

    def put_back(self, loads: dict[str, Load]) -> None:
        self.snapshot.add(loads)
        self._loads_changed(loads)

    def take_away(self, loads: dict[str, Load]) -> None:
        self.snapshot.add(loads, sign=-1)
        self._loads_changed(loads)

    def lose(self, node_ids: Iterable[str]) -> None:
        """Let nodes take no VM and be no reason either, until ``return_to``."""
        lost = self.snapshot.nodes.keys() & set(node_ids)
        self._lost |= lost
        self.put_back(dict.fromkeys(lost, _ALL_MEMORY))

    def return_to(self, before: Snapshot) -> None:
        """Undo all since ``before``, a copy of the snapshot, but changes of nodes and rules."""
        self._lost = frozenset()
        self.undo(before)

    def undo(self, before: Snapshot) -> None:
        """Let VMs count where they did in ``before``; lost nodes stay lost."""
        if self.snapshot.held is not before.held:
            self.snapshot = replace(self.snapshot, held=before.held)
        now = self.snapshot
        now.group_members.clear()
        now.group_members.update(before.group_members)
        now.shared_gib.clear()
        now.shared_gib.update(before.shared_gib)
        for node_id, view in before.nodes.items():
            changed = now.nodes[node_id]
            if changed is not view:
                now.nodes[node_id] = view
                groups = changed.groups.keys() | view.groups.keys()
                self._row_changed(self._columns.put_load(view, groups))

    def put_vm(
        self, before: Vm | None, after: Vm | None
    ) -> tuple[dict[str, Load], dict[str, Load]]:
        """Count a VM as its new record says; return what it took and takes, by node."""
        took = {} if before is None else self.remove(before)
        takes = {} if after is None else self.snapshot.loads_here(after)
        self.put_back(takes)
        return took, takes

    def put_node(self, node: Node, vms: Iterable[Vm]) -> None:
        """Read one node again; ``vms`` are all those that may count there."""
        is_new = node.id not in self.snapshot.nodes
        name = "" if is_new else self.snapshot.nodes[node.id].name
        self.snapshot.put_node(node, vms)
        if is_new or name != node.name:
            self._sort_again()
        elif self._sorted is not None:
            self._row_changed(self._sorted.put(self.snapshot.nodes[node.id]))

    def remove_node(self, node_id: str) -> None:
        if node_id in self.snapshot.nodes:
            self.snapshot.remove_node(node_id)
            self._sort_again()

    def put_rules(
        self,
        cpu: CpuSettings,
        shares: dict[str, Share],
        policies: dict[str, PlacementPolicy] | None = None,
    ) -> bool:
        """Take over the rules that apply to all nodes; return whether they have changed."""
        before, policies = self.snapshot, policies or {}
        if (cpu, shares, policies) == (before.cpu, before.shares, before.policies):
            return False
        self.snapshot = replace(before, cpu=cpu, shares=shares, policies=policies)
        self._forget()
        return True

    def put_sizes(self, sizes: CommonSizes) -> bool:
        """Take over the usual sizes of VMs; return whether they have changed."""
        before, self.snapshot = self.snapshot, with_sizes(self.snapshot, sizes)
        return self.snapshot is not before

    def put_loads(self, loads: Mapping[str, float]) -> bool:
        """Take over how busy nodes are; return whether that has changed."""
        before, self.snapshot = self.snapshot, with_loads(self.snapshot, loads)
        return self.snapshot is not before

    @property
    def _columns(self) -> Columns:
        if self._sorted is None:
            self._sorted = Columns(self.snapshot.nodes.values(), self.snapshot.shared_gib)
        return self._sorted

    def _lost_rows(self) -> list[int]:
        return [self._columns.row_of[node_id] for node_id in self._lost]

    def _sort_again(self) -> None:
        self._sorted = None
        self._forget()

    def _forget(self) -> None:
        """Drop all answers; the copies of this planner keep theirs."""
        self._lasting, self._answers, self._changes = {}, {}, 0

    def _loads_changed(self, loads: Mapping[str, Load]) -> None:
        if self._sorted is None:
            return
        for node_id, load in loads.items():
            view = self.snapshot.nodes[node_id]
            self._row_changed(self._sorted.put_load(view, load.groups))

    def _row_changed(self, row: int) -> None:
        if self._changes == CHANGES_MAX:
            self._answers, self._changes = {}, 0
        self._changed[self._changes] = row
        self._changes += 1

    def _answer(self, request: PlacementRequest) -> _Answer:
        # What nodes answer does not depend on which VM asks.
        request = decided(self.snapshot, request, vm_id="")
        shape = _encode(request)
        answer = self._answers.get(shape)
        if answer is None or answer.facts is not self._columns.facts:
            answer = self._first_answer(request)
            if len(self._answers) >= SHAPES_MAX:
                self._answers.clear()
            self._answers[shape] = answer
        elif answer.seen < self._changes:
            self._bring_up_to_date(answer, request)
        return answer

    def _first_answer(self, request: PlacementRequest) -> _Answer:
        entries = _places(request)
        nodes = Nodes(self._columns, request)
        settled = self._lasting_answers(
            request, [each for each in entries if not each[1].array_check]
        )
        changing = []
        for place, entry in entries:
            if entry.array_check is None:
                continue
            code, refuses = (
                _PLACE * place + _REASON_NUMBERS[entry.array_check[0]],
                entry.array_check[1],
            )
            if entry.settled:
                settled = _refuse(settled, refuses(request, nodes), code)
            else:
                changing.append((code, refuses))
        shares_pool = any(self._columns.is_shared(pool) for pool in request.disks_gib)
        answer = _Answer(
            nodes=nodes,
            settled=settled,
            array_checks=changing,
            total=Total(scores_for(request, self._columns)),
            is_whole=bool(request.affinity)
            or shares_pool
            or self._columns.depends_on_domains(request),
            facts=self._columns.facts,
        )
        self._answer_all(answer, request)
        return answer

    def _answer_all(self, answer: _Answer, request: PlacementRequest) -> None:
        answer.seen = self._changes
        answer.first, answer.rank = self._evaluate(answer, request, None)
        # A cached answer must not keep its copy of all nodes' figures.
        answer.nodes.refresh_rows(_NO_ROWS)
        codes, counts = np.unique(answer.first, return_counts=True)
        answer.counts = Counter(dict(zip(codes.tolist(), counts.tolist(), strict=True)))
        answer.refusals = _by_reason(answer.counts)

    def _bring_up_to_date(self, answer: _Answer, request: PlacementRequest) -> None:
        rows = self._changed[answer.seen : self._changes]
        if answer.is_whole or 4 * len(rows) > len(self._columns.views):
            self._answer_all(answer, request)
            return
        answer.seen = self._changes
        first, rank = self._evaluate(answer, request, rows)
        before = answer.first[rows]
        answer.rank[rows] = rank
        if before.tobytes() != first.tobytes():
            answer.first[rows] = first
            # A node may have changed more than once.
            _, once = np.unique(rows, return_index=True)
            answer.counts.subtract(before[once].tolist())
            answer.counts.update(first[once].tolist())
            answer.refusals = _by_reason(answer.counts)

    def _evaluate(
        self, answer: _Answer, request: PlacementRequest, rows: Rows | None
    ) -> tuple[Codes, Floats]:
        """Return the first reason against each node, and the scores; -1 for those that refuse."""
        nodes = answer.nodes
        nodes.refresh_rows(rows)
        first = nodes.first = answer.settled.copy() if rows is None else answer.settled[rows]
        for code, refuses in answer.array_checks:
            refused = refuses(request, nodes)
            # On few nodes, this is several times faster than ``any``.
            if refused is not None and 1 in refused.tobytes():
                first = nodes.first = _refuse(first, refused, code)
        rank = answer.total.of(request, nodes)
        np.putmask(rank, first != _FITS, _REFUSES)
        return first, rank

    def _lasting_answers(
        self, request: PlacementRequest, entries: list[tuple[int, Filter]]
    ) -> Codes:
        """Return the first reason against each node that its VMs do not change."""
        # Only shares tell tenants apart here, and there may be more tenants than cached shapes.
        shape = lasting_shape(request if self.snapshot.shares else replace(request, tenant=""))
        facts = self._columns.facts
        first, known = self._lasting.get(shape, (None, None))
        if first is None or known is None:
            first, stale = np.empty(len(facts), np.int64), list(range(len(facts)))
        elif known is facts:
            return first
        else:
            first, stale = first.copy(), np.flatnonzero(known != facts).tolist()
        context = context_of(self.snapshot, request)
        for row in stale:
            view = self._columns.views[row]
            first[row] = FITS
            for place, entry in entries:
                reason = entry.check(request, view, context)
                if reason is not None:
                    first[row] = _PLACE * place + _REASON_NUMBERS[reason.code]
                    break
        if len(self._lasting) >= SHAPES_MAX:
            self._lasting.clear()
        self._lasting[shape] = first, facts
        return first


def place(snapshot: Snapshot, request: PlacementRequest) -> Placement:
    """Return the node that ``place.plan`` would choose, without its explanations."""
    return Planner(snapshot).place(request)


def _places(request: PlacementRequest) -> list[tuple[int, Filter]]:
    """Return the filters that concern a request, with their places among all."""
    asked = filters_for(request)
    return [
        (place, entry)
        for place, entry in enumerate(FILTERS)
        if entry in asked and entry.concerns(request)
    ]


def _refuse(first: Codes, refused: Mask | None, code: int) -> Codes:
    """Return the first reasons against nodes, some of which refuse with ``code`` as well."""
    return first if refused is None else np.minimum(first, np.where(refused, code, FITS))


def shape_of(request: PlacementRequest) -> bytes:
    """Return what is equal for all VMs that the nodes answer alike."""
    return _encode(replace(request, vm_id=""))


def lasting_shape(request: PlacementRequest) -> bytes:
    """Return what is equal for all VMs to which the nodes' lasting answers are equal."""
    return _encode(_lasting_part(request))


def _lasting_part(request: PlacementRequest) -> PlacementRequest:
    """Return a request that is equal for all VMs to which the nodes' lasting answers are equal."""
    move = request.move
    if move is not None:
        # The node that it leaves refuses it in any case.
        move = replace(move, source="", shared_gib=dict.fromkeys(move.shared_pools, 0))
    return replace(
        request,
        vm_id="",
        vcpus=0,
        memory_mib=0,
        uefi=False,
        disks_gib=dict.fromkeys(request.disks_gib, 0),
        # A node must have these labels, whatever the group.
        affinity=tuple(GroupRule(group="any", label=label) for label in domain_labels(request)),
        anti_affinity=(),
        left_behind=(),
        disks_in=(),
        devices={},
        policy=None,
        hugepages_mib=0,
        mix=None,
        busy=None,
        move=move,
    )


def _by_reason(refusals: Counter[int]) -> dict[ReasonCode, int]:
    """Return the counts, most frequent first, equal ones in the enum's order."""
    counts: Counter[ReasonCode] = Counter()
    for number, count in refusals.items():
        if count and number != FITS:
            counts[_REASONS[number % _PLACE]] += count
    return ordered(counts)


def ordered(refusals: Counter[ReasonCode]) -> dict[ReasonCode, int]:
    """Return the counts, most frequent first, equal ones in the enum's order."""
    return dict(sorted(refusals.items(), key=lambda item: (-item[1], _REASON_NUMBERS[item[0]])))
