"""Shares the fixtures of ``tests/sim/harness/test_invariants_at_rest.py``."""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import AttemptState, ObservedPower
from tests.sim.invariants import Found
from tests.sim.observers.replay import Replay
from tests.worlds.sim.invariants import ATTEMPT, NODE, VM, commit


def settled() -> tuple[Replay, Found]:
    replay = Replay()
    running = replace(
        VM,
        status=replace(
            VM.status,
            power_seen=ObservedPower.RUNNING,
            attempt=replace(ATTEMPT, state=AttemptState.RUNNING),
        ),
    )
    replay.take(commit(1, NODE, running))
    found = Found(
        node="a", running={"vm-a": 1}, paused=(), defined={"vm-a": 1}, volumes=("vm-a-root.qcow2",)
    )
    return replay, found
