"""Measures how uneven a cluster is, and what a move changes about that.

A load is a vector: allocated memory, and then the CPUs in use at each busy moment. A node's level
is its load as a fraction of its capacity. Unevenness is the standard deviation of the levels, in
which a node counts by its size, and memory as much as all moments together. Its square is a sum
over nodes, so what a move gains depends on its two nodes alone. Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence

import numpy as np

from controlplane.scheduler.balance.exclusions import has_cpu_figures, takes_part
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.columns import Floats, Rows
from controlplane.scheduler.request import is_uefi, memory_needed_mib
from controlplane.scheduler.vm_loads import loads_of
from shared.derived.vm_properties import is_watched, nodes_of
from shared.model import AttemptState, ObservedPower, Vm

# Less is an error of rounding, and no gain.
TINY = 1e-12


class Loads:
    """The loads of nodes and of the VMs that run there; a VM that migrates is at its destination.

    Nodes are rows as in the planner. With ``only``, the loads of other nodes than these are wrong.
    ``of_vm`` and ``carried`` are in units of an average node, and so are the ``sizes`` of nodes.
    """

    def __init__(self, situation: Situation, only: Collection[str] | None = None) -> None:
        views = situation.planner.views
        self.row_of = {view.id: row for row, view in enumerate(views)}
        nodes = [situation.nodes.get(view.id) for view in views]
        self.takes_part = np.array([n is not None and takes_part(n) for n in nodes], np.bool_)
        vms = [vm for vm in situation.vms if only is None or _touches(vm, only)]
        self.vms = [vm for vm in vms if _has_guest(vm) and seat_of(vm) in self.row_of]
        self.number_of = {vm.id: number for number, vm in enumerate(self.vms)}
        self.seats: Rows = np.array([self.row_of[seat_of(vm)] for vm in self.vms], np.intp)
        self.memory_mib = np.array([_memory_mib(vm) for vm in self.vms], np.float64)
        cpus = _cpus(situation, self.vms)
        self.moments = cpus.shape[1]
        own = np.array([(v.memory_limit_mib, *(v.cpus,) * self.moments) for v in views], np.float64)
        self._own = np.maximum(own.reshape(len(views), 1 + self.moments), 1.0)
        counted = self._own[self.takes_part]
        usual = counted.mean(axis=0) if len(counted) else np.ones(1 + self.moments)
        self.sizes: Floats = self._own / usual
        self._unit = usual * np.array([1.0, *(math.sqrt(self.moments),) * self.moments])
        self.of_vm: Floats = np.column_stack((self.memory_mib, cpus)) / self._unit
        self.carried: Floats = np.zeros_like(self.sizes)
        np.add.at(self.carried, self.seats, self.of_vm)
        self.carried[:, 0] = self._allocated_mib(situation, vms) / self._unit[0]

    def levels(self) -> Floats:
        return self.carried / self.sizes

    def gains(self, number: int) -> Floats:
        """Return by how much the sum of squares falls if a VM moves to each other node."""
        load, seat, levels = self.of_vm[number], self.seats[number], self.levels()
        bend = 1 / self.sizes[seat] + 1 / self.sizes
        found: Floats = 2 * (levels[seat] - levels) @ load - bend @ load**2
        return found

    def gains_of(self, numbers: Rows, rows: Rows) -> Floats:
        """Return by how much the sum of squares falls if each VM alone moves to its row."""
        load, seats, levels = self.of_vm[numbers], self.seats[numbers], self.levels()
        bend = 1 / self.sizes[seats] + 1 / self.sizes[rows]
        found: Floats = (load * (2 * (levels[seats] - levels[rows]) - bend * load)).sum(axis=1)
        return found

    def move(self, number: int, row: int) -> None:
        self.carried[self.seats[number]] -= self.of_vm[number]
        self.carried[row] += self.of_vm[number]
        self.seats[number] = row

    def unevenness(self) -> float:
        sizes, carried = self.sizes[self.takes_part], self.carried[self.takes_part]
        if not len(sizes):
            return 0.0
        off = carried / sizes - carried.sum(axis=0) / sizes.sum(axis=0)
        return math.sqrt((sizes * off**2).sum() / len(sizes))

    def parts(self) -> list[tuple[float, float | None]]:
        """Return for each node its memory, and its CPUs at their busiest, as parts of its own."""
        parts = np.maximum(self.carried * self._unit / self._own, 0.0).tolist()
        return [(memory, max(cpus, default=None)) for memory, *cpus in parts]

    def _allocated_mib(self, situation: Situation, vms: Sequence[Vm]) -> Floats:
        """Return the memory allocated on each node once all migrations have ended."""
        views = situation.planner.views
        allocated = np.array([view.allocated_memory_mib for view in views], np.float64)
        for vm in vms:
            if vm.id in self.number_of and (vm.status.migration or vm.status.leftovers):
                for node_id, load in loads_of(vm).items():
                    if node_id in self.row_of:
                        allocated[self.row_of[node_id]] -= load.memory_mib
                allocated[self.row_of[seat_of(vm)]] += _memory_mib(vm)
        return allocated


def seat_of(vm: Vm) -> str:
    """Return the node on which a VM counts for evenness."""
    claim = vm.status.migration
    return (None if claim is None else claim.destination) or vm.status.node or ""


def recent_use(situation: Situation) -> tuple[Mapping[str, float], Mapping[str, float]]:
    """Return by node the CPUs that its VMs are known to have used lately, and how many they may
    have used: a VM without figures may have used all of its own.
    """
    known, most = dict.fromkeys(situation.nodes, 0.0), dict.fromkeys(situation.nodes, 0.0)
    for vm in situation.vms:
        if (seat := seat_of(vm)) in known and _has_guest(vm):
            known[seat] += situation.recent_cpus.get(vm.id, 0.0)
            most[seat] += situation.recent_cpus.get(vm.id, vm.spec.vcpus)
    return known, most


def _cpus(situation: Situation, vms: Sequence[Vm]) -> Floats:
    """Return the CPUs of each VM at each moment; one without figures is as busy as the others."""
    if not has_cpu_figures(situation):
        return np.zeros((len(vms), 0))
    figures, moments = situation.moments.cpus, len(situation.moments.at)
    usual = np.ones(moments)
    if any(vm.id not in figures for vm in vms):
        known = [vm for vm in situation.vms if vm.id in figures]
        if known:
            used = np.array([figures[vm.id] for vm in known], np.float64)
            usual = used.sum(axis=0) / sum(vm.spec.vcpus for vm in known)
    rows = [figures[vm.id] if vm.id in figures else usual * vm.spec.vcpus for vm in vms]
    return np.array(rows, np.float64).reshape(len(vms), moments)


def _has_guest(vm: Vm) -> bool:
    attempt = vm.status.attempt
    if attempt is not None and attempt.state is not AttemptState.ENDED:
        return True
    return is_watched(vm) and vm.status.power_seen is ObservedPower.RUNNING


def _touches(vm: Vm, node_ids: Collection[str]) -> bool:
    if vm.status.migration is None and not vm.status.leftovers:
        return vm.status.node in node_ids
    return any(each in node_ids for each in (seat_of(vm), *nodes_of(vm)))


def _memory_mib(vm: Vm) -> int:
    spec = vm.spec
    return memory_needed_mib(
        spec.memory_mib, spec.vcpus, uefi=is_uefi(spec), hugepages_mib=spec.hugepages_mib
    )
