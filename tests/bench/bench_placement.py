"""The scheduler's gates: decisions a second, compared with a bare pass of numpy.

One planner places VM after VM, each beside those before it. They have 40 shapes, and each is
concerned by every filter and score for new VMs. The bare pass scans four amounts of each node,
filters, scores, takes the smallest and subtracts: the least that any scheduler over arrays does.
Turns alternate, and only the CPU time of the thread counts. Other work on the machine still slows a
turn down by up to a half, and makes none faster: the rate is that of the fastest tenth of turns.
Between the turns the slow scheduler of the unit tests must give the same answers.
"""

from __future__ import annotations

import itertools
import random
import statistics
import time
from collections.abc import Callable, Iterable

import numpy as np
from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import PlacementRequest, SchedulerSettings, request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.model import Node
from tests.bench.bootstrap import lower_bound
from tests.bench.result import BenchResult, at_least, figure, none, percentile
from tests.bench.rigs import placement_binds
from tests.worlds.core import slow_placement
from tests.worlds.scheduler.cluster_text import make_node, make_vm

# The least decisions a second by the number of nodes, and how many of each turn are compared with
# the slow way.
SIZES = {1_000: (10_000, 38), 10_000: (5_000, 2)}
COMPARED_MAX = 38
RATIO_MIN = 0.6
SHAPES = 40
TURNS = 25
PER_TURN = 400
# The first decisions of a shape look at all nodes.
WARM_UP = 1_000


class Turn(Struct, frozen=True):
    """Decisions a second of CPU time of the planner and of the bare pass after it."""

    planner: float
    bare: float


def run(sizes: Iterable[int] = SIZES) -> list[BenchResult]:
    results = []
    for nodes in sizes:
        least, compared = SIZES[nodes]
        turns, different = _measure(nodes, compared)
        rates = [turn.planner for turn in turns]
        ratio = lower_bound([turn.planner / turn.bare for turn in turns])
        bound = f"95 % lower bound of the median of {len(turns)} turns"
        name = f"placement.{nodes}_nodes"
        results += [
            figure(f"{name}.decisions_median", statistics.median(rates), "1/s"),
            at_least(f"{name}.decisions", percentile(rates, 0.9), "1/s", least, "fastest tenth"),
            at_least(f"{name}.to_bare_pass", ratio, "ratio", RATIO_MIN, bound),
            none(f"{name}.unlike_slow_way", different, f"of {TURNS * compared}"),
        ]
    return results + placement_binds.run()


def _measure(nodes: int, compared: int) -> tuple[list[Turn], int]:
    """Return the turns, and how many of the compared answers were not those of the slow way."""
    rng = random.Random(nodes)
    planner = Planner(build_snapshot(map(_node, range(nodes)), [], SchedulerSettings()))
    requests, bare = iter(_requests(rng)), _bare_pass(nodes)

    def decide() -> None:
        request = next(requests)
        chosen = planner.place(request).node
        assert chosen is not None, "the nodes have room for all"
        planner.add(request, chosen)

    _rate(decide, WARM_UP)
    turns, different = [], 0
    for _ in range(TURNS):
        turns.append(Turn(_rate(decide, PER_TURN), _rate(bare, PER_TURN)))
        for request in itertools.islice(requests, compared):
            answer = planner.place(request)
            different += answer != slow_placement.place(planner.snapshot, request)
    return turns, different


def _rate(decide: Callable[[], None], count: int) -> float:
    began_s = time.thread_time()
    for _ in range(count):
        decide()
    return count / (time.thread_time() - began_s)


def _node(number: int) -> Node:
    """Every tenth node is cordoned, so that not all fit."""
    options = {"cordon": "repair"} if number % 10 == 0 else {}
    return make_node(
        f"n{number:05}",
        cpus="64",
        memory=str(512 * 1024),
        labels=f"zone:{number % 3},disk:ssd",
        pools="default:20000:20000",
        networks="lan,wan",
        **options,
    )


def _requests(rng: random.Random) -> list[PlacementRequest]:
    """Return enough requests for all turns, each of a random shape."""
    shapes = [_shape(rng, number) for number in range(SHAPES)]
    count = WARM_UP + TURNS * (PER_TURN + COMPARED_MAX)
    return [replace(rng.choice(shapes), vm_id=f"vm-{number}") for number in range(count)]


def _shape(rng: random.Random, number: int) -> PlacementRequest:
    vm = make_vm(
        f"shape-{number}",
        vcpus=str(rng.choice((1, 2, 4, 8))),
        memory=str(1024 * rng.choice((1, 2, 4, 8, 16))),
        disks=f"default:{10 + number}",
        networks="lan",
        labels=f"zone:{number % 3}" if number % 4 == 0 else "disk:ssd",
        apart=f"group-{number}",
    )
    return request_of(vm)


def _bare_pass(nodes: int) -> Callable[[], None]:
    """Return a function that places one VM by four amounts alone, best fit first."""
    capacity = np.array([256.0, 512.0, 20_000.0, 25.0])
    free = np.tile(capacity, (nodes, 1))
    sizes = itertools.cycle(np.array([(1, 2, 10, 0.1), (2, 4, 20, 0.1), (4, 16, 30, 0.2)]))

    def decide() -> None:
        size = next(sizes)
        fits = (free >= size).all(1)
        score = (free - size) @ (1 / capacity)
        score[~fits] = np.inf
        free[score.argmin()] -= size

    return decide
