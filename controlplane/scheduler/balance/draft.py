"""Holds a cluster as it will be after the moves planned so far. Pure."""

from __future__ import annotations

import numpy as np
from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.balance.exclusions import why_excluded
from controlplane.scheduler.balance.loads import Loads
from controlplane.scheduler.balance.plans import Situation, StayReason
from controlplane.scheduler.balance.rules import GroupRules, has_groups, lifted
from controlplane.scheduler.columns import Mask
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.planner import lasting_shape
from controlplane.scheduler.request import PlacementRequest
from shared.journals.rebalancing import MovePurpose, PlannedMove
from shared.model import Vm


class Step(Struct, frozen=True):
    """The move of a VM, by its number in ``Loads``, to the node of a row."""

    number: int
    row: int
    purpose: MovePurpose = MovePurpose.EVEN
    reason: str = ""


class Draft:
    """``vms`` are the records of ``loads.vms`` after the ``steps``; the planner follows them."""

    def __init__(self, situation: Situation) -> None:
        self.situation, self.planner = situation, situation.planner.copy()
        self.loads = Loads(situation)
        self.vms = list(self.loads.vms)
        self.groups = GroupRules(situation.vms)
        self.steps: list[Step] = []
        self._before: list[Vm] = []
        self._requests: dict[int, PlacementRequest] = {}
        self._able: dict[tuple[bytes, int], Mask] = {}
        self._able_of: dict[int, Mask] = {}
        self._stays: dict[MovePurpose, list[StayReason | None]] = {}

    def stays(self, purpose: MovePurpose) -> list[StayReason | None]:
        """Return for each VM why it must not be moved."""
        if purpose not in self._stays:
            self._stays[purpose] = [
                why_excluded(self.situation, v, purpose) for v in self.loads.vms
            ]
        return self._stays[purpose]

    def request(self, number: int) -> PlacementRequest:
        """Return the request of a VM for leaving the node on which it is now."""
        if number not in self._requests:
            vm = self.vms[number]
            self._requests[number] = self.situation.ruled(vm, self.situation.move_request(vm))
        return self._requests[number]

    def able(self, number: int) -> Mask:
        """Return the nodes that could get a VM if they were empty; like VMs share the array."""
        if number not in self._able_of:
            request = self.request(number)
            key = lasting_shape(request), request.vcpus
            if key not in self._able:
                nodes = self.planner.nodes(request)
                able = self.planner.could_take(request) & self.loads.takes_part
                self._able[key] = able & nodes.not_avoided() & (nodes.cpus >= request.vcpus)
            self._able_of[number] = self._able[key]
        return self._able_of[number]

    def is_plain(self, number: int) -> bool:
        """Return whether a node that is ``able`` refuses a VM only for its memory and vCPUs."""
        request = self.request(number)
        needs_more = request.disks_gib or request.hugepages_mib or request.left_behind
        return not (needs_more or request.affinity or request.anti_affinity)

    def takers(self, number: int, *, soft: bool = True) -> Mask:
        """Return the nodes that may get a VM now; without ``soft`` also against soft rules."""
        vm, request = self.vms[number], self.request(number)
        with lifted(self.planner, vm):
            takers = self.planner.fitting(request) & self.able(number)
            if has_groups(vm):
                nodes = self.planner.nodes(request)
                takers &= self.groups.allowed_nodes(self.planner, vm, nodes, soft=soft)
        return takers

    def may_take(self, number: int, row: int) -> bool:
        """Return whether a node is among the ``takers`` of a VM."""
        if not self.is_plain(number):
            return bool(self.takers(number)[row])
        node_id = self.planner.views[row].id
        is_refused = reasons_against(self.planner.snapshot, self.request(number), node_id)
        return bool(self.able(number)[row]) and not is_refused

    def copy_gib(self, number: int) -> float:
        request = self.request(number)
        return request.memory_mib / 1024 + sum(request.disks_gib.values())

    def make(self, step: Step) -> None:
        vm, node_id = self.vms[step.number], self.planner.views[step.row].id
        self.steps.append(step)
        self._before.append(vm)
        self._put(step.number, moved_to(vm, node_id))

    def take_back(self, keep: int) -> list[Step]:
        """Undo all steps but the first ``keep``, and return them."""
        undone = self.steps[keep:]
        while len(self.steps) > keep:
            self._put(self.steps.pop().number, self._before.pop())
        return undone

    def moves(self) -> tuple[PlannedMove, ...]:
        """Return the steps as a plan has them."""
        moves = []
        for step, vm in zip(self.steps, self._before, strict=True):
            moves.append(
                PlannedMove(
                    vm=vm.id,
                    name=vm.name,
                    source=vm.status.node or "",
                    destination=self.planner.views[step.row].id,
                    purpose=step.purpose,
                    copy_gib=self.copy_gib(step.number),
                    reason=step.reason,
                )
            )
        gains = self._gains()
        return tuple(replace(move, gain=gain) for move, gain in zip(moves, gains, strict=True))

    def _gains(self) -> list[float]:
        loads = self.loads
        for step, vm in zip(self.steps, self._before, strict=True):
            loads.move(step.number, loads.row_of[vm.status.node or ""])
        found = [loads.unevenness()]
        for step in self.steps:
            loads.move(step.number, step.row)
            found.append(loads.unevenness())
        return [float(gain) for gain in -np.diff(found)]

    def _put(self, number: int, vm: Vm) -> None:
        self.planner.put_vm(self.vms[number], vm)
        self.vms[number] = vm
        self.loads.move(number, self.loads.row_of[vm.status.node or ""])
        self._requests.pop(number, None)
        self._able_of.pop(number, None)


def moved_to(vm: Vm, node_id: str) -> Vm:
    """Return the record of a VM that runs, after its migration."""
    attempt = vm.status.attempt
    assert attempt is not None, "only guests that run are moved"
    status = replace(vm.status, node=node_id, attempt=replace(attempt, node=node_id))
    return replace(vm, status=status)
