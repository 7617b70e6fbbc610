"""The gates of `novacron apply`: planning against listing, and applying against a bare loop.

Each side is a process of its own, against a simulated cluster with the default rate limit. CPU time
is the sum of the command's and the cluster's. The bare loop sends the same requests over one
connection, with Python's standard library only.
"""

from __future__ import annotations

import json
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import yaml

from tests.bench.result import BenchResult, at_most, figure
from tests.worlds.integration.declared import Team, simulated_cluster

PLANNED_VMS = 1000
APPLIED_VMS = 100
PAIRS = 7
# The cluster finishes the previous command's work in this time.
PAUSE_S = 1.0
NOVACRON = (sys.executable, "-m", "controlplane.cli.main")
BARE_LOOP = """
import http.client, json, os, ssl, sys, uuid
host, port = os.environ["NOVACRON_ENDPOINT"].removeprefix("https://").split(":")
tls = ssl.create_default_context(cafile=os.environ["NOVACRON_CA"])
link = http.client.HTTPSConnection(host, int(port), context=tls)
def send(method, path, body=None):
    headers = {"Authorization": "Bearer " + os.environ["NOVACRON_TOKEN"]}
    headers["X-Novacron-Tenant"] = os.environ["NOVACRON_TENANT"]
    if body:
        headers |= {"Idempotency-Key": uuid.uuid4().hex, "Content-Type": "application/json"}
    link.request(method, "/api/v1" + path, body and json.dumps(body), headers)
    response = link.getresponse()
    assert response.status < 300, response.read()
    return json.load(response)
vms = json.load(open(sys.argv[1]))
send("GET", "/me"), send("GET", "/vms?limit=500")
for vm in vms:
    send("POST", "/vms?dry_run=true", vm)
for operation in [send("POST", "/vms", vm) for vm in vms]:
    assert send("GET", f"/operations/{operation['id']}?wait=30")["state"] == "succeeded"
    send("GET", f"/vms/{operation['target']}")
"""


def run() -> list[BenchResult]:
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as folder:
        return [*_planning(Path(folder, "plan")), *_applying(Path(folder, "apply"))]


def _planning(home: Path) -> list[BenchResult]:
    with simulated_cluster() as login:
        team = Team(login, home)
        # Stopped VMs cost the simulated nodes no CPU time, which would count for both sides.
        _declare(team, _vms(PLANNED_VMS, "stopped"))
        team.apply()
        listing = (*NOVACRON, "vm", "ls", "-o", "json")
        planning = (*NOVACRON, "apply", "-f", str(team.directory), "--dry-run")
        pairs = [(_run(team, listing)[0], _run(team, planning)[0]) for _ in range(PAIRS)]
    return _results("apply.plan_cpu", pairs, 3.0)


def _applying(home: Path) -> list[BenchResult]:
    vms, pairs = _vms(APPLIED_VMS, "running"), []
    for number in range(PAIRS):
        took_s = {}
        for side in ("bare", "apply") if number % 2 else ("apply", "bare"):
            with simulated_cluster() as login:
                team = Team(login, home / f"{side}-{number}").in_new_tenant()
                _declare(team, vms)
                bodies = team.directory.with_name("bodies.json")
                bodies.write_text(json.dumps(vms))
                commands = {
                    "bare": (sys.executable, "-c", BARE_LOOP, str(bodies)),
                    "apply": (*NOVACRON, "apply", "-f", str(team.directory), "--yes"),
                }
                took_s[side] = _run(team, commands[side])[1]
        pairs.append((took_s["bare"], took_s["apply"]))
    return _results("apply.create", pairs, 1.5)


def _vms(count: int, power: str) -> list[dict[str, object]]:
    return [
        {
            "name": f"web-{number}",
            "labels": {"tier": "web", "env": "prod"},
            "spec": {
                "vcpus": 1,
                "memory_mib": 256,
                "power": power,
                "boot": {"kernel": "tiny-kernel"},
                "disks": [{"name": "root", "size_gib": 1}],
            },
        }
        for number in range(count)
    ]


def _declare(team: Team, vms: list[dict[str, object]]) -> None:
    team.write(yaml.safe_dump_all({"kind": "vm", **vm} for vm in vms))


def _run(team: Team, command: tuple[str, ...]) -> tuple[float, float]:
    """Return the CPU time of a command and the cluster, and the command's duration."""

    def cpu_s() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime + time.process_time()

    time.sleep(PAUSE_S)
    before_s, began_s = cpu_s(), time.monotonic()
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    subprocess.run(command, env=team.environ, check=True, **quiet)
    return cpu_s() - before_s, time.monotonic() - began_s


def _results(name: str, pairs: list[tuple[float, float]], limit: float) -> list[BenchResult]:
    ratio = statistics.median(ours / baseline for baseline, ours in pairs)
    return [
        figure(f"{name}_baseline", statistics.median(pair[0] for pair in pairs), "s"),
        figure(name, statistics.median(pair[1] for pair in pairs), "s"),
        at_most(f"{name}_ratio", ratio, "times the baseline", limit),
    ]
