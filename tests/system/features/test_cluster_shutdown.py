"""A real cluster shuts down in order, loses its nodes' power, and starts again."""

from __future__ import annotations

import time
from contextlib import closing
from datetime import datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.parts.spec_parts import HaSpec
from tests.lab.cluster import Lab, LabPlan
from tests.lab.novacron import Novacron
from tests.lab.observers.witness import Witness
from tests.lab.scenarios.trial import Trial, new_vm

pytestmark = [pytest.mark.lab, pytest.mark.long]

VMS = {"web": HaSpec(), "db": HaSpec(priority=500, start_delay_s=5)}
# Long enough for a start that should not be.
PATIENCE_S = 3.0


def test_guests_shut_down_in_order_and_return_after_a_power_cut(tmp_path: Path) -> None:
    with Lab(LabPlan(nodes=2)) as lab, Witness(tmp_path / "looks") as witness:
        trial, novacron = Trial(lab, witness), Novacron(lab.state())
        with closing(trial.api):
            web, db = (_create(trial, name, ha) for name, ha in VMS.items())
            trial.wait_counting(trial.vms().values())
            novacron("vm", "pause", "web")
            assert "would be shut down: 2" in novacron("cluster", "shutdown", "--dry-run")

            assert "can be switched off" in novacron("cluster", "shutdown", "--yes")

            asked_at = _last(trial, db, "vm.stopping_for_maintenance")
            assert _last(trial, web, "vm.shut_off") < asked_at < _last(trial, db, "vm.shut_off")
            for node in lab.nodes:
                lab.pull_plug(node.name)
            trial.killed_and_back(trial.leader())
            trial.leader()
            for node in lab.nodes:
                lab.plug_in(node.name)
            lab.wait_for_nodes()
            time.sleep(PATIENCE_S)
            assert [vm.status.generation for vm in trial.vms().values()] == [1, 1]
            assert "the cluster is shut down" in novacron("vm", "show", "web")

            assert "is started" in novacron("cluster", "start", "--wait-for-nodes", "1m")

            trial.eventually(
                lambda: {name: vm.status.phase for name, vm in trial.vms().items()},
                lambda phases: phases == {"web": "Paused", "db": "Running"},
                "the return of both guests",
            )
            waited = _last(trial, web, "vm.starting") - _last(trial, db, "vm.starting")
            assert waited.total_seconds() > VMS["db"].start_delay_s - 1


def _create(trial: Trial, name: str, ha: HaSpec) -> str:
    body = new_vm(name)
    ended = trial.api.wait(trial.api.create_vm(replace(body, spec=replace(body.spec, ha=ha))))
    assert ended.state == "succeeded"
    return ended.target


def _last(trial: Trial, vm_id: str, kind: str) -> datetime:
    return max(event.at for event in trial.events(vm_id) if event.kind == kind and event.at)
