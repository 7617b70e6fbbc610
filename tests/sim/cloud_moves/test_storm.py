"""Random users move a VM out, back and home, while provider, vault, leader and etcd fail."""

from __future__ import annotations

import asyncio
import contextlib
import random

import pytest

from controlplane.features.imports.schemas import ImportBack
from controlplane.features.imports.services.imports import roll_back
from controlplane.services.history.operations import cancel_operation
from shared.errors import NovacronError
from tests.sim.cloud_bench import FAULTS
from tests.sim.cloud_moves import planted
from tests.sim.cloud_moves.bench import MoveBench, run
from tests.sim.cloud_moves.stories import leave_a_stray_snapshot, lose_both_answers
from tests.sim.cluster import ADMIN
from tests.sim.invariants import Violation

SEEDS_ALWAYS, SEEDS_LONG = 1, 100
REQUESTS = 14
# A start that the provider carries out a minute late is a start at the provider, which only alerts.
POWER_FAULTS = tuple(fault for fault in FAULTS if fault != "late")


class Storm:
    def __init__(self, bench: MoveBench, seed: int) -> None:
        self.bench, self.rng = bench, random.Random(seed)
        self.backup: bytes | None = None

    def fault_of(self, call: str) -> str | None:
        is_read = call in ("instances", "instance", "resources", "artifact", "serial_log")
        # A user's own request makes this call, and would die with the leader.
        if call == "upload_obstacles" or self.rng.random() > (0.01 if is_read else 0.2):
            return None
        return self.rng.choice(POWER_FAULTS if call == "power" else FAULTS)

    def name(self) -> str:
        return self.rng.choice(self.bench.names())

    async def request(self) -> None:
        bench, rng = self.bench, self.rng
        vms = list(bench.judge.replay.vms.values())
        is_out = any(vm.cloud and not vm.cloud.held and vm.cloud.id for vm in vms)
        held = [vm.name for vm in vms if vm.moved]
        kinds = ("back", "import", "import", "start", "roll back") if is_out else ("out", "start")
        match rng.choice((*kinds, *["back"] * bool(held), "shutdown")):
            case "out":
                await bench.migrate(name=self.name())
            case "back":
                await bench.back(rng.choice(held or ["web"]))
            case "import" if is_out and bench.vm("web").cloud and not bench.vm("web").cloud.held:
                await bench.done(bench.copy_home(), "")
                await bench.start_home()
            case "roll back":
                bench.may_go_back = True
                await roll_back(bench.cluster.context(), ADMIN, "home", ImportBack())
            case "start" | "shutdown" as action:
                await bench.act(action, self.name())

    async def trouble(self) -> None:
        bench, rng = self.bench, self.rng
        await asyncio.sleep(rng.uniform(0, 25))
        match rng.choice(("leader", "vault", "cancel", "back up", "restore", "nothing")):
            case "leader":
                bench.kill_leader()
            case "vault":
                bench.vault.restart()
            case "cancel":
                for operation in list(bench.judge.replay.operations):
                    await cancel_operation(bench.cluster.context(), ADMIN, operation)
            case "back up":
                self.backup = await bench.disaster.back_up()
            case "restore" if self.backup is not None and not bench.has_imported:
                await bench.restore(self.backup)
                self.backup = None
                await bench.disaster.confirm()
                await bench.change(read_only=False)

    async def play(self) -> None:
        bench = self.bench
        bench.fault_of = self.fault_of
        for _ in range(REQUESTS):
            for step in (self.request, self.trouble):
                await bench.until(bench.cluster.leading)
                with contextlib.suppress(NovacronError, StopIteration, LookupError):
                    await step()
            if self.rng.random() < 0.7:
                await self.rest()
        bench.fault_of = lambda call: None
        await self.rest()
        await asyncio.sleep(400)
        await bench.until(lambda: bench.cluster.leading() and not bench.unaccounted())

    async def rest(self) -> None:
        await self.bench.until(lambda: not self.bench.judge.replay.operations, 3600, look_s=2)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=() if seed < SEEDS_ALWAYS else pytest.mark.long)
        for seed in range(SEEDS_LONG)
    ],
)
def test_one_guest_runs_with_all_writes_and_nothing_is_left_unnoticed(seed: int) -> None:
    run(lambda bench: Storm(bench, seed).play(), seed)


async def import_home(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    await bench.done(bench.copy_home())
    await bench.done(bench.start_home())


@pytest.mark.parametrize(
    ("plant", "story", "invariant"),
    [
        (planted.lost_answer_restarts_the_original, lose_both_answers, "never_two_guests"),
        (planted.final_copy_is_from_before_the_stop, import_home, "no_write_is_lost"),
        (planted.snapshot_is_deleted_by_its_tag, leave_a_stray_snapshot, "only_recorded"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_a_planted_bug_is_found(plant, story, invariant: str) -> None:
    async def play(bench: MoveBench) -> None:
        with contextlib.suppress(AssertionError):  # Only the witness counts.
            await story(bench)
        await asyncio.sleep(30)

    with plant(), pytest.raises(Violation, match=invariant):
        run(play)
