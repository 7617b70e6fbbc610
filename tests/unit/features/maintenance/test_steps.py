"""The next step of a node's update, for each stage."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.features.maintenance.steps import AWAY, NO_TERMINAL, Act, Facts, next_step
from shared.parts.cluster.maintenance import CommandState, NodeMaintenance, UpdateStage
from shared.records.maintenance import RunOptions, RunState
from tests.worlds.core.world import BORN

# Each word of a case changes a run that has a command and a terminal, on a connected node.
WORDS: dict[str, dict[str, Any]] = {
    "stopped": {"state": RunState.STOPPED},
    "cancelled": {"state": RunState.CANCELLED},
    "detached": {"is_attached": False},
    "unheard": {"is_heard": False},
    "person": {"has_command": False, "is_attached": False},
    "check": {"has_check": True},
    "checked": {"has_check": True, "is_checked": True},
    "late": {"waited_s": 1201},
    "later": {"waited_s": 1501},
    "early": {"waited_s": 59},
    "away": {"is_connected": False},
    "lost": {"is_connected": False, "away_s": 1201},
    "off": {"is_connected": False, "is_off": True},
    "draining": {"is_draining": True},
    "undrained": {"drain_error": "no capacity"},
    "newcomer": {"has_new_stays": True, "strays": "stray"},
    "operation": {"other_operation": "fence"},
    "blocker": {"blocker": "pinned"},
    "stray": {"strays": "stray"},
    "stuck": {"blocked_s": 1201},
    "job": {"jobs": "job", "is_in_use": True},
    "guest": {"must_stop": True, "is_in_use": True},
    "ending": {"stopping": "ending", "is_in_use": True},
    "empty": {"is_evacuated": True},
    "repeated": {"is_evacuated": True, "is_touched": True},
    "quorum": {"control_plane": "quorum"},
    "leader": {"hosts_leader": True},
    "reelected": {"hosts_leader": True, "step_downs": 3},
    "armed": {"watchdog": "armed"},
    "started": {"command": CommandState.STARTED},
    "done": {"command": CommandState.SUCCEEDED},
    "unbooted": {"old_boot": "boot-1"},
    "booted": {"old_boot": "boot-1", "has_new_boot": True},
    "lacking": {"lacks": "pool"},
    "fresh": {"healthy_s": 1},
    "interrupted": {"is_interrupted": True},
}
CASES: list[tuple[str, Act, str]] = [
    ("checking", Act.EVACUATE, ""),
    ("checking person", Act.EVACUATE, ""),
    ("checking check", Act.WAIT, "--check"),
    ("checking checked", Act.EVACUATE, ""),
    ("checking detached late", Act.WAIT, NO_TERMINAL),
    ("checking blocker", Act.GIVE_UP, "pinned"),
    ("checking operation", Act.WAIT, "fence"),
    ("checking operation late", Act.GIVE_UP, "fence"),
    ("checking quorum", Act.WAIT, "quorum"),
    ("checking quorum late", Act.STOP_RUN, "quorum"),
    ("checking stopped", Act.PUT_BACK, ""),
    ("evacuating", Act.CLOSE, ""),
    ("evacuating draining late", Act.WAIT, ""),
    ("evacuating draining lost", Act.CANCEL_DRAIN, ""),
    ("evacuating draining cancelled", Act.CANCEL_DRAIN, ""),
    ("evacuating cancelled", Act.PUT_BACK, ""),
    ("evacuating off", Act.GIVE_UP, "unreachable"),
    ("evacuating lost undrained", Act.GIVE_UP, "unreachable"),
    ("evacuating undrained stray", Act.GIVE_UP, "no capacity"),
    ("evacuating undrained newcomer", Act.EVACUATE, ""),
    ("evacuating stray", Act.EVACUATE, ""),
    ("evacuating job late away", Act.WAIT, "job"),
    ("evacuating operation late", Act.WAIT, "fence"),
    ("evacuating operation stuck", Act.GIVE_UP, "fence"),
    ("ready", Act.SUSPEND_HA, ""),
    ("ready away", Act.WAIT, AWAY),
    ("ready empty lost", Act.STOP_RUN, AWAY),
    ("ready stray", Act.EVACUATE, ""),
    ("ready empty stray stuck", Act.GIVE_UP, "stray"),
    ("ready guest", Act.BEGIN_STOPPING, ""),
    ("ready guest blocker", Act.GIVE_UP, "pinned"),
    ("ready guest unheard", Act.WAIT, ""),
    ("ready guest detached", Act.WAIT, NO_TERMINAL),
    ("ready guest check", Act.WAIT, "--check"),
    ("ready guest checked detached", Act.CHECK_AGAIN, ""),
    ("ready guest quorum late", Act.STOP_RUN, "quorum"),
    ("ready guest armed", Act.WAIT, "armed"),
    ("ready guest leader", Act.STEP_DOWN, ""),
    ("ready guest reelected", Act.STOP_RUN, "no other replica"),
    ("ready empty unheard", Act.BEGIN_STOPPING, ""),
    ("stopping guest", Act.STOP_GUESTS, ""),
    ("stopping guest later", Act.GIVE_UP, "not stopped in time"),
    ("stopping ending late", Act.WAIT, "ending"),
    ("stopping ending cancelled", Act.PUT_BACK, ""),
    ("stopping", Act.SUSPEND_HA, ""),
    ("stopping away", Act.WAIT, AWAY),
    ("stopping operation", Act.WAIT, "fence"),
    ("stopping empty", Act.RELEASE, ""),
    ("stopping empty person", Act.RELEASE, ""),
    ("stopping empty away late", Act.STOP_RUN, AWAY),
    ("stopping empty armed", Act.WAIT, "armed"),
    ("stopping empty quorum", Act.WAIT, "quorum"),
    ("stopping empty leader", Act.STEP_DOWN, ""),
    ("stopping empty detached", Act.WAIT, NO_TERMINAL),
    ("stopping empty detached check", Act.CHECK_AGAIN, ""),
    ("stopping repeated operation", Act.RELEASE, ""),
    ("stopping repeated away", Act.WAIT, AWAY),
    ("stopping repeated stray stuck", Act.FAIL, "stray"),
    ("stopping repeated cancelled", Act.FAIL, "before its command was repeated"),
    ("updating", Act.WAIT, ""),
    ("updating detached", Act.BEGIN_STOPPING, ""),
    ("updating cancelled", Act.BEGIN_STOPPING, ""),
    ("updating started cancelled booted later", Act.WAIT, ""),
    ("updating started detached later", Act.WAIT, NO_TERMINAL),
    ("updating started detached cancelled", Act.INTERRUPT, ""),
    ("updating person later", Act.WAIT, "a person"),
    ("updating person cancelled", Act.INTERRUPT, ""),
    ("returning done booted", Act.UPDATED, ""),
    ("returning done booted cancelled", Act.UPDATED, ""),
    ("returning done booted check", Act.VERIFY, ""),
    ("returning done booted fresh", Act.WAIT, ""),
    ("returning done unbooted", Act.WAIT, "not rebooted"),
    ("returning done unbooted late", Act.FAIL, "not rebooted"),
    ("returning done unbooted away late", Act.FAIL, AWAY),
    ("returning done booted lacking", Act.WAIT, "pool"),
    ("returning done booted lacking late", Act.FAIL, "pool"),
    ("returning person cancelled", Act.UPDATED, ""),
    ("returning interrupted unbooted", Act.WAIT, "not rebooted"),
    ("returning interrupted unbooted late", Act.UNVERIFIED, "interrupted"),
    ("returning interrupted unbooted late lacking", Act.FAIL, "pool"),
    ("returning interrupted booted early", Act.WAIT, ""),
    ("returning interrupted booted", Act.UNVERIFIED, "interrupted"),
    ("returning interrupted unbooted guest", Act.UNVERIFIED, "runs guests"),
    ("verifying check", Act.WAIT, "--check"),
    ("verifying checked", Act.UPDATED, ""),
    ("verifying checked lacking", Act.AWAIT_RETURN, ""),
    ("verifying check cancelled", Act.UNVERIFIED, "before its check"),
    ("failed guest", Act.UNVERIFIED, "runs guests"),
    ("failed booted later", Act.WAIT, ""),
]


def facts_of(case: str) -> Facts:
    stage, *words = case.split()
    values: dict[str, Any] = {"has_command": True, "is_attached": True, "is_heard": True}
    values |= {"waited_s": 100, "healthy_s": 10}
    for word in words:
        values |= WORDS[word]

    def take(kind: Any) -> dict[str, Any]:
        return {name: values.pop(name) for name in kind.__struct_fields__ if name in values}

    jobs = values.pop("jobs", "")
    mark = NodeMaintenance(run="run", stage=UpdateStage(stage), since=BORN, **take(NodeMaintenance))
    options = RunOptions(**take(RunOptions))
    return Facts(mark=mark, options=options, jobs=jobs, **values)


@pytest.mark.parametrize(("case", "act", "why"), CASES, ids=[case for case, _, _ in CASES])
def test_next_step(case: str, act: Act, why: str) -> None:
    chosen, reason = next_step(facts_of(case))
    assert (chosen, bool(reason)) == (act, bool(why))
    assert why in reason


def test_each_act_has_a_case() -> None:
    assert {act for _, act, _ in CASES} == set(Act)
