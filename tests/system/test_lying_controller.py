"""Tests a controller that reports its node as off while it runs on: disk locks prevent the worst.

Without them a guest would run twice until the node is reached again. A module of its own, since it
needs a lab with disk locks.
"""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.lab import network
from tests.lab.cluster import LabPlan
from tests.lab.faults.losses import SHARED, create_on, with_disks
from tests.lab.scenarios.loss_cell import LossCell

pytestmark = [pytest.mark.lab, pytest.mark.long]

LOST = "n2"
# Long enough for several starts.
PATIENCE_S = 20.0


def test_no_guest_runs_twice_beside_one_whose_disk_is_locked(tmp_path: Path) -> None:
    with LossCell(tmp_path, LabPlan(nodes=3)) as cell:
        cell.give_device(LOST)
        cell.novacron("cluster", "settings", "--set", "node_loss.off_after_s=12")
        (vm,) = create_on(cell.trial, LOST, [with_disks("ledger", SHARED)])
        (first,) = cell.trial.witness.account().running(vm.id)
        cell.controllers[LOST].lies = True
        network.set_cable(LOST, up=False)

        bound = cell.trial.eventually(
            lambda: cell.trial.api.vm(vm.name),
            lambda now: now.status.node != vm.status.node,
            "the VM to be given to another node",
        )
        time.sleep(PATIENCE_S)
        # libvirt makes a QEMU before it asks for the lock, and ends it before the guest has begun.
        assert first in cell.trial.witness.account().running(vm.id)
        assert cell.trial.counts(bound) == []

        network.set_cable(LOST, up=True)
        back = cell.trial.eventually(
            lambda: cell.trial.node_view(LOST), lambda node: node.state == "ready", "its return"
        )
        assert back.cordoned, "its devices cannot be trusted, until a person has looked"
        now = cell.trial.eventually(
            lambda: cell.trial.api.vm(vm.name),
            lambda seen: seen.status.phase == "Running",
            "the VM to run where it was given to",
        )
        assert now.status.node == bound.status.node
        (second,) = cell.trial.witness.account().running(vm.id)
        assert second != first
        cell.trial.wait_counting([now])
        assert len(cell.trial.counts(now)) == 1
