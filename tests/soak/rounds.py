"""Plays a run in rounds of users and faults, and checks the cluster at rest after each."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from functools import partial

from tests.soak import restore
from tests.soak.cell import Cell
from tests.soak.faults import Faults
from tests.soak.leftovers import Leftovers
from tests.soak.rest import come_to_rest
from tests.soak.users import Users
from tests.soak.watch import Watch

USERS = 3
ROUND_S = 240.0
# The first round has no faults, and shows what works at all.
CALM_S = 60.0


def play(cell: Cell, watch: Watch, seed: int, duration_s: float) -> None:
    """Raises Failed."""
    history, rng = cell.history, random.Random(seed)
    cell.furnish()
    leftovers, users, faults = Leftovers(cell), Users(cell), Faults(cell)

    def check() -> None:
        come_to_rest(cell)
        watch.check_processes()
        leftovers.check_at_rest()
        history.sleep(0)
        history.note("the cluster is at rest", "rounds")

    def play_round(meanwhile: Callable[[], None], *, has_faults: bool) -> None:
        ended = threading.Event()
        workers = [users.work] * USERS + [faults.work] * has_faults
        threads = [history.start(partial(it, random.Random(rng.random()), ended)) for it in workers]
        try:
            meanwhile()
        finally:
            ended.set()
        while any(thread.is_alive() for thread in threads):
            history.sleep(0.5)

    cell.populate()
    come_to_rest(cell)
    end = time.monotonic() + duration_s
    restore_at: float | None = end - duration_s * rng.uniform(0.2, 0.6)
    play_round(partial(history.sleep, min(CALM_S, duration_s)), has_faults=False)
    check()
    while (left_s := end - time.monotonic()) > 0 or restore_at is not None:
        if restore_at is not None and time.monotonic() > restore_at:
            restore_at = None
            play_round(partial(restore.lose_and_restore, cell), has_faults=False)
            restore.review(cell)
        else:
            play_round(partial(history.sleep, min(ROUND_S, left_s)), has_faults=True)
        check()
    leftovers.check_empty()
    history.sleep(0)
