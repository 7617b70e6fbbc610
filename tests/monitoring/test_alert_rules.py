"""Prometheus raises the same alerts as the replicas, and Alertmanager takes their inhibitions."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import yaml

from tests.reference.alert_rules import render_inhibition, render_rules
from tests.worlds.features.alerting.scenarios import SCENARIOS
from tests.worlds.features.alerting.series import as_promtool_group, judged


def test_alert_rules_give_the_same_alerts_in_prometheus(tmp_path: Path) -> None:
    (tmp_path / "rules.yml").write_text(render_rules())
    files = []
    for step_s in {scenario.step_s for scenario in SCENARIOS.values()}:
        groups = [
            as_promtool_group(name, each, {} if each.only_prometheus else judged(each))
            for name, each in SCENARIOS.items()
            if each.step_s == step_s
        ]
        content = {
            "rule_files": ["rules.yml"],
            "evaluation_interval": f"{step_s}s",
            "tests": groups,
        }
        files.append(tmp_path / f"{step_s}.yml")
        files[-1].write_text(json.dumps(content))

    check("promtool", "test", "rules", *files)


def test_alertmanager_takes_the_rules_that_hide_others(tmp_path: Path) -> None:
    config = {
        "route": {"receiver": "mail"},
        "receivers": [{"name": "mail"}],
        "inhibit_rules": yaml.safe_load(render_inhibition()),
    }
    (tmp_path / "alertmanager.yml").write_text(json.dumps(config))

    check("amtool", "check-config", tmp_path / "alertmanager.yml")


def check(*command: str | Path) -> None:
    """Run a program that says whether files are right."""
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
