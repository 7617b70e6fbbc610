"""Tests `novacron demo`: the data of each page, the suggested commands, and the saved login."""

from __future__ import annotations

import asyncio
import re
import socket
import subprocess
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from agent.simulated.watchdog import WatchdogNetwork
from controlplane.cli.core.context import (
    ClientContext,
    ConfigFile,
    config_path,
    effective_context,
    load_config,
    save_config,
)
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.terminal import Terminal
from standalone.demo.clock import DemoClock, SkippingLoop
from standalone.demo.command import run, temporary_login
from standalone.demo.topics.watchdogs import DemoWatchdog
from standalone.simulated_node import Plug
from tests.worlds.integration.demo_process import Demo, running_demo

LISTS = (
    "nodes",
    "metrics",
    "volumes",
    "networks",
    "security-groups",
    "routers",
    "floating-ips",
    "images",
    "templates",
    "flavors",
    "ssh-keys",
    "backups",
    "backup-plans",
    "deleted-vms",
    "standbys",
    "placement-rules",
    "events",
    "migrations",
    "audit-records",
    "imports",
    "alert-routes",
    "webhooks",
    "event-sinks",
    "users",
    "service-accounts",
)
REAL = ClientContext(endpoints=("https://127.0.0.1:1",), token="nck_key-real")
SAMPLE = ClientContext(endpoints=("https://127.0.0.1:8443",), token="nck_key-sample1")


def get(demo: Demo, path: str) -> Any:
    return demo.api.get(path, headers={"X-Novacron-Tenant": "*"}).raise_for_status().json()


def test_every_page_has_data_until_ctrl_c(tmp_path: Path) -> None:
    with running_demo(tmp_path) as demo:
        assert [name for name in LISTS if not get(demo, name)["items"]] == []
        assert len(get(demo, "vms")["items"]) == 38
        assert get(demo, "vms/tickets")["spec"]["container"]["mounts"]
        assert get(demo, "templates/shop-web")["spec"]["nics"][0]["groups"] == ["web", "admin"]
        assert get(demo, "clouds/amazon")["limits"][0]["vms"] == 2
        assert get(demo, "cluster")["cell"] == "sample"
        merge = get(demo, "vms/erp/snapshots")["merge"]
        assert 0 < merge["bytes_done"] < merge["bytes_total"]
        (clone,) = [op for op in get(demo, "operations?kind=vm.clone")["items"] if op["copied"]]
        assert 0 < clone["copied"]["bytes_sent"] < clone["copied"]["bytes_read"]
        check_health(demo)
        check_history(demo)
        check_schedules(demo)
        check_backup_files(demo)
        check_live_changes(demo)
        check_watchdogs(demo)
        check_encryption(demo)
        assert [run["state"] for run in get(demo, "maintenance-runs")["items"]] == ["succeeded"]
        assert needing_reboot(demo) == {"n2", "n4"}
        check_member_cell(demo)
        check_peer(demo)
        check_restored_source(demo)
        user, password = re.findall(r"log in as (\w+) with the password (\w+)", demo.output)[0]
        del demo.api.headers["Authorization"]
        login = demo.api.post("sessions", json={"user": user, "password": password}).json()
        demo.api.headers["Authorization"] = f"Bearer {login['access_token']}"
        check_federation(demo)
        check_restore_review(demo, password)

    assert load_config(config_path(demo.environ)) == ConfigFile()
    assert [path.name for path in tmp_path.iterdir()] == [".config"]


def check_schedules(demo: Demo) -> None:
    events = get(demo, "events?object=shop-staging&last=100")["items"]
    assert {"schedule office"} <= {event["by"] for event in events}
    since = datetime.now(UTC) - timedelta(days=5)
    starts = [event["at"] for event in events if event["kind"] == "vm.running"]
    assert datetime.fromisoformat(max(starts)) > since
    assert len(get(demo, "vms/wiki/snapshots")["items"]) >= 3


def check_backup_files(demo: Demo) -> None:
    files = f"backups/{get(demo, 'backups?vm=files')['items'][0]['id']}/files"
    system = get(demo, files)["file_systems"][1]["path"]
    assert [item["name"] for item in get(demo, f"{files}?path={system}/home")["items"]] == ["alice"]
    assert demo.api.get(f"{files}/content?path={system}/etc/fstab").text.startswith("LABEL=root")


def check_live_changes(demo: Demo) -> None:
    vms = {vm["name"]: vm["spec"] for vm in get(demo, "vms")["items"]}
    assert vms["ftp-legacy"]["nics"][0]["link"] == "down"
    assert [nic["network"] for nic in vms["monitoring"]["nics"]] == ["office", "dmz"]
    assert vms["shop-cache"]["memory_mib"] == 10 * 1024
    assert vms["dns-1"]["ha"]["start_delay_s"] == 60
    assert vms["dns-2"]["nics"][0]["virtual_ips"] == ["10.0.10.53"]
    assert (vms["notebook-1"]["cpu_limit"], vms["files"]["nics"][0]["mbit_per_s"]) == (1.5, 500)
    assert get(demo, "tenants/analytics")["share_memory"]
    assert get(demo, "nodes/n1")["inventory"]["migration"]["network_address"] == "n1.migration"
    ksm = get(demo, "nodes/n1/ksm")
    assert (ksm["running"], ksm["still_mergeable"]) == (True, [])
    assert get(demo, "vms/erp")["status"]["node_name"] in ("n1", "n3")


def check_encryption(demo: Demo) -> None:
    key = get(demo, "tenants/hr/key")
    assert (key["encrypted_vms"], key["encrypted_volumes"], key["backed_up"]) == (1, 1, True)
    assert [data["name"] for data in key["in_clear"]] == ["timesheets"]
    command = ["novacron", "--tenant", "hr", "vm", "encrypt", "timesheets"]
    subprocess.run(command, env=demo.environ, check=True, timeout=60)
    assert get(demo, "tenants/hr/key")["encrypted_vms"] == 2


def needing_reboot(demo: Demo) -> set[str]:
    return {node["name"] for node in get(demo, "nodes")["items"] if node["needs_reboot"]}


def check_watchdogs(demo: Demo) -> None:
    watchdogs = [get(demo, f"nodes/n{number}")["watchdog"] for number in (1, 2, 3, 4)]
    assert [bool(own["tested_at"]) and own["enabled"] for own in watchdogs] == [True] * 3 + [False]
    assert watchdogs[0]["partners"]


def check_member_cell(demo: Demo) -> None:
    deadline_s, headers = time.monotonic() + 60, {"X-Novacron-Cell": "rome"}
    while (nodes := demo.api.get("nodes", headers=headers)).is_error:
        assert time.monotonic() < deadline_s, nodes.text
        time.sleep(0.1)


def check_peer(demo: Demo) -> None:
    script = "novacron --tenant analytics peer migrate rome etl-rome-2 --dry-run"
    plans = [
        subprocess.run(line.split(), env=demo.environ, capture_output=True, text=True, check=False)
        for line in (script, f"{script} --pool default=ceph")
    ]
    assert [plan.returncode for plan in plans] == [0, 1]
    assert "(address_in_use)" in plans[0].stdout
    assert "(ceph_destination)" in plans[1].stdout


def check_recovery_plan(demo: Demo) -> None:
    environ = {**demo.environ, "NOVACRON_CONTEXT": "demo"}

    def recovery(words: str) -> str:
        command = f"novacron --tenant analytics {words}".split()
        return subprocess.check_output(command, env=environ, text=True)

    deadline_s = time.monotonic() + 60
    while "2 current" not in recovery("recovery ls"):
        assert time.monotonic() < deadline_s, recovery("recovery show shop")
    assert "passed its test" in recovery("recovery test shop --for 5m --network data=drill")
    assert "2 of 2 VMs started" in recovery("recovery show shop")
    assert re.search(r"shop-db-rome +Standby", recovery("vm ls"))
    recovery(f"vm rm --purge --yes {recovery('vm ls -l recovery-test=shop -o name')}")
    assert "cloned from" in recovery("recovery clone shop-db-rome saved")


def check_federation(demo: Demo) -> None:
    deadline_s, cells = time.monotonic() + 60, set()
    while cells != {"berlin", "rome"}:
        assert time.monotonic() < deadline_s, f"the member sees only the VMs of {cells}"
        cells = {vm["cell"] for vm in demo.api.get("federation/vms").json()["items"]}
        time.sleep(0.1)


def check_restore_review(demo, password):
    login = demo.api.post("sessions", json={"user": "auditor", "password": password}).json()
    headers = {"Authorization": f"Bearer {login['access_token']}", "X-Novacron-Cell": "rome"}
    deadline_s = time.monotonic() + 60
    while (review := demo.api.get("cluster/restore-review", headers=headers)).is_error:
        assert time.monotonic() < deadline_s, review.text
        time.sleep(0.1)
    assert [action["action"] for action in review.json()["actions"]] == ["shut down", "delete"]


def check_restored_source(demo: Demo) -> None:
    """The hub learns of the member's restore with its next call."""
    deadline_s = time.monotonic() + 60
    while True:
        findings = {item["code"]: item["verdict"] for item in get(demo, "findings")["items"]}
        if "recovery_not_replicated" in findings or time.monotonic() > deadline_s:
            break
        time.sleep(0.3)
    assert findings["recovery_not_replicated"] == "warning"


def check_health(demo: Demo) -> None:
    firing = {alert["rule"] for alert in get(demo, "alerts")["items"] if not alert["resolved_at"]}
    assert not firing & {"clock_off", "backup_overdue"}
    findings = {item["code"]: item["verdict"] for item in get(demo, "findings")["items"]}
    assert findings["backup_one_target"] == "warning"
    assert findings["hardware_worn"] == "warning"
    assert "failed" not in findings.values()
    assert get(demo, "operations?state=failed")["items"] == []
    assert [pool["status"]["state"] for pool in get(demo, "pools")["items"]] == ["ready"] * 4
    contents = get(demo, "pools/ceph/contents")
    assert (contents["consumer_count"], contents["orphans"], contents["unchecked"]) == (4, [], [])
    (balancer,) = get(demo, "load-balancers")["items"]
    backends = [(backend["state"], backend["blocked"]) for backend in balancer["backends"]]
    assert (backends, balancer["warnings"]) == ([("healthy", False)] * 2, [])
    (group,) = get(demo, "vm-groups")["items"]
    assert (group["ready_members"], group["problem"], group["warnings"]) == (2, "", [])
    assert group["versions"][0]["proven"]
    backups = get(demo, "backup-summary")
    assert backups["backed_up"] == backups["planned"] > 20
    # In the hour after the plan's time, tonight's backup is newer than the unusual one.
    newest = get(demo, "backups?vm=files")["items"][:3]
    unusual, held = newest[:2] if newest[0]["judgement"]["verdict"] == "unusual" else newest[1:]
    assert (unusual["judgement"]["verdict"], held["held_by"]) == ("unusual", unusual["id"])
    assert held["off_site"]


def check_history(demo: Demo) -> None:
    advice = {item["object_name"]: item["kind"] for item in get(demo, "recommendations")["items"]}
    assert advice == {
        "ci-runner": "too_small",
        "wiki": "too_large",
        "ftp-legacy": "idle",
        "crm-trial": "off",
        "old-exports": "unattached",
    }
    memory = get(demo, "forecasts")["forecasts"][0]
    assert memory["horizon_days"] >= 90
    assert memory["past"][0] < memory["past"][90] < memory["past"][-1]
    costs = get(demo, f"costs?month={datetime.now(UTC) - timedelta(days=62):%Y-%m}")
    assert (len(costs["lines"]), costs["gaps"], costs["is_final"]) == (2, [], True)
    assert float(costs["total"]) > 1000
    assert demo.api.post("rebalances?dry_run=true", json={}).json()["moves"]
    for path in ("vms/erp/metrics", "vms/erp/metrics?since=30d", "nodes/n1/metrics?since=1d"):
        cpu = demo.api.get(path).json()["series"]["cpu_percent"]
        assert min(cpu) > 0
        assert len(set(cpu)) > 50


@pytest.mark.long
def test_the_printed_commands_work_beside_a_real_login(tmp_path: Path) -> None:
    save_config(config_path({"HOME": str(tmp_path)}), ConfigFile("prod", {"prod": REAL}))
    with running_demo(tmp_path) as demo:
        script = demo.output.partition("another terminal:")[2]
        subprocess.run(
            ("sh", "-ec", script), env=demo.environ, cwd=tmp_path, check=True, timeout=300
        )

        assert demo.api.get("vms/web-2").is_success
        assert get(demo, "images/web-root")["from_vm"]["cleaned"]
        assert (tmp_path / "web-1.ova").is_file()
        assert needing_reboot(demo) == set()
        (migration,) = get(demo, "operations?kind=vm.peer_migrate")["items"]
        assert get(demo, f"vms/{migration['target']}")["status"]["addresses"][0] == "10.8.0.50"
        check_recovery_plan(demo)


def test_a_stall_does_not_advance_a_watchdog_daemons_clock() -> None:
    clock = DemoClock(timedelta())

    async def stall() -> float:
        watchdog = DemoWatchdog(WatchdogNetwork(), "n1", Plug())
        watchdog.boot("boot-1")
        clock.skipped_s += 3600
        return watchdog.now()

    with asyncio.Runner(loop_factory=lambda: SkippingLoop(clock)) as runner:
        assert 0 < runner.run(stall()) < 20


def test_a_busy_port_is_refused_with_a_remedy(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(CliError) as refused:
        run(Terminal(), {"HOME": str(tmp_path)}, other.getsockname()[1])

    assert "is in use" in str(refused.value)
    assert "--port 0" in refused.value.hint


def test_a_real_context_keeps_its_name_and_stays_current(tmp_path: Path) -> None:
    environ, before = {"HOME": str(tmp_path)}, ConfigFile("demo", {"demo": REAL})
    save_config(config_path(environ), before)

    with temporary_login({**environ, "NOVACRON_TOKEN": "real"}, SAMPLE) as (unset, export):
        assert effective_context(environ) == REAL
        assert effective_context(environ, "demo-2") == SAMPLE

    assert unset == "unset NOVACRON_TOKEN"
    assert export == "export NOVACRON_CONTEXT=demo-2"
    assert load_config(config_path(environ)) == before


def test_the_context_of_a_killed_demo_is_replaced(tmp_path: Path) -> None:
    environ = {"HOME": str(tmp_path)}
    stale = ClientContext(endpoints=SAMPLE.endpoints, token="nck_key-sample0")
    save_config(config_path(environ), ConfigFile("demo", {"demo": stale}))

    with temporary_login(environ, SAMPLE) as selection:
        assert (selection, effective_context(environ)) == ([], SAMPLE)
