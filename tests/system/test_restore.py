"""etcd is lost under real guests, and a backup of earlier restored: none of them notices.

Witnesses outside the product watch every QEMU, and what the guests say all the time.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from controlplane.cli.core.client import path_of
from controlplane.cli.vm.state import node_of
from sdk.views.cluster import ClusterView
from tests.lab.cluster import LabPlan
from tests.lab.faults import disaster
from tests.lab.novacron import Novacron
from tests.lab.scenarios.migration_cell import MigrationCell, complaints, speaking_vm

pytestmark = pytest.mark.lab

COMMAND_LIMIT_S = 60.0
VMS = {"moves": "shared", "stays": "shared", "goes": "default"}


@pytest.fixture(scope="module")
def cell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MigrationCell]:
    with MigrationCell(tmp_path_factory.mktemp("cell"), LabPlan(nodes=3)) as cell:
        yield cell


def test_guests_run_on_through_a_loss_of_etcd_and_win_over_the_backup(
    cell: MigrationCell, tmp_path: Path
) -> None:
    trial = cell.trial
    cell.create(*(speaking_vm(name, pool=pool) for name, pool in VMS.items()))
    backup = tmp_path / "cell.backup"
    novacron(cell, "cluster", "backup", str(backup))
    novacron(cell, "vm", "move-disk", "moves", "data", "--pool", "default")
    moved(cell)
    assert trial.api.wait(trial.api.delete_vm("goes", purge=True)).state == "succeeded"
    cell.create(speaking_vm("new", pool="default"))
    guests = [trial.api.vm(name) for name in ("moves", "stays", "new")]

    with cell.witness() as witness:
        since, began = witness.now(), trial.witness.now()
        disaster.lose_etcd(cell.lab)
        restored = disaster.restore(cell.lab, backup)
        assert restored.returncode == 0, restored.stderr
        cell.lab.start_replicas()
        seen = recovered(cell)
        for vm in guests:
            cell.speaks(vm)
        ended = trial.witness.now()
        for vm in guests:
            assert trial.witness.account().same_process(vm.id, began, ended), vm.name
            account = witness.account(vm.id)
            boots = {pulse.boot for pulse in account.pulses if pulse.at < since}
            assert complaints(account, len(boots), since) == [], vm.name
    # On its way from node to node a guest has a process on both: that was before.
    doubles = trial.witness.account().doubles({vm.id for vm in guests})
    assert [twice for twice in doubles if began <= twice[0] <= ended] == []

    assert seen.epoch == int(restored.stdout)
    assert seen.restore is not None
    assert (seen.restore.unproven, seen.restore.unrecorded) == (0, 1)
    found = {vm.name: (vm.status.phase, node_of(vm)) for vm in trial.api.vms()}
    assert found.keys() == VMS.keys()
    assert found["moves"] == ("Running", node_of(guests[0]))
    assert trial.api.vm("moves").spec.disks[0].pool == "default"
    assert found["stays"] == ("Running", node_of(guests[1]))
    assert found["goes"][0] == "Stopped"
    # What was restored is as good as new.
    assert moved(cell) != node_of(guests[0])


def moved(cell: MigrationCell) -> str:
    """Move a guest live; return where it is then."""
    api = cell.trial.api
    ended = api.wait(api.act("moves", "migrate"))
    assert ended.state == "succeeded", ended
    vm = api.vm("moves")
    cell.speaks(vm)
    return node_of(vm)


def recovered(cell: MigrationCell) -> ClusterView:
    return cell.trial.eventually(
        lambda: cell.trial.api.client.get_as(ClusterView, path_of("cluster")),
        lambda seen: seen.restore is not None and not seen.restore.recovering,
        "the end of the recovery",
    )


def novacron(cell: MigrationCell, *words: str) -> None:
    Novacron(cell.lab.state())(*words)
