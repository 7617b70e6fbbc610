"""Gives a sample cell a past: a ledger in which memory grows, figures, prices, a budget."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from datetime import date
from functools import partial
from typing import TypeVar

import numpy as np
from msgspec.structs import replace

from controlplane.ports.ledger import LedgerReader
from controlplane.telemetry.points import FIGURES, Points
from controlplane.telemetry.vm_days import QUARTER_MIN, QUARTERS_A_DAY, day_rows
from shared.messages.vm_day_rows import GatheredRows, GatherRows
from shared.model import DEFAULT_TENANT, Node
from shared.records.identity import Tenant
from shared.records.ledger import ONE_DAY, Day, Holding, NodeCapacity, PoolRoom, Room, seconds_of
from shared.records.price_lists import PriceList, month_of
from shared.records.volumes import Volume
from tests.console.samples.cell import fill
from tests.console.served_world import ServedWorld
from tests.worlds.api.world import World
from tests.worlds.features.ledger_days import GivenLedger, whole_day

T = TypeVar("T")

DAYS = 400
# This month and the one before it.
DAYS_WITH_VMS = 62
SHOP = "tenant-shop"
MEMORY_MIB = 262_144
# Per cent of a CPU: too large with four vCPUs, too small with one, and idle.
CPU_PERCENT = {"build-1": 80.0, "mail-1": 99.0, "queue-1": 1.0}


class _RunningLedger(GivenLedger):
    """Has its days up to tomorrow, and shows them up to now."""

    def __init__(self, world: World, days: list[Day]) -> None:
        super().__init__(days)
        self._clock = world.clock

    async def read(self, first: date, last: date, work: Callable[[Iterator[Day]], T]) -> T:
        now_s = seconds_of(self._clock.now())
        begun = (each for each in self.days if first <= each.day <= last and each.start_s <= now_s)
        return work(each if each.end_s <= now_s else _until(each, now_s) for each in begun)


def fill_with_past(world: World, *, vms: int, nodes: int) -> None:
    fill(world, vms=vms, nodes=nodes)
    _add_ledger(world, DAYS)


def age(served: ServedWorld, days: int = DAYS) -> GivenLedger:
    """Add a ledger to a cell that is served already."""
    served.stop()
    ledger = served.call(_add_ledger, served.world, days)
    served.start()
    return ledger


def _add_ledger(world: World, days: int) -> GivenLedger:
    """Add so many days up to now. The VM of the tenant shop is in the ledger only."""
    now = world.clock.now()
    nodes = [each.record for each in world.state.nodes.values()]
    holdings, dice = _holdings(world), random.Random(35)
    made: list[Day] = []
    fullness = 0.7
    for days_ago in reversed(range(-1, days)):
        fullness += dice.gauss(0.0006, 0.003)
        held = holdings if days_ago < DAYS_WITH_VMS else ()
        made.append(whole_day(now.date() - days_ago * ONE_DAY, *held, room=_room(nodes, fullness)))
    ledger = _RunningLedger(world, made)
    world.context.ports[LedgerReader] = ledger
    world.context.ports[GatherRows] = partial(_rows, world)
    shop = Tenant(id=SHOP, name="shop", created_at=now, updated_at=now, budget="500")
    for record in (shop, _price_list(world, now.date() - DAYS_WITH_VMS * ONE_DAY)):
        world.state.put(record, world.state.revision)
    return ledger


def _holdings(world: World) -> tuple[Holding, ...]:
    vms = [each.record for each in world.state.vms.values()]
    till = Holding(id="vm-till", tenant=SHOP, name="till", vcpus=8, memory_mib=16_384)
    volumes = [
        Holding(id=each.id, tenant=each.tenant, name=each.name, disk_gib={each.pool: each.size_gib})
        for each in (stored.record for stored in world.state.all_of(Volume))
    ]
    return (
        till,
        *volumes,
        *(
            Holding(
                id=vm.id,
                tenant=DEFAULT_TENANT,
                name=vm.name,
                labels=vm.labels,
                vcpus=vm.spec.vcpus,
                memory_mib=vm.spec.memory_mib,
                disk_gib={"default": 20},
            )
            for vm in vms
            if vm.status.node
        ),
    )


async def _rows(world: World, vm_ids: Sequence[str]) -> GatheredRows:
    """Return 30 days of figures for the VMs of ``CPU_PERCENT``."""
    last = seconds_of(world.clock.now()) // (60 * QUARTER_MIN)
    quarters = np.arange(last - 30 * QUARTERS_A_DAY, last)
    rows = {}
    for vm in (world.state.vms[each].record for each in vm_ids):
        if percent := CPU_PERCENT.get(vm.name):
            means = np.zeros((len(quarters), len(FIGURES)))
            means[:, FIGURES.index("cpu_percent")] = percent * (0.9 + 0.1 * np.sin(quarters / 100))
            points = Points(quarters * QUARTER_MIN, np.full(len(quarters), 900.0), means, means)
            rows[vm.id] = [day_rows(points, vm.spec.vcpus)]
    return GatheredRows(rows=rows)


def _room(nodes: list[Node], fullness: float) -> Room:
    pool = PoolRoom(capacity_gib=4000, used_gib=int(1500 * fullness), promised_gib=1800)
    return tuple(
        NodeCapacity(
            id=node.id,
            name=node.name,
            labels={"rack": "ab"[number % 2]},
            vcpus=256,
            promised_vcpus=int(150 * fullness),
            memory_mib=MEMORY_MIB,
            promised_memory_mib=int(MEMORY_MIB * fullness),
            pools={"default": pool},
        )
        for number, node in enumerate(nodes)
    )


def _until(day: Day, end_s: int) -> Day:
    passed_s = end_s - day.start_s
    lines = tuple(replace(line, held_s=passed_s, run_s=passed_s * line.runs) for line in day.lines)
    return replace(day, end_s=end_s, lines=lines, is_closed=False)


def _price_list(world: World, since: date) -> PriceList:
    return PriceList(
        id=world.ids.new("price-list"),
        name="standard",
        created_at=world.clock.now(),
        first_month=month_of(since),
        currency="EUR",
        vcpu_hour="0.01",
        memory_gib_hour="0.004",
        disk_gib_month={"default": "0.05", "fast": "0.12"},
    )
