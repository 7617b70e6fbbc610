"""Runs `novacron cluster selftest` with real guests: on sound nodes, and behind a firewall."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator

import pytest

from controlplane.cli.core.client import path_of
from tests.lab import network
from tests.lab.novacron import COMMAND_LIMIT_S, NOVACRON, Novacron
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.backup_cell import BackupCell, backup_cell
from tests.lab.state import anchor_program

pytestmark = pytest.mark.lab

COMMAND = ("cluster", "selftest")


@pytest.fixture(scope="module")
def cell() -> Iterator[BackupCell]:
    with backup_cell() as built:
        yield built


def assert_nothing_is_left(cell: BackupCell) -> None:
    for kind in ("vms", "images"):
        assert cell.api.client.collect(path_of(kind)).items == ()
    for node in cell.lab.nodes:
        assert virsh(node, "list", "--all", "--name").split() == []
        for pool in ("default", "shared"):
            virsh(node, "pool-refresh", pool)
            assert "vm-" not in virsh(node, "vol-list", pool)


@pytest.mark.parametrize("pool", ["default", pytest.param("shared", marks=pytest.mark.long)])
def test_every_check_passes(cell: BackupCell, pool: str) -> None:
    novacron = Novacron(cell.lab.state())

    printed = novacron(*COMMAND, "--node", "n1", "--pool", pool)

    assert re.search(rf"^n1 +{pool}( +\d+\.\ds){{10}}$", printed, re.MULTILINE), printed
    assert_nothing_is_left(cell)
    report = novacron(*COMMAND, "--show", "last", "-o", "json")
    assert [node["name"] for node in json.loads(report)["nodes"]] == ["n1", "n2"]
    assert cell.passphrase not in report
    assert novacron.environ["NOVACRON_TOKEN"] not in report


@pytest.mark.long
@pytest.mark.parametrize(
    ("ports", "verdict"), [("49152-49215", "reject"), ("49152-49215", "drop"), ("8445", "drop")]
)
def test_a_blocked_migration_port_fails_with_its_remedy(
    cell: BackupCell, ports: str, verdict: str
) -> None:
    source, destination = cell.lab.nodes
    anchor = cell.lab.link.pid_of(anchor_program(destination.name))
    network.block_ports(anchor, source.address, ports, verdict)
    try:
        done = subprocess.run(
            (*NOVACRON, *COMMAND, "--node", "n1", "--pool", "default"),
            env=Novacron(cell.lab.state()).environ,
            capture_output=True,
            text=True,
            timeout=COMMAND_LIMIT_S,
            check=False,
        )
    finally:
        network.heal(anchor)

    assert done.returncode == 1, done.stdout + done.stderr
    assert "FAILED: migrate to n2 on n1/default" in done.stdout
    assert "remedy: allow TCP ports 8445 and 49152 to 49215 from n1 to n2" in done.stdout
    assert "9 passed, 1 failed, 0 skipped" in done.stdout
    assert_nothing_is_left(cell)
