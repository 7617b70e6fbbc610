"""Starts VMs elsewhere whose own node cannot start them, if it has nothing that others lack.

Level-triggered: each pass checks the VMs that wait for a start, plans another node for those that
need one, asks that node whether it has their disks, and binds them to it. Where nothing better is
found, they wait for their own node as before. ``commands/vm/unpinned_vms.py`` keeps a VM from
running twice.
"""

from __future__ import annotations

import asyncio
import logging
from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.restored import is_recovering
from controlplane.commands.transaction import Author
from controlplane.commands.vm.attempts import NotePlacement
from controlplane.commands.vm.unpinned_vms import ForgetUnreachableNode, RebindVm, may_start_late
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.placement.node_refusals import refusal_of
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.masks import PlacementRules, applied_to_node
from controlplane.scheduler.evacuation import restart_order
from controlplane.scheduler.moves import cold_request
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.planner import Placement, Planner
from controlplane.scheduler.request import Load, ReservedCapacity, Ruled
from shared.derived.maintenance import is_shut_down
from shared.derived.unpinned_vms import (
    NODES_TRIED_MAX,
    is_proven_stopped,
    is_stopped,
    nodes_that_failed,
    tie_to_node,
)
from shared.derived.vm_properties import (
    PLACED,
    condition,
    is_held_for_maintenance,
    keeps_reservation,
)
from shared.errors import NotFound, StateConflict
from shared.journals.fencing import RESET_FOR_A_POOL
from shared.model import Node, NodeState, Vm
from shared.parts.node_power import NodeLoss
from shared.parts.taints import not_tolerated
from shared.records.placement_rules import PlacementRule

log = logging.getLogger("controlplane.reconcilers.placement.free_vms")

# Bounds a pass when thousands of VMs wait.
SOUGHT_MAX = 100
# A node that has refused a VM may accept it later, for example once its pool is mounted.
REFUSAL_TTL = timedelta(seconds=30)
# A VM for which there is no better node starts on its own, as long as that can take it.
GIVEN_UP_FOR = timedelta(minutes=1)
# For this long a start waits for the search, which asks other nodes.
SEARCH_LIMIT = timedelta(seconds=30)


class _Wanted(Struct, frozen=True):
    """A VM that may need another node, its present one, and the reason in words.

    Without a reason, its node has refused it, and is asked once more.
    """

    vm: Vm
    node: Node
    why: str


class _Found(Struct, frozen=True):
    """What was found for a VM. ``stays``: its own node can take it after all."""

    placement: Placement
    why: str = ""
    stays: bool = False


class SeekOtherNodes:
    name = "free VMs"
    period_s = 1.0

    def __init__(self, term: TermParts, capacity: Capacity) -> None:
        self._term = term
        self._capacity = capacity

        self._rules = PlacementRules(term.state)
        # By VM and node: why a node has refused a VM, and until when that counts.
        self._refusals: dict[tuple[str, str], tuple[str, datetime]] = {}
        self._given_up: dict[str, datetime] = {}
        self._sought_since: dict[str, datetime] = {}
        self._explained: set[str] = set()
        # The cluster's state at the last search for a VM with reserved capacity.
        self._relief = 0

    def holds_back(self, vm: Vm) -> bool:
        """Return whether a VM's start on its own node must wait for the search of other nodes."""
        now, stored = self._term.clock.now(), self._term.state.nodes.get(vm.status.node or "")
        if stored is None or vm.id in self._given_up:
            return False
        if not self._why_not_here(vm, stored.record, now) or tie_to_node(vm, stored.record, now):
            return False
        since = self._sought_since.setdefault(vm.id, now)
        return timedelta() <= now - since < SEARCH_LIMIT

    def has_explained(self, vm_id: str) -> bool:
        """Return whether a VM's record says why neither its node nor another one starts it."""
        return vm_id in self._explained

    async def reconcile(self) -> None:
        now = self._term.clock.now()
        if is_recovering(cluster := self._term.state.cluster()) or is_shut_down(cluster):
            return
        self._forget(now)
        await self._forget_unreachable_nodes()
        wanted = []
        for vm_id in self._term.state.vm_ids_to_start():
            vm = self._term.state.vms[vm_id].record
            if vm_id not in self._given_up and (found := self._want(vm, now)) is not None:
                wanted.append(found)
        wanted.sort(key=lambda each: restart_order(each.vm))
        free = []
        for each in wanted[:SOUGHT_MAX]:
            if why := _why_it_waits(each, now):
                await self._give_up(each, why, is_stuck=each.node.unreachable_since is not None)
            else:
                free.append(each)
        if free:
            await self._seek(free, now)

    def _want(self, vm: Vm, now: datetime) -> _Wanted | None:
        """Return what may keep a VM from starting on its node; None if nothing is known to."""
        stored = self._term.state.nodes.get(vm.status.node or "")
        if stored is None or stored.record.is_off or not is_stopped(vm):
            return None
        node, placed = stored.record, condition(vm, PLACED)
        if node.maintenance is not None and is_held_for_maintenance(vm):
            return None
        if node.state is NodeState.READY and not self._term.sessions.trusts(node.id):
            return None  # It is about to connect to a new leader, or to be marked unreachable.
        why = self._why_not_here(vm, node, now)
        is_refused = placed is not None and not placed.status
        return _Wanted(vm, node, why) if why or is_refused else None

    def _why_not_here(self, vm: Vm, node: Node, now: datetime) -> str:
        """Return why a VM should start elsewhere if it can, although it fits on its node."""
        if node.state is not NodeState.READY:
            return f"{node.name} is unreachable"
        if node.faults:
            return f"{node.name} cannot run guests ({'; '.join(one.why for one in node.faults)})"
        if node.id in nodes_that_failed(vm, now):
            return f"{node.name} has failed to start it"
        if keeps_reservation(vm) and not node.cordon_reason.startswith(RESET_FOR_A_POOL):
            return ""
        if node.cordoned:
            return f"{node.name} is cordoned"
        if not_tolerated(node.taints, vm.spec.placement.tolerations, avoid=False):
            return f"{node.name} has a taint that it does not tolerate"
        if not any(True for _ in self._term.state.all_of(PlacementRule)):
            return ""  # Thousands of VMs may start at once, and a request takes its time.
        ruled = applied_to_node(
            self._term.state, vm, cold_request(vm, node, stays=True), node
        ).rules
        message = None if ruled is None else ruled.messages.get(node.id)
        return f"a rule excludes {node.name} ({message})" if message else ""

    async def _seek(self, wanted: list[_Wanted], now: datetime) -> None:
        """Plan other nodes for VMs, ask all of them at once, and bind the VMs."""
        planner = self._capacity.planner()
        self._rules.refresh()
        refused = {
            each.vm.id: (
                *nodes_that_failed(each.vm, now),
                *(node_id for vm_id, node_id in self._refusals if vm_id == each.vm.id),
            )
            for each in wanted
        }
        ruled = self._rules.applied
        found = await self._term.offload(lambda: _plan(planner, wanted, refused, ruled))
        await asyncio.gather(*map(self._move, wanted, found))

    async def _move(self, wanted: _Wanted, found: _Found) -> None:
        vm, new_node = wanted.vm, found.placement.node
        if found.stays:
            return
        is_stuck = not wanted.why or wanted.node.unreachable_since is not None
        wanted = replace(wanted, why=found.why)
        if new_node is None:
            whys = [why for (vm_id, _), (why, _) in self._refusals.items() if vm_id == vm.id]
            why = "; ".join((found.placement.reason(), *whys))
            why = f"no other node can run it right now: {why}"
            await self._give_up(wanted, why, is_stuck=is_stuck)
            return
        if why := await refusal_of(
            self._term.state, self._term.sessions, self._term.ids, vm, new_node
        ):
            self._refusals[vm.id, new_node] = why, self._term.clock.now() + REFUSAL_TTL
            return
        rebind = RebindVm(
            vm_id=vm.id,
            node_id=wanted.node.id,
            new_node_id=new_node,
            why=wanted.why,
            by=Author("leader"),
            check=self._capacity.check_cold,
        )
        try:
            await self._term.applier.submit(rebind)
        except (NotFound, StateConflict) as changed:
            log.info("%s stays on its node: %s", vm.name, changed, extra={"vm": vm.id})

    async def _give_up(self, wanted: _Wanted, why: str, *, is_stuck: bool) -> None:
        """Let a VM wait for its own node; ``is_stuck``: that cannot start it, so say why."""
        vm = wanted.vm
        self._given_up[vm.id] = self._term.clock.now() + GIVEN_UP_FOR
        if not is_stuck:
            self._explained.discard(vm.id)
            return
        self._explained.add(vm.id)
        message = f"{wanted.why}, and {why}"
        known = condition(vm, PLACED)
        if known is None or known.status or known.message != message:
            await self._term.applier.submit(NotePlacement(vm_id=vm.id, message=message))

    async def _forget_unreachable_nodes(self) -> None:
        """Let VMs start that were proven stopped when they left a node that cannot be asked."""
        for stored in list(self._term.state.nodes.values()):
            node = stored.record
            if node.unreachable_since is None or node.is_off:
                continue
            for vm_id in self._term.state.matching_vm_ids_on(node, _left_while_stopped):
                await self._term.applier.submit(ForgetUnreachableNode(vm_id=vm_id, node_id=node.id))

    def _forget(self, now: datetime) -> None:
        """Drop what no longer holds."""
        waiting = set(self._term.state.vm_ids_to_start())
        self._refusals = {key: each for key, each in self._refusals.items() if each[1] > now}
        self._given_up = {
            vm_id: until
            for vm_id, until in self._given_up.items()
            if vm_id in waiting and until > now
        }
        self._sought_since = {
            vm_id: since for vm_id, since in self._sought_since.items() if vm_id in waiting
        }
        self._explained &= waiting
        held = self._capacity.held
        if held is not None and self._relief != (relief := self._capacity.relief(held.vm)):
            self._relief = relief
            self._given_up.pop(held.vm.id, None)


def _left_while_stopped(vm: Vm, node: Node) -> bool:
    return any(
        leftover.node == node.id and leftover.at_rest and not leftover.empty
        for leftover in vm.status.leftovers
    )


def _why_it_waits(wanted: _Wanted, now: datetime) -> str:
    """Return why a VM has to wait for its own node; empty if it need not."""
    vm, node = wanted.vm, wanted.node
    if tie := tie_to_node(vm, node, now):
        return tie
    tried = nodes_that_failed(vm, now)
    if len(tried) >= NODES_TRIED_MAX:
        return f"so have {len(tried) - 1} others: the cause may be the VM itself"
    if node.unreachable_since is None:
        return ""
    if vm.spec.ha.on_node_loss is not NodeLoss.RESTART:
        return "it is set to wait for its node (ha.on_node_loss)"
    return "" if is_proven_stopped(vm) else may_start_late(node)


def _plan(
    planner: Planner, wanted: list[_Wanted], refused: dict[str, tuple[str, ...]], ruled: Ruled
) -> list[_Found]:
    """Place VMs in order, each beside the ones before it."""
    found = []
    for each in wanted:
        loads, why, held = planner.remove(each.vm), each.why, planner.release(each.vm.id)
        if not why:
            own = ruled(each.vm, cold_request(each.vm, each.node, stays=True))
            reasons = reasons_against(planner.snapshot, own, each.node.id)
            why = f"{each.node.name} cannot host it ({'; '.join(one.lasting for one in reasons)})"
            if not reasons:
                _put_back(planner, loads, held)
                found.append(_Found(Placement(None, {}), stays=True))
                continue
        request = ruled(each.vm, cold_request(each.vm, each.node))
        request = replace(request, left_behind=(*request.left_behind, *refused[each.vm.id]))
        placement = planner.place(request)
        if placement.node is None:
            _put_back(planner, loads, held)
        else:
            planner.add(request, placement.node)
        found.append(_Found(placement, why))
    return found


def _put_back(planner: Planner, loads: dict[str, Load], held: ReservedCapacity | None) -> None:
    planner.put_back(loads)
    if held is not None:
        planner.hold(held)
