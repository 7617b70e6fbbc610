"""Tests the week of CPU use: how replicas note it, and what the balancer gets from all of them."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

import numpy as np
import pytest

from controlplane.sessions.peer_cpu_use import MOMENTS_TTL_S, ClusterCpuUse
from controlplane.sessions.peer_messages import CpuUseRead, PeerAnswer, PeerRequest, ReadCpuUse
from controlplane.telemetry.cpu_week import CpuWeek, WeekFiles
from controlplane.telemetry.point_files import Piece, PointFolder, PointMemory
from controlplane.telemetry.quarter_hours import (
    DAY,
    QUARTER_S,
    ROW_BYTES,
    WEEK,
    QuarterTotal,
    busiest_quarters,
    cpus_by_vm,
    cpus_in,
    encode_rows,
    keys_of,
)
from controlplane.telemetry.windows import OBJECTS_MAX
from shared.errors import OutcomeUnknown
from shared.messages.protocol import MESSAGE_BYTES_MAX
from shared.messages.samples import Sample
from shared.records import coordination
from shared.runtime.codec import pack
from shared.runtime.executor import inline
from shared.version import VERSION
from tests.worlds.core.peers import Replica
from tests.worlds.core.world import BORN
from tests.worlds.scheduler.cluster_text import make_vm

FIRST = int(BORN.timestamp()) // QUARTER_S
NODE_CPUS = 10


class Cell:
    """Two replicas with the same running VMs; ``r1`` asks, and ``asked`` has what ``r2`` got."""

    def __init__(self, *vms: str) -> None:
        self.r1, self.r2 = Replica("r1"), Replica("r2")
        self.r1.peers["r2"], self.r2.peers["r1"] = self.r2, self.r1
        self.versions = {"r1": VERSION, "r2": VERSION}
        self.asked: list[PeerRequest] = []
        self.answers_left = math.inf
        self.now = BORN.timestamp()
        self._counters: dict[str, float] = {}
        for name in vms:
            for replica in (self.r1, self.r2):
                replica.state.put(make_vm(name, on="n1", vcpus="4", memory="1024"), 1)
        self.use = ClusterCpuUse(
            "r1",
            self.r1.state,
            self.r1.cpu_week,
            self.r1.reads,
            self._registered,
            self._call,
            lambda: {"node-1": NODE_CPUS},
            self.r1.clock,
            inline,
        )

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.r1.clock.at = self.r2.clock.at = datetime.fromtimestamp(self.now, UTC)

    def run(self, seconds: int, cpus: Mapping[str, tuple[Replica, float]], step: int = 300) -> None:
        """Let objects use CPUs, and their agents tell one replica each."""
        for elapsed_s in (0, *[step] * (seconds // step)):
            self.wait(elapsed_s)
            for name, (replica, used) in cpus.items():
                total = self._counters[name] = self._counters.get(name, 1e6) + used * elapsed_s
                replica.windows.add(Sample(object=name, at=self.now, cpu_s_total=total))

    def restart_guest(self, vm_id: str) -> None:
        self._counters[vm_id] = 0.0

    async def note(self) -> None:
        for replica in (self.r1, self.r2):
            await replica.cpu_week.reconcile()

    async def quarter(self, cpus: Mapping[str, tuple[Replica, float]]) -> None:
        self.run(QUARTER_S, cpus)
        await self.note()

    async def run_node(self, minutes: int, replica: Replica, cpus: float) -> None:
        for _ in range(minutes):
            self.run(60, {"node-1": (replica, cpus)}, step=5)
            await replica.metrics_history.record()

    def _registered(self) -> list[coordination.Replica]:
        return [
            coordination.Replica(
                name=name, incarnation="", url="", agent_address=name, version=its, started_at=BORN
            )
            for name, its in self.versions.items()
        ]

    async def _call(self, address: str, request: PeerRequest, limit_s: float) -> PeerAnswer:
        self.asked.append(request)
        if len(self.asked) > self.answers_left:
            raise OutcomeUnknown("it hangs")
        return await self.r1.call(address, request, limit_s)


def total(quarter: int, cpus: float = 1.0, part: float = 1.0) -> QuarterTotal:
    """Return what a replica notes that sees a part of a cluster in which so many CPUs are used."""
    return QuarterTotal(
        quarter=quarter,
        used_s=cpus * part * QUARTER_S,
        covered_vcpu_s=100 * part * QUARTER_S,
        running_vcpus=100,
    )


def rows(cpus: float) -> bytes:
    return encode_rows(keys_of(["vm-a"]), np.array([cpus]), np.array([900.0]))


async def noted(replica: Replica, quarter: int) -> float:
    return float(cpus_in(keys_of(["vm-a"]), [await replica.cpu_week.files.rows(quarter)])[0])


async def rising_day() -> Cell:
    """Return a cell after a day in which ``a`` got busier, and changed replicas every hour."""
    cell = Cell("a", "b")
    for number in range(DAY):
        replica = cell.r2 if number // 4 % 2 else cell.r1
        await cell.quarter({"vm-a": (replica, number / 32), "vm-b": (cell.r1, 0.5)})
    return cell


async def test_moments_are_every_fourth_of_the_busiest_of_all_replicas() -> None:
    found = await (await rising_day()).use.moments()

    numbers = range(35, DAY, 4)
    assert found.at == tuple(BORN + timedelta(seconds=each * QUARTER_S) for each in numbers)
    assert found.cpus == {"vm-a": tuple(each / 32 for each in numbers), "vm-b": (0.5,) * 16}
    assert found.unanswered == ()


def test_less_than_a_day_of_figures_has_no_moments() -> None:
    assert busiest_quarters(map(total, range(DAY - 1))) == ()
    assert len(busiest_quarters(map(total, range(DAY)))) == 16


@pytest.mark.parametrize("part", [0.4, 2.0])
def test_moments_stay_the_same_when_figures_are_missing_or_doubled(part: float) -> None:
    whole = [total(each, cpus=100 + each % 97) for each in range(200)]
    seen = [total(each, 100 + each % 97, part if each % 97 > 80 else 1.0) for each in range(200)]
    seen = [total(each.quarter, 100, part) if each.quarter % 97 == 0 else each for each in seen]

    assert busiest_quarters(seen) == busiest_quarters(whole)


def test_a_quarter_with_figures_of_few_vms_is_no_moment() -> None:
    assert DAY not in busiest_quarters([*map(total, range(DAY)), total(DAY, cpus=90, part=0.1)])


async def test_a_replica_of_the_last_release_is_named_and_not_asked() -> None:
    cell = await rising_day()
    cell.versions["r2"] = "0.5.0"

    assert (await cell.use.moments()).unanswered == ("r2",)
    assert cell.asked == []


async def test_a_replica_that_is_no_longer_registered_is_named() -> None:
    cell = await rising_day()
    del cell.versions["r2"]

    assert (await cell.use.moments()).unanswered == ("r2",)


async def test_a_replica_that_stops_answering_is_named_and_asked_again_later() -> None:
    cell = await rising_day()
    cell.answers_left = 2

    found = await cell.use.moments()
    assert (found.unanswered, len(cell.asked)) == (("r2",), 3)
    assert min(found.cpus["vm-a"]) > 1
    assert await cell.use.moments() is found
    cell.answers_left = math.inf
    cell.wait(MOMENTS_TTL_S + 1)
    assert (await cell.use.moments()).unanswered == ()


def test_a_vm_gets_the_mean_of_its_figures_where_it_is_unknown() -> None:
    unknown = math.nan
    at_moments = {
        "was-off": [1, 2, 3, 6, unknown],
        "young": [unknown, unknown, unknown, unknown, 5],
        "new": [unknown] * 5,
    }
    others = {"was-off": [0, 0, 0], "young": [1, 1, 1], "new": [4, 4, 4]}

    def columns(table: Mapping[str, Iterable[float]]) -> list[np.ndarray]:
        return list(np.array(list(table.values()), dtype=float).T)

    found = cpus_by_vm(list(at_moments), columns(at_moments), columns(others))
    assert found == {"was-off": (1, 2, 3, 6, 3), "young": (2, 2, 2, 2, 5)}


async def test_a_counter_that_fell_is_unknown_and_not_idle() -> None:
    cell = Cell("a")
    cell.run(300, {"vm-a": (cell.r1, 2.0)})
    cell.restart_guest("vm-a")
    cell.wait(300)
    cell.run(300, {"vm-a": (cell.r1, 2.0)})
    await cell.note()

    assert await noted(cell.r1, FIRST) == 2.0


async def test_a_counter_that_leaps_counts_as_little_more_than_the_vcpus() -> None:
    cell = Cell("a")
    await cell.quarter({"vm-a": (cell.r1, 1e30)})

    assert await noted(cell.r1, FIRST) == 6.0


async def test_a_vm_that_changes_replicas_gets_the_mean_by_time() -> None:
    cell = Cell("a", "silent")
    await cell.quarter({"vm-a": (cell.r1, 4.0)})
    await cell.quarter({"vm-a": (cell.r1, 1.0)})
    cell.run(300, {"vm-a": (cell.r2, 3.0)})

    assert await cell.use.recent(["vm-a", "vm-silent"]) == {"vm-a": 1.5}
    assert await cell.use.recent([]) == {}


@pytest.mark.parametrize("jump_s", [-86_400, 86_400])
async def test_a_quarter_in_which_the_date_jumps_is_not_noted(jump_s: int) -> None:
    cell = Cell("a")
    cell.run(600, {"vm-a": (cell.r1, 1.0)})
    cell.wait(jump_s)
    await cell.note()
    assert cell.r1.week_disk.objects() == []

    await cell.quarter({"vm-a": (cell.r1, 2.0)})
    assert await noted(cell.r1, FIRST + jump_s // QUARTER_S) == 2.0


async def test_a_step_back_by_seconds_keeps_the_noted_quarter() -> None:
    cell = Cell("a")
    await cell.quarter({"vm-a": (cell.r1, 2.0)})
    for step_s in (-10, 20):
        cell.wait(step_s)
        await cell.note()

    assert await noted(cell.r1, FIRST) == 2.0


async def test_nothing_is_written_before_the_upgrade_is_finalized() -> None:
    cell, disk = Cell("a"), PointMemory()
    r1, files = cell.r1, WeekFiles(disk, inline)
    week = CpuWeek(r1.state, r1.windows, files, r1.clock, inline, tuple, lambda: False)
    cell.run(QUARTER_S, {"vm-a": (r1, 2.0)})
    await week.reconcile()

    assert disk.objects() == []


async def test_the_files_hold_one_week_and_outlast_a_restart() -> None:
    disk = PointMemory()
    for quarter in range(WEEK + 10):
        await WeekFiles(disk, inline).write(total(quarter), rows(quarter))
    files = WeekFiles(disk, inline)

    assert len(disk.objects()) == WEEK
    assert await files.totals(WEEK + 10) == tuple(map(total, range(10, WEEK + 10)))
    assert await files.totals(20) == tuple(map(total, range(10, 20)))
    assert (await files.rows(9), await files.rows(10)) == (b"", rows(10))


async def test_damaged_files_are_quarters_without_figures(tmp_path: Path) -> None:
    files = WeekFiles(PointFolder(tmp_path), inline)
    for quarter in range(5):
        await files.write(total(quarter), rows(1.0))
    sound = (tmp_path / "000").read_bytes()
    (tmp_path / "000").write_bytes(sound.replace(pack(900.0), pack(901.0)))
    (tmp_path / "001").write_bytes(b"")
    (tmp_path / "002").write_bytes(bytes(len(sound)))
    (tmp_path / "003").write_bytes((tmp_path / "003").read_bytes()[:-1] + b"\xff")
    (tmp_path / "005").mkdir()

    assert await files.totals(6) == (total(3), total(4))
    assert [await files.rows(each) for each in range(6)] == [b""] * 4 + [rows(1.0), b""]


class BrokenDisk(PointMemory):
    def write(self, object_id: str, pieces: Iterable[Piece]) -> None:
        raise OSError("Input/output error")


class FullDisk(PointMemory):
    def free_bytes(self) -> int:
        return 1_000_000


@pytest.mark.parametrize("disk", [BrokenDisk, FullDisk])
async def test_a_disk_that_takes_nothing_is_logged_once(
    disk: type[PointMemory], caplog: pytest.LogCaptureFixture
) -> None:
    files = WeekFiles(disk(), inline)
    for quarter in range(3):
        await files.write(total(quarter), rows(1.0))

    assert await files.totals(3) == ()
    assert caplog.text.count("is not recorded") == 1


async def test_the_largest_answers_fit_into_a_message() -> None:
    cell = await rising_day()
    day = await cell.r1.call("r2", ReadCpuUse(week_before=FIRST + DAY), 1.0)
    half_hour = CpuUseRead(rows=bytes(2 * OBJECTS_MAX * ROW_BYTES))

    assert max(7 * len(pack(day)), len(pack(half_hour))) < MESSAGE_BYTES_MAX


async def test_a_node_is_hot_after_30_minutes_on_any_replicas() -> None:
    cell = Cell()
    await cell.run_node(5, cell.r1, 1.0)
    await cell.run_node(14, cell.r1, 9.7)
    await cell.run_node(14, cell.r2, 9.7)
    assert await cell.use.hot_nodes() == ()

    await cell.run_node(3, cell.r2, 9.7)
    assert await cell.use.hot_nodes() == ("node-1",)


async def test_a_node_is_not_hot_just_below_the_limit() -> None:
    cell = Cell()
    await cell.run_node(32, cell.r1, 9.4)

    assert await cell.use.hot_nodes() == ()


async def test_a_node_is_not_hot_with_a_gap_in_its_figures() -> None:
    cell = Cell()
    await cell.run_node(32, cell.r1, 10.0)
    cell.wait(120)
    await cell.run_node(15, cell.r2, 10.0)

    assert await cell.use.hot_nodes() == ()


async def test_a_node_is_no_longer_hot_once_it_cools_or_is_silent() -> None:
    cooled, silent = Cell(), Cell()
    for cell in (cooled, silent):
        await cell.run_node(32, cell.r1, 10.0)
        assert await cell.use.hot_nodes() == ("node-1",)
    cooled.run(5, {"node-1": (cooled.r1, 7.0)}, step=5)
    silent.wait(240)

    assert await cooled.use.hot_nodes() == await silent.use.hot_nodes() == ()
