"""Holds the nodes' figures as arrays, in the order of the nodes' names.

One pass over an array answers for all nodes at once. Numbers are float64: whole ones are exact, and
scores are compared to nine digits. Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Mapping

import numpy as np
import numpy.typing as npt

from controlplane.scheduler.node_view import GroupCount, NodeView, PoolView
from controlplane.scheduler.relief import has_same_facts
from controlplane.scheduler.request import GroupKey, PlacementRequest
from shared.parts.taints import Toleration, not_tolerated

Floats = npt.NDArray[np.float64]
Mask = npt.NDArray[np.bool_]
Rows = npt.NDArray[np.intp]
# Returns for each node whether it refuses a request; None if none does.
Refuses = Callable[[PlacementRequest, "Nodes"], Mask | None]
# Returns a score from 0 to 1 for each node.
Measure = Callable[[PlacementRequest, "Nodes"], Floats]

# Rows of the array of figures: of vCPUs and then of memory what is taken, and their limits; CPUs.
_VCPUS, _MEMORY, _VCPUS_LIMIT, _MEMORY_LIMIT, _CPUS = range(5)
_ALLOCATED, _LIMITS = slice(_VCPUS, _MEMORY + 1), slice(_VCPUS_LIMIT, _MEMORY_LIMIT + 1)
# Rows of each pool's array: its own free space, what a shared one's follows from, and the fraction
# of its size that is really free.
_FREE, _CAPACITY, _NEW_DISKS_MAX, _IS_SHARED, _UNUSED = range(5)
# Rows of the array of each name of devices, in thousandths of one, or size of huge pages, in MiB.
_DEVICES, _FREE_DEVICES = range(2)
# Rows of each group's array.
_MEMBERS, _REPELLING = range(2)
# In place of a limit of 0, by which nothing can be divided: so small that no VM fits either.
_NO_LIMIT = 1e-9
# What a pool that a node lacks has: another filter refuses such a node.
_ANY_GIB = 1e18
# In place of the first reason against a node that has none; above the numbers of all reasons.
FITS = 1_000_000
# Maximum number of groups, named by requests, that are cached as arrays.
GROUPS_MAX = 512
# numpy takes an array without dimensions faster than a number.
ZERO, ONE = np.array(0.0), np.array(1.0)
_NO_VMS = GroupCount()
# Taint results are cached for this many different tolerations.
TOLERATIONS_MAX = 64
# Tells apart all states of all nodes' facts.
_numbers = itertools.count(1)


class Columns:
    """All nodes of a snapshot, whose owner reports each change of a node with ``put``.

    ``facts`` has a version for each node, which changes with everything but its VMs. The array is
    replaced and never mutated, so that results can be cached with the array they were computed for.
    """

    def __init__(self, views: Iterable[NodeView], shared_gib: Mapping[str, int]) -> None:
        self.views = sorted(views, key=lambda view: (view.name, view.id))
        self.row_of = {view.id: row for row, view in enumerate(self.views)}
        self.facts = np.array([next(_numbers) for _ in self.views], dtype=np.int64)
        self._figures = _table([_figures(view) for view in self.views], 5)
        self._shared_gib = shared_gib
        self._pools: dict[str, Floats] = {}
        self._sharing: dict[str, bool] = {}
        self.overcommitted: dict[str, bool] = {}
        self._devices: dict[str | int, Floats] = {}
        self._groups: dict[GroupKey, dict[int, GroupCount]] = {}
        # Those of ``_groups`` that no copy has as well: the others are copied before they change.
        self._own_groups: set[GroupKey] = set()
        # The number of nodes on which VMs of a group refuse the others.
        self._repelling: dict[GroupKey, int] = {}
        self._counts: dict[GroupKey, Floats] = {}
        self._avoided: dict[tuple[Toleration, ...], Floats] = {}
        # 1 for each node with failing hardware. Replaced and never mutated, so copies share it.
        self.failing = np.array([view.is_failing for view in self.views], dtype=np.float64)
        # The domain of each node, by label: a number, 0 without the label.
        self._domains: dict[str, Rows] = {}
        # Labels by which VMs keep others out of their domain. None is taken out again.
        self.guarded_labels: frozenset[str] = frozenset()
        for row, view in enumerate(self.views):
            for group, count in view.groups.items():
                self._put_group(row, group, count)

    def copy(self, shared_gib: Mapping[str, int]) -> Columns:
        """Return a copy for the snapshot that has ``shared_gib``."""
        other = object.__new__(Columns)
        other.views, other.row_of, other.facts = list(self.views), self.row_of, self.facts
        other._figures, other._shared_gib = self._figures.copy(), shared_gib
        other._pools = {name: pool.copy() for name, pool in self._pools.items()}
        other._sharing, other.overcommitted = dict(self._sharing), dict(self.overcommitted)
        other._devices = {name: devices.copy() for name, devices in self._devices.items()}
        other._groups = dict(self._groups)
        self._own_groups, other._own_groups = set(), set()
        other._repelling = dict(self._repelling)
        other._counts, other._avoided = {}, dict(self._avoided)
        other.failing = self.failing
        other._domains, other.guarded_labels = dict(self._domains), self.guarded_labels
        return other

    def put(self, view: NodeView) -> int:
        """Take over a node's new state; return its row. Raises KeyError for an unknown node."""
        row = self.row_of[view.id]
        before = self.views[row]
        self.views[row] = view
        self._figures[:, row] = _figures(view)
        for name, pool in self._pools.items():
            pool[:, row] = _pool_figures(view, name)
        for name_or_size, devices in self._devices.items():
            devices[:, row] = _device_figures(view, name_or_size)
        for group in before.groups.keys() | view.groups.keys():
            if before.groups.get(group) != view.groups.get(group):
                self._put_group(row, group, view.groups.get(group))
        if before.shared_pools != view.shared_pools or before.pools.keys() != view.pools.keys():
            self._pools, self._sharing = {}, {}
        if before.taints != view.taints:
            self._avoided = {}
        if before.is_failing != view.is_failing:
            self.failing = self.failing.copy()
            self.failing[row] = view.is_failing
        if before.labels != view.labels:
            self._domains = {}
        if not has_same_facts(before, view):
            self.facts = self.facts.copy()
            self.facts[row] = next(_numbers)
        return row

    def put_load(self, view: NodeView, groups: Iterable[GroupKey]) -> int:
        """Take over what a node's VMs take, where nothing else has changed; return its row.

        ``groups`` are those of which a VM has come or gone.
        """
        row = self.row_of[view.id]
        before = self.views[row]
        self.views[row] = view
        self._figures[_VCPUS, row] = view.allocated_vcpus
        self._figures[_MEMORY, row] = view.allocated_memory_mib
        if view.pools is not before.pools:
            for name, pool in self._pools.items():
                if name in view.pools:
                    pool[_FREE, row] = _free_gib(view.pools[name])
        if view.devices is not before.devices or view.hugepages is not before.hugepages:
            for name_or_size, devices in self._devices.items():
                devices[:, row] = _device_figures(view, name_or_size)
        for group in groups:
            self._put_group(row, group, view.groups.get(group))
        return row

    def pool(self, name: str) -> Floats:
        if name not in self._pools:
            self._pools[name] = _table([_pool_figures(view, name) for view in self.views], 5)
            self._sharing[name] = any(name in view.shared_pools for view in self.views)
            pools = (view.pools[name] for view in self.views if name in view.pools)
            self.overcommitted[name] = any(pool.limits.is_overcommitted for pool in pools)
        return self._pools[name]

    def figures(self, rows: Rows | None) -> Floats:
        """Return a copy of the figures of some nodes, or of all."""
        return self._figures.copy() if rows is None else self._figures.take(rows, 1)

    def free_gib(self, name: str) -> Floats:
        """Return the allocatable space in a pool; infinite on nodes without the pool."""
        pool = self.pool(name)
        if not self._sharing[name]:
            return pool[_FREE]
        left = pool[_CAPACITY] - self._shared_gib.get(name, 0)
        return np.where(pool[_IS_SHARED] > 0, np.minimum(pool[_NEW_DISKS_MAX], left), pool[_FREE])

    def is_shared(self, pool: str) -> bool:
        """Whether an allocation on one node reduces the space available to others."""
        self.pool(pool)
        return self._sharing[pool]

    def devices(self, name: str | int) -> Floats:
        """Return each node's devices of a name, or huge pages of a size: all, and free ones."""
        if name not in self._devices:
            self._devices[name] = _table([_device_figures(view, name) for view in self.views], 2)
        return self._devices[name]

    def avoided(self, tolerations: tuple[Toleration, ...]) -> Floats:
        """Return for how many taints a VM with these tolerations should avoid each node."""
        counts = self._avoided.get(tolerations)
        if counts is None:
            found = [not_tolerated(view.taints, tolerations, avoid=True) for view in self.views]
            counts = np.array(list(map(len, found)), dtype=np.float64)
            if len(self._avoided) >= TOLERATIONS_MAX:
                self._avoided.clear()
            self._avoided[tolerations] = counts
        return counts

    def domains(self, label: str) -> Rows:
        """Return a number for each node, equal for equal values of a label; 0 without it."""
        if label not in self._domains:
            numbers: dict[str | None, int] = {None: 0}
            found = [numbers.setdefault(v.labels.get(label), len(numbers)) for v in self.views]
            self._domains[label] = np.array(found, dtype=np.intp)
        return self._domains[label]

    def in_domain(self, counts: Floats, label: str) -> Floats:
        """Return for each node the sum over its domain; 0 without the label."""
        domains = self.domains(label)
        sums: Floats = np.bincount(domains, counts, minlength=1).astype(np.float64, copy=False)
        sums[0] = 0.0
        return sums[domains]

    def depends_on_domains(self, request: PlacementRequest) -> bool:
        """Whether a VM on one node can refuse the request's VM on another one."""
        rules = request.anti_affinity
        return bool(rules and self.guarded_labels) or any(
            rule.label is not None or rule.max_skew is not None for rule in rules
        )

    def has_members(self, group: GroupKey) -> bool:
        return group in self._groups

    def has_repelling(self, group: GroupKey) -> bool:
        return group in self._repelling

    def counts(self, group: GroupKey) -> Floats:
        """Return for each node the number of a group's VMs, and of those that refuse the others."""
        counts = self._counts.get(group)
        if counts is None:
            counts = np.zeros((2, len(self.views)))
            for row, count in self._groups.get(group, {}).items():
                counts[:, row] = count.members, count.repelling
            if len(self._counts) >= GROUPS_MAX:
                self._counts.clear()
            self._counts[group] = counts
        return counts

    def _put_group(self, row: int, group: GroupKey, count: GroupCount | None) -> None:
        rows = self._groups.get(group, {})
        if group not in self._own_groups:
            rows = dict(rows)
            self._own_groups.add(group)
        if len(group) > 2 and group[2] not in self.guarded_labels:
            self.guarded_labels |= {group[2]}
            # Invalidate the results that were computed for each node in isolation.
            self.facts = self.facts.copy()
        before = rows.pop(row, _NO_VMS)
        if count is not None:
            rows[row] = count
        if rows:
            self._groups[group] = rows
        else:
            self._groups.pop(group, None)
        count = count or _NO_VMS
        if bool(before.repelling) != bool(count.repelling):
            nodes = self._repelling.pop(group, 0) + (1 if count.repelling else -1)
            if nodes:
                self._repelling[group] = nodes
        if group in self._counts:
            counts = self._counts[group]
            counts[_MEMBERS, row], counts[_REPELLING, row] = count.members, count.repelling


class Nodes:
    """All nodes, or some, as one request sees them: an array for each figure.

    ``vcpus_after`` and ``memory_after_mib`` are what would be taken with the VM there, and
    ``cpu_used`` and ``memory_used`` its shares of the limits, at most 1. ``allocated_after`` and
    ``limits`` have vCPUs and memory in one array. A node that refuses the request for another
    reason may have any figure.
    """

    def __init__(self, columns: Columns, request: PlacementRequest) -> None:
        self._columns = columns
        self._request = request
        self._vcpus = np.array(float(request.vcpus))
        self._memory_mib = np.array(float(request.memory_needed_mib))
        self._disks_gib = {pool: np.array(float(size)) for pool, size in request.disks_gib.items()}
        self._left_gib: dict[str, Floats] = {}
        # The first reasons against the nodes, as far as they are known.
        self.first: npt.NDArray[np.int64] = np.empty(0, np.int64)
        self.refresh_rows(None)

    def refresh_rows(self, rows: Rows | None) -> None:
        """Read the present figures of some nodes, or of all."""
        # On few nodes, the number of numpy's steps is what costs, and broadcasting is a slow one.
        self._figures = figures = self._columns.figures(rows)
        self._rows = rows
        self._left_gib.clear()
        self.vcpus_after, self.memory_after_mib = figures[_VCPUS], figures[_MEMORY]
        self.vcpus_after += self._vcpus
        self.memory_after_mib += self._memory_mib
        self.vcpus_limit, self.memory_limit_mib = figures[_VCPUS_LIMIT], figures[_MEMORY_LIMIT]
        used = np.minimum(figures[_ALLOCATED] / figures[_LIMITS], ONE)
        self.cpu_used, self.memory_used = used[_VCPUS], used[_MEMORY]

    @property
    def cpus(self) -> Floats:
        return self._figures[_CPUS]

    @property
    def allocated_after(self) -> Floats:
        return self._figures[_ALLOCATED]

    @property
    def limits(self) -> Floats:
        return self._figures[_LIMITS]

    def free_gib(self, pool: str) -> Floats:
        """Return the allocatable space in a pool; infinite on nodes without the pool."""
        return self._of_these(self._columns.free_gib(pool))

    def left_gib(self, pool: str) -> Floats:
        """Return what the request's disks would leave of that; negative where they do not fit."""
        if (left := self._left_gib.get(pool)) is None:
            left = self._left_gib[pool] = self.free_gib(pool) - self._disks_gib[pool]
        return left

    def free_fraction(self, pool: str) -> Floats:
        """Return the fraction of a pool that is neither allocated nor used, with the new disks."""
        figures = self._columns.pool(pool)
        fraction: Floats = self.left_gib(pool) / self._of_these(figures[_CAPACITY])
        if self._columns.overcommitted[pool]:
            fraction = np.minimum(fraction, self._of_these(figures[_UNUSED]))
        return fraction

    def all_devices(self, name: str | int) -> Floats:
        """Return the same as ``free_devices`` for all of them, free or not."""
        return self._of_these(self._columns.devices(name)[_DEVICES])

    def free_devices(self, name: str | int) -> Floats:
        """Return what is free of a name, in thousandths, or of a size of huge pages, in MiB."""
        return self._of_these(self._columns.devices(name)[_FREE_DEVICES])

    def avoided(self) -> Floats:
        """Return for how many taints the VM should avoid each node."""
        return self._of_these(self._columns.avoided(self._request.tolerations))

    def failing(self) -> Floats:
        """Return 1 for each node with failing hardware."""
        return self._of_these(self._columns.failing)

    def not_avoided(self) -> Mask:
        """Return which nodes have neither failing hardware nor a taint that the VM should avoid."""
        mask: Mask = self.avoided() + self.failing() == 0
        return mask

    def busy(self) -> Floats:
        """Return how busy each node is, from 0 to 1; 0 where the request does not say so."""
        if self._request.busy is None:
            return np.zeros_like(self.vcpus_after)
        return self._of_these(self._request.busy.by_row(self._columns.row_of))

    def members(self, group: str, label: str | None = None) -> Floats:
        """Return the number of a group's VMs on each node, or in its domain."""
        return self._of_these(self._members((self._request.tenant, group), label))

    def least_members(self, group: str, label: str | None) -> float:
        """Return the number of a group's VMs on the emptiest node, or in the emptiest domain."""
        members = self._members((self._request.tenant, group), label)
        found = members if label is None else members[self._columns.domains(label) > 0]
        return float(found.min(initial=np.inf)) if len(found) else 0.0

    def is_in_domain(self, label: str | None) -> Floats:
        """Return 1 for each node that has the label, or for all nodes if ``label`` is None."""
        if label is None:
            return ONE
        return self._of_these(np.minimum(self._columns.domains(label), 1).astype(np.float64))

    @property
    def guarded_labels(self) -> frozenset[str]:
        """The labels by which VMs of any group keep others out of their domain."""
        return self._columns.guarded_labels

    def guarded(self, group: str, label: str) -> Floats:
        """Return the number of VMs that keep others of the group out of each node's domain."""
        return self._of_these(self._members((self._request.tenant, group, label), label))

    def _members(self, group: GroupKey, label: str | None) -> Floats:
        members = self._columns.counts(group)[_MEMBERS]
        return members if label is None else self._columns.in_domain(members, label)

    def repelling(self, group: str) -> Floats:
        """Return how many VMs of a group on each node refuse the others."""
        return self._of_these(self._columns.counts((self._request.tenant, group))[_REPELLING])

    def has_members(self, group: str) -> bool:
        """Whether a VM of a group runs on any node, also one that is not among these."""
        return self._columns.has_members((self._request.tenant, group))

    def has_repelling(self, group: str) -> bool:
        """Whether a VM of a group refuses the others on any node."""
        return self._columns.has_repelling((self._request.tenant, group))

    def are(self, node_ids: Iterable[str]) -> Mask:
        """Return which nodes are among those with the given ids."""
        found = np.zeros(len(self._columns.views), dtype=np.bool_)
        for node_id in node_ids:
            row = self._columns.row_of.get(node_id)
            if row is not None:
                found[row] = True
        return found if self._rows is None else found[self._rows]

    def _of_these(self, figures: Floats) -> Floats:
        return figures if self._rows is None else figures[self._rows]


def _table(lines: list[tuple[float, ...]], width: int) -> Floats:
    """Return the lines as columns, each in one piece of memory."""
    return np.ascontiguousarray(np.array(lines, dtype=np.float64).reshape(-1, width).T)


def _figures(view: NodeView) -> tuple[float, ...]:
    return (
        view.allocated_vcpus,
        view.allocated_memory_mib,
        view.vcpus_limit or _NO_LIMIT,
        view.memory_limit_mib or _NO_LIMIT,
        view.cpus,
    )


def _pool_figures(view: NodeView, name: str) -> tuple[float, ...]:
    pool = view.pools.get(name)
    if pool is None:
        return _ANY_GIB, _ANY_GIB, _ANY_GIB, 0.0, 1.0
    capacity_gib = pool.allocatable_gib or _NO_LIMIT
    unused = min(1.0, pool.reported_free_gib / (pool.capacity_gib or _NO_LIMIT))
    return _free_gib(pool), capacity_gib, pool.new_disks_max_gib, name in view.shared_pools, unused


def _free_gib(pool: PoolView) -> float:
    return min(pool.new_disks_max_gib, pool.allocatable_gib - pool.promised_gib)


def _device_figures(view: NodeView, name: str | int) -> tuple[float, ...]:
    device = view.devices.get(name) if isinstance(name, str) else view.hugepages.get(name)
    return (0.0, 0.0) if device is None else (device.capacity, device.free)
