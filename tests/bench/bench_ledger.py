"""The gates of the ledger: the size of its files, and the time of a month's report.

5,000 VMs start and stop each day at random seconds. The ledger's own code makes a month of files of
that, and reports are asked for as the API does it.
"""

from __future__ import annotations

import asyncio
import random
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, cast

from msgspec.structs import replace

from controlplane.features.costs.schemas import CostExportQuery, CostQuery
from controlplane.features.costs.services.reports import export_costs, get_costs
from controlplane.features.ledger.closed_days import replay_whole_day
from controlplane.features.ledger.day_file import file_of, pack_capacity
from controlplane.features.ledger.files import LedgerFolder, OwnFiles
from controlplane.features.ledger.ledger import Ledger
from controlplane.features.ledger.replay import Step, unknown_after
from controlplane.ports.ledger import LedgerReader
from controlplane.ports.registry import Ports
from controlplane.services.context import Context, Permission, Principal, Scope
from shared.records.ledger import (
    DAY_S,
    LEDGER,
    Holding,
    LedgerHead,
    NodeCapacity,
    Note,
    PoolRoom,
    Seen,
    days_from,
    start_of,
)
from shared.records.price_lists import PriceList
from shared.runtime.codec import pack
from shared.runtime.executor import ThreadOffload
from shared.runtime.ids import IdSource
from tests.bench.result import BenchResult, at_most, figure, none
from tests.worlds.api.world import CELL, SteppedClock, World

VMS, NODES, TENANTS = 5000, 200, 40
MONTH = "2026-12"
DAYS = days_from(date(2026, 12, 1), date(2026, 12, 31))
VIEWS = ("tenant", "vm", "flavor", "day", "label:app")
TIMES_MAX = 3.0
YEAR_MB_MAX = 80.0
ROUNDS = 3
# So many of the starts are on another node than the one before.
MOVED = 0.1
FLAVORS = {"s.small": (1, 2048), "m.medium": (2, 4096), "m.large": (4, 16_384), "": (6, 12_288)}
APPS = ("shop", "billing", "search", "gitlab-runner", "postgres", "kafka", "ingress", "wiki")
PRICES = PriceList(
    id="price-list-1",
    name="2026",
    created_at=datetime(2026, 1, 1, tzinfo=UTC),
    first_month="2026-01",
    currency="EUR",
    vcpu_hour="0.01",
    memory_gib_hour="0.004",
    flavor_hour={"s.small": "0.015"},
    disk_gib_month={"fast": "0.12", "bulk": "0.03"},
    snapshot_gib_month={"fast": "0.05"},
    address_month="1.5",
    label_hour={"os=windows": "0.02"},
)
ADMIN = Principal("admin", frozenset(Permission), Scope(every=True))


def run() -> list[BenchResult]:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        head = _write_month(OwnFiles(LedgerFolder(folder)))
        day_bytes = sum(path.stat().st_size for path in folder.iterdir()) / len(DAYS)
        return [
            at_most("ledger.year", day_bytes * 365 / 1e6, "MB", YEAR_MB_MAX),
            *asyncio.run(_reports(LedgerFolder(folder), head)),
        ]


async def _reports(files: LedgerFolder, head: LedgerHead) -> list[BenchResult]:
    thread = ThreadOffload("ledger")
    context = _context(files, head, thread)
    asks: dict[str, Callable[[], Awaitable[Any]]] = {
        "bare": partial(thread, partial(_bare_loop, OwnFiles(files))),
        "export": partial(export_costs, context, ADMIN, CostExportQuery(month=MONTH)),
    }
    for by in VIEWS:
        asks[by] = partial(get_costs, context, ADMIN, CostQuery(month=MONTH, by=by))
    took_s, stall_s = dict.fromkeys(asks, float("inf")), dict.fromkeys(asks, float("inf"))
    answers = {}
    try:
        for _ in range(ROUNDS):
            for name, ask in asks.items():
                answers[name], cpu_s, longest_s = await _timed(ask)
                took_s[name], stall_s[name] = (
                    min(took_s[name], cpu_s),
                    min(stall_s[name], longest_s),
                )
    finally:
        thread.close()
    bare_s = took_s.pop("bare")
    totals = {answers[by].total for by in VIEWS}
    hours = round(answers["bare"] / 3600, 4)
    return [
        figure("ledger.bare_loop", bare_s, "s of CPU"),
        *(at_most(f"ledger.{n}", s / bare_s, "times", TIMES_MAX) for n, s in took_s.items()),
        figure("ledger.longest_stall", 1000 * max(stall_s[name] for name in took_s), "ms of CPU"),
        none("ledger.other_totals", len(totals) - 1, "totals"),
        none(
            "ledger.wrong_hours", sum(answers[b].held.vcpu_hours != hours for b in VIEWS), "views"
        ),
    ]


async def _timed(ask: Callable[[], Awaitable[Any]]) -> tuple[Any, float, float]:
    """Return an answer, its CPU time, and the most of it in one wait of the event loop."""
    began_s, longest_s = time.process_time(), 0.0
    task = asyncio.ensure_future(ask())
    while not task.done():
        before_s = time.process_time()
        await asyncio.sleep(0.001)
        longest_s = max(longest_s, time.process_time() - before_s)
    return task.result(), time.process_time() - began_s, longest_s


def _bare_loop(own_files: OwnFiles) -> int:
    """Return the month's seconds of vCPUs."""
    files = filter(None, map(own_files.get, DAYS))
    return sum(
        line.holding.vcpus * line.run_s for file in files for line in file.replayed_day().day.lines
    )


def _context(files: LedgerFolder, head: LedgerHead, thread: ThreadOffload) -> Context:
    world = World()
    world.clock.at = datetime(2027, 1, 1, 12, tzinfo=UTC)
    for record in (head, PRICES):
        world.state.put(record, world.state.revision)
    # A closed month on the own disk needs neither peers nor the room of open days.
    unused = cast(Any, None)
    ledger = Ledger(world.state, files, world.history, unused, unused, world.clock, thread)
    context = replace(world.context, ports=Ports(world.context.ports))
    context.ports[LedgerReader] = ledger
    return context


def _write_month(own_files: OwnFiles) -> LedgerHead:
    rng = random.Random(1)
    clock = SteppedClock()
    ids = IdSource(CELL, clock, rng)

    def new_id(kind: str) -> str:
        """Objects are made over years, so their ids have little in common."""
        clock.at += timedelta(seconds=rng.uniform(1, 30_000))
        return ids.new(kind)

    nodes = [new_id("node") for _ in range(NODES)]
    tenants = [new_id("tenant") for _ in range(TENANTS)]
    vms = [_vm(rng, new_id("vm"), rng.choice(tenants), rng.choice(nodes)) for _ in range(VMS)]
    head = LedgerHead(id=LEDGER, first_seq=0, seq=0, begun_s=start_of(DAYS[0]))
    notes = [Note(at_s=head.begun_s, begins=True, resting=tuple(vms), completes=True)]
    sheet, digest = unknown_after(0), b""
    for day in DAYS:
        notes += sorted(_starts_and_stops(rng, vms, nodes, day), key=lambda note: note.at_s)
        steps = [
            Step(after=seq, seq=seq + 1, note=pack(note))
            for seq, note in enumerate(notes, sheet.seen.seq)
        ]
        sheet, notes = (
            replay_whole_day(
                head, sheet, steps, Seen(steps[-1].seq, start_of(day) + 2 * DAY_S), day
            ),
            [],
        )
        room = tuple(_node(rng, number, node) for number, node in enumerate(nodes))
        file = file_of(sheet, pack_capacity(room), digest)
        own_files.put(file)
        digest = file.digest
    return replace(head, day=DAYS[-1], digest=digest, seq=sheet.carry.seq)


def _starts_and_stops(
    rng: random.Random, vms: list[Holding], nodes: list[str], day: date
) -> Iterator[Note]:
    for number in range(len(vms)):
        if rng.random() < MOVED:
            vms[number] = replace(vms[number], node=rng.choice(nodes))
        yield Note(at_s=start_of(day) + rng.randrange(18_000, 32_400), running=(vms[number],))
        yield Note(at_s=start_of(day) + rng.randrange(61_200, 79_200), resting=(vms[number],))


def _vm(rng: random.Random, vm_id: str, tenant: str, node: str) -> Holding:
    app, stage = rng.choice(APPS), rng.choice(("prod", "test", "dev"))
    flavor = rng.choice(list(FLAVORS))
    return Holding(
        id=vm_id,
        tenant=tenant,
        name=f"{app}-{stage}-{rng.randrange(1000):03}",
        labels={"app": app, "stage": stage, "os": rng.choice(("debian", "debian", "windows"))},
        flavor=flavor,
        node=node,
        vcpus=FLAVORS[flavor][0],
        memory_mib=FLAVORS[flavor][1],
        disk_gib={"fast": rng.choice((10, 20, 40, 80))}
        | ({"bulk": 50 * rng.randrange(1, 40)} if rng.random() < 0.3 else {}),
        snapshot_gib={"fast": rng.randrange(1, 40)} if rng.random() < 0.1 else {},
        addresses=1,
    )


def _node(rng: random.Random, number: int, node_id: str) -> NodeCapacity:
    pool = PoolRoom(capacity_gib=14_000, used_gib=0, promised_gib=0)
    return NodeCapacity(
        id=node_id,
        name=f"node-{number:03}",
        labels={"rack": f"r{number // 20}"},
        vcpus=256,
        promised_vcpus=rng.randrange(256),
        memory_mib=500_000,
        promised_memory_mib=rng.randrange(500_000),
        pools={
            name: replace(pool, used_gib=rng.randrange(7000), promised_gib=rng.randrange(14_000))
            for name in ("fast", "bulk")
        },
    )
