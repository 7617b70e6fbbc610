"""Every saga, at every step: looked at twice, failed, undone twice, cancelled, its leader killed.

Generated from the table of workflows; what must hold at every moment the invariants say. A saga
that joins the table needs a setup in ``saga_world.py`` and nothing here.
"""

from __future__ import annotations

from functools import cache
from itertools import product
from typing import Any

import pytest

from controlplane.commands.node.power_trial import WATCHDOG_TEST
from controlplane.features.backup_files.commands import BROWSE
from controlplane.features.backups.commands.copies import RECOVER
from controlplane.features.exports.commands.backups import BACKUP_EXPORT
from controlplane.features.exports.commands.captures import CAPTURE
from controlplane.features.exports.commands.exports import EXPORT
from controlplane.features.imports.commands.status import BACK, COPY, START
from controlplane.features.peers.commands.arrivals import MIGRATE as PEER_MIGRATE
from controlplane.features.pool_loss.commands import POOL_FENCE
from controlplane.registry import SAGAS
from controlplane.sagas.context import Step
from shared.journals import recovery
from shared.journals.selftests import SELFTEST
from shared.model import OperationState
from tests.sim.cloud_moves.sagas import MOVES
from tests.sim.saga_faults import (
    INJECTED,
    Wrap,
    at_every_undo,
    at_step,
    both,
    cancelled_at_its_end,
    cancelled_at_once,
    fails_after_its_effect,
    fails_at_once,
    twice,
)
from tests.sim.saga_world import SETUPS, Kill, Played, play

# These need two clusters: see tests/sim/peers/test_steps.py and tests/sim/recovery.
OF_TWO = (PEER_MIGRATE, recovery.FAILOVER, recovery.MIGRATE, recovery.TEST, recovery.CLONE)
# No request begins POOL_FENCE: see tests/sim/watchdog/test_pool_loss.py.
KINDS = [kind for kind in SAGAS if kind not in (*OF_TWO, POOL_FENCE)]
STEPS = [(kind, step.name) for kind in KINDS for step in SAGAS[kind].steps]
FAILURES: dict[str, Wrap] = {"at once": fails_at_once, "after its effect": fails_after_its_effect}
# The kill comes before the answer of the commit, or when the next step has just begun.
KILLED_AFTER_S = (0.0, 0.02)
WAYS = list(product(FAILURES, KILLED_AFTER_S))
# Of imports, the short suite has the steps that act on a guest, failed and cancelled, and the
# leader's death in the two sagas that have such steps. A self-test contains most other sagas, and
# is left to the long suite, as are exports, captures, a watchdog's test, the recovery of a
# backup target, the helper of a backup and moves to clouds, which have stories.
IMPORTS = (COPY, START, BACK)
LONG = (SELFTEST, EXPORT, BACKUP_EXPORT, CAPTURE, WATCHDOG_TEST, RECOVER, BROWSE, *MOVES)
SHORT_STEPS = ((START, "stop"), (START, "use"), (BACK, "stop"), (BACK, "start"))
SHORT_KILLS = ((START, 0.0), (BACK, 0.0))


def case(kind: str, *values: object, short: bool = True, short_import: bool = False) -> Any:
    """Return the parameters of a test; it belongs to the long suite unless it is short."""
    is_short = short_import if kind in IMPORTS else short and kind not in LONG
    return pytest.param(kind, *values, marks=() if is_short else pytest.mark.long)


# All ways at all steps take minutes. The short suite has one at each step, by turns.
INTERRUPTED_UNDOS = [
    case(*step, *way, short=way == WAYS[number % len(WAYS)])
    for number, step in enumerate(STEPS)
    for way in WAYS
]
KILLS = [case(*kill, short_import=kill in SHORT_KILLS) for kill in product(KINDS, KILLED_AFTER_S)]

plain = cache(play)
each_step = pytest.mark.parametrize(("kind", "step"), [case(*step) for step in STEPS])
each_step_with_imports = pytest.mark.parametrize(
    ("kind", "step"), [case(*step, short_import=step in SHORT_STEPS) for step in STEPS]
)
each_failure = pytest.mark.parametrize("failure", FAILURES)


@pytest.fixture(autouse=True)
def _impatient_helpers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.browse.helper.IDLE_LIMIT_S", 20.0)


def test_every_saga_has_a_setup() -> None:
    assert SETUPS.keys() == set(KINDS)


@pytest.mark.parametrize("kind", KINDS)
def test_a_saga_that_nothing_disturbs_succeeds(kind: str) -> None:
    assert plain(kind).ended.state is OperationState.SUCCEEDED


@each_step
def test_an_action_may_be_called_twice(kind: str, step: str) -> None:
    assert play(kind, at_step(kind, step, twice)).end == plain(kind).end


@each_failure
@each_step_with_imports
def test_a_step_that_fails_is_undone_with_all_before_it(kind: str, step: str, failure: str) -> None:
    check_failed(step, play(kind, at_step(kind, step, FAILURES[failure])))


@each_failure
@each_step
def test_an_undo_may_be_called_twice(kind: str, step: str, failure: str) -> None:
    fails = at_step(kind, step, FAILURES[failure])

    assert play(kind, both(fails, at_every_undo(kind, twice))).end == play(kind, fails).end


@pytest.mark.parametrize(("kind", "after_s"), KILLS)
def test_new_leader_continues_a_saga_after_every_commit(kind: str, after_s: float) -> None:
    for commit in range(1, plain(kind).commits + 1):
        resumed = play(kind, kill=Kill(commit, after_s))
        assert resumed.killed, commit
        assert resumed.end == plain(kind).end, commit


@pytest.mark.parametrize(("kind", "step", "failure", "after_s"), INTERRUPTED_UNDOS)
def test_new_leader_continues_an_undo_after_every_commit(
    kind: str, step: str, failure: str, after_s: float
) -> None:
    fails = at_step(kind, step, FAILURES[failure])
    failed = play(kind, fails)
    for commit in range(1, failed.commits + 1):
        resumed = play(kind, fails, Kill(commit, after_s))
        assert resumed.killed, commit
        # While nobody led, a step may have come to its end for good. Or the only failure has
        # happened to a leader that died before it could record it.
        goes_on = resumed.turned or (failed.undid and not resumed.undid)
        assert resumed.end == (plain(kind) if goes_on else failed).end, commit


@each_step_with_imports
def test_a_saga_can_be_cancelled_until_its_point_of_no_return(kind: str, step: str) -> None:
    for cancelled in (cancelled_at_once, cancelled_at_its_end):
        accepted: list[bool] = []
        outcome = play(kind, at_step(kind, step, cancelled(accepted)))
        assert accepted == [not is_past_return(kind, step)]
        if outcome.turned or is_past_return(kind, step):
            assert outcome.end == plain(kind).end
        else:
            outcome.check_undone(OperationState.CANCELLED)


def check_failed(step: str, outcome: Played) -> None:
    """Assert that a failure was undone, unless the step had come to its end for good."""
    kind = outcome.ended.kind
    if outcome.turned or is_past_return(kind, step):
        assert outcome.end == plain(kind).end
        return
    outcome.check_undone(OperationState.FAILED)
    assert outcome.ended.error == INJECTED


def is_past_return(kind: str, name: str) -> bool:
    """Return whether a step starts only after a step that cannot be undone."""
    steps: tuple[Step, ...] = SAGAS[kind].steps
    before = steps[: SAGAS[kind].names.index(name)]
    return any(each.no_return for each in before)
