"""Alert rules find faults in time, and nothing else."""

from __future__ import annotations

import pytest

from controlplane.features.alerts.evaluator import RuleEvaluator
from controlplane.features.alerts.rules import RULE_BY_NAME, RULES, hiding
from controlplane.telemetry.figure_table import FigureTable
from shared.catalog.alert_rule import Reduction
from tests.source_tree import ROOT
from tests.worlds.features.alerting.scenarios import SCENARIOS
from tests.worlds.features.alerting.series import judged

RUNBOOKS = ROOT / "docs" / "runbooks"


@pytest.mark.parametrize(
    "name", [name for name, each in SCENARIOS.items() if not each.only_prometheus]
)
def test_a_replica_finds_faults_in_time(name: str) -> None:
    scenario = SCENARIOS[name]

    found = judged(scenario)

    assert {minute: set(alerts) for minute, alerts in found.items()} == scenario.fires


def test_a_rule_hides_alerts_of_the_same_object() -> None:
    """Alertmanager compares the labels that both have; so a hiding rule has none of its own."""
    for rule in RULES:
        if rule.hidden_by:
            assert set(RULE_BY_NAME[rule.hidden_by].by) <= set(rule.by)

    assert hiding(RULE_BY_NAME["node_silent"], ("n1",)) == ("nodes_silent", ())
    assert hiding(RULE_BY_NAME["pool_fills"], ("n1", "san")) == ("pool_full", ("n1", "san"))
    assert hiding(RULE_BY_NAME["no_leader"], ()) is None


def test_a_rule_has_one_limit_and_a_window_if_it_needs_one() -> None:
    for rule in RULES:
        assert (rule.above is None) != (rule.below is None), rule.name
        needs_window = rule.reduction in (Reduction.MEAN, Reduction.RISE, Reduction.FORECAST)
        assert bool(rule.window_s) == needs_window, rule.name


def test_alert_text_leaves_out_an_empty_node_name() -> None:
    rule = RULE_BY_NAME["pool_full"]

    assert rule.text({"node": "n1", "pool": "ssd"}, 0).startswith("Pool ssd of n1 is full")
    assert rule.text({"node": "", "pool": "{san}"}, 0).startswith("Pool {san} is full")


def test_judge_skips_a_rule_until_its_window_is_filled() -> None:
    """Otherwise a restart would end alerts that go on."""
    judge = RuleEvaluator()
    writes = {"novacron_foreign_writes_total": FigureTable((), {(): 0.0})}

    judge.evaluate({}, 0.0)
    assert judge.judged == frozenset()
    for minute in range(60):
        judge.evaluate(writes, 60.0 * minute)
        assert "foreign_writes" not in judge.judged
    judge.evaluate(writes, 3600.0)
    assert judge.judged == {"foreign_writes"}
