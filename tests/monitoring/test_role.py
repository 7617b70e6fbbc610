"""Has the role `monitoring` write configurations, which promtool and amtool check."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from controlplane.features.alerts.rules import RULE_BY_NAME
from standalone.ports import free_ports
from tests.bench.rigs.served_apps import write_certificate
from tests.monitoring.processes import alertmanager, play_configuration
from tests.monitoring.webhook import Webhook

# By default a message has at most ALERTS_MAX of them.
STORM, ALERTS_MAX = 300, 100
MESSAGE_LIMIT_S = 20.0
REPLICAS = {"kvm1": "10.0.0.11", "kvm2": "FD00:0::12"}
MAIL = {"name": "team", "email_configs": [{"to": "ada@example.com"}]}
PAGER = {"name": "pager", "webhook_configs": [{"url": "https://example.com/", "max_alerts": 5}]}
SETTINGS: dict[str, Any] = {
    "monitoring_receivers": [MAIL, PAGER],
    "monitoring_routes": [{"receiver": "pager", "matchers": ['severity="critical"']}],
    "monitoring_global": {"smtp_smarthost": "mail.example.com:587", "smtp_from": "a@example.com"},
    "monitoring_docs_url": "https://docs.example.com",
    "monitoring_scrape_configs": [
        {"job_name": "switches", "static_configs": [{"targets": ["10.0.0.1:9100"]}]}
    ],
}


@pytest.fixture
def ca(tmp_path: Path) -> Path:
    write_certificate(tmp_path)
    return tmp_path / "ca.crt"


def play(directory: Path, ca: Path, **changes: Any) -> subprocess.CompletedProcess[str]:
    return play_configuration(directory, REPLICAS, "token", ca, **(SETTINGS | changes))


def test_monitoring_role_writes_the_operators_settings_into_valid_files(
    tmp_path: Path, ca: Path
) -> None:
    done = play(tmp_path, ca)
    assert done.returncode == 0, done.stdout
    found = {
        name: yaml.safe_load((tmp_path / f"{name}.yml").read_text())
        for name in ("prometheus", "alertmanager", "novacron.rules")
    }
    mail, pager = found["alertmanager"]["receivers"]
    assert mail["email_configs"] == [{"to": "ada@example.com", "send_resolved": True}]
    assert pager["webhook_configs"][0]["max_alerts"] == 5
    replicas, agents, _, switches = found["prometheus"]["scrape_configs"]
    targets = [group["targets"] for group in replicas["static_configs"]]
    assert targets == [["10.0.0.11:8443"], ["[fd00::12]:8443"]]
    assert len(agents["http_sd_configs"]) == len(REPLICAS)
    assert switches["job_name"] == "switches"
    alerts = [rule for rule in found["novacron.rules"]["groups"][0]["rules"] if "alert" in rule]
    assert alerts
    for rule in alerts:
        assert rule["annotations"]["runbook_url"].startswith("https://docs.example.com/runbooks/")


def test_a_storm_is_one_message_for_each_rule(tmp_path: Path, ca: Path) -> None:
    def alerts(rule: str, count: int) -> list[dict[str, Any]]:
        name = RULE_BY_NAME[rule].alert_name
        return [{"labels": {"alertname": name, "node": f"n{i}"}} for i in range(count)]

    (port,) = free_ports(1)
    with Webhook() as hook:
        receivers = [{"name": "hook", "webhook_configs": [{"url": hook.url}]}]
        changes = {"monitoring_receivers": receivers, "monitoring_routes": []}
        done = play(tmp_path, ca, monitoring_group_wait="1s", **changes)
        assert done.returncode == 0, done.stdout
        with alertmanager(tmp_path, port) as running:
            storm = alerts("node_silent", STORM) + alerts("memory_pressure", STORM)
            running.post("api/v2/alerts", [*alerts("nodes_silent", 1), *storm])
            hook.wait_for(lambda _: len(hook.messages) > 1, MESSAGE_LIMIT_S)
        # The alert about many nodes hides those of each node.
        sizes = sorted((len(m.body["alerts"]), m.body["truncatedAlerts"]) for m in hook.messages)
        assert sizes == [(1, 0), (ALERTS_MAX, STORM - ALERTS_MAX)]


def test_a_faulty_setting_is_named_and_leaves_the_old_file(tmp_path: Path, ca: Path) -> None:
    (tmp_path / "alertmanager.yml").write_text("old")
    done = play(tmp_path, ca, monitoring_routes=[{"receiver": "nobody-known"}])
    assert done.returncode != 0
    assert 'undefined receiver \\"nobody-known\\"' in done.stdout.replace("\n", " ")
    assert (tmp_path / "alertmanager.yml").read_text() == "old"
