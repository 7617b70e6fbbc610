"""Adds up the capacity of nodes and pools that was unallocated in a month."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from controlplane.features.costs.prices import Item, ItemKind
from shared.records.ledger import Day, Holding, Room

_VCPU, _MEMORY = Item(ItemKind.VCPU), Item(ItemKind.MEMORY)


class UnusedCapacity:
    """Counts in the units of a holding times seconds, and only days whose capacity is known."""

    def __init__(self) -> None:
        self.days_unknown = 0
        self._offered = Counter[Item]()
        self._left_out = Counter[Item]()

    def add(self, day: Day) -> None:
        known_s = day.end_s - day.start_s - sum(gap.end_s - gap.start_s for gap in day.gaps)
        if not day.room:
            self.days_unknown += known_s > 0 and not day.is_missing
            self._left_out += _allocated(
                (line.holding, line.held_s, line.run_s) for line in day.lines
            )
        for item, count in _capacity(day.room).items():
            self._offered[item] += count * known_s

    def less(self, holdings: Iterable[tuple[Holding, int, int]]) -> dict[Item, int]:
        """Return the capacity minus all days' holdings, each with its ``held_s`` and ``run_s``."""
        allocated = _allocated(holdings) - self._left_out
        return {
            item: max(0, offered - allocated[item])
            for item, offered in self._offered.items()
            if offered
        }


def _capacity(nodes: Room) -> Counter[Item]:
    capacity, shared = Counter[Item](), Counter[Item]()
    for node in nodes:
        capacity[_VCPU] += node.vcpus
        capacity[_MEMORY] += node.memory_mib
        for name, parts in node.devices.items():
            capacity[Item(ItemKind.DEVICE, name)] += parts
        for name, pool in node.pools.items():
            item = Item(ItemKind.DISK, name)
            if pool.shared:
                shared[item] = max(shared[item], pool.capacity_gib)
            else:
                capacity[item] += pool.capacity_gib
    return capacity + shared


def _allocated(holdings: Iterable[tuple[Holding, int, int]]) -> Counter[Item]:
    """Return the capacity allocated to holdings; snapshots count as disk space of their pool."""
    vcpu_s = memory_mib_s = 0
    devices, pools = Counter[str](), Counter[str]()
    for holding, held_s, run_s in holdings:
        vcpu_s += holding.vcpus * run_s
        memory_mib_s += holding.memory_mib * run_s
        for name, parts in holding.devices.items():
            devices[name] += parts * run_s
        for name, gib in (*holding.disk_gib.items(), *holding.snapshot_gib.items()):
            pools[name] += gib * held_s
    allocated = Counter({_VCPU: vcpu_s, _MEMORY: memory_mib_s})
    allocated.update({Item(ItemKind.DEVICE, name): used for name, used in devices.items()})
    allocated.update({Item(ItemKind.DISK, name): used for name, used in pools.items()})
    return allocated
