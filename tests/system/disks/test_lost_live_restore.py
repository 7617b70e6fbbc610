"""etcd is lost while a real guest runs from its backup, and the cluster's backup lacks that."""

from __future__ import annotations

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.contract.agent_guest import download_agent_guest
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults import disaster
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, CliCluster, wait_for

pytestmark = [pytest.mark.lab, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster() -> Iterator[CliCluster]:
    download_agent_guest()
    plan = LabPlan(nodes=1, vault=True, guest_agent=True)
    with Lab(plan) as lab, contextlib.closing((built := CliCluster(lab)).api):
        yield built


def test_restore_in_place_is_completed_after_its_vault_has_restarted(
    cluster: CliCluster, tmp_path: Path
) -> None:
    lab = cluster.lab
    cluster.novacron(f"vm create db --disk root=1@default {GUEST_OPTIONS}")
    blocks = NumberedBlocks(lab, cluster.api.vm("db").id)

    def write() -> int:
        blocks.start(cluster.booted("db"))
        blocks.stop(cluster.guest("db"))
        return blocks.written()

    saved, backup = write(), cluster.take_backup("db")
    assert write() > saved
    cluster.novacron("vm stop db")
    cluster.novacron(f"cluster backup {tmp_path / 'cluster'}")
    cluster.novacron(f"backup restore {backup} --over db --at-once --yes --no-wait")
    wait_for(lambda: cluster.api.vm("db").status.phase == "Running", "the guest's start")

    with lab.link.stopped(lab.vault.name):
        vault = lab.link.pid_of(lab.vault.name)
        disaster.lose_etcd(lab)
        assert disaster.restore(lab, tmp_path / "cluster").returncode == 0
    os.kill(vault, signal.SIGKILL)
    lab.start_replicas()

    wait_for(lambda: "Running" in cluster.novacron("vm ls", check=False), "the recovery")
    newest, *_ = json.loads(cluster.novacron("op ls --kind vm.restore -o json"))["items"]
    assert newest["by"] == "leader", "the restore had ended before etcd was lost"
    cluster.novacron(f"op wait {newest['id']}")
    cluster.novacron("vm stop db")
    cluster.novacron("vm start db")
    assert NumberedBlocks.count(cluster.booted("db")) == saved
    assert "before-restore" in cluster.novacron("vm snapshot ls db")
