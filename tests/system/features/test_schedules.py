"""A schedule shuts down and starts a real guest, and never forces one that ignores its button."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.obeying_guest import ObeyingGuest, obeying_vm
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.observers.witness import Witness
from tests.lab.scenarios.trial import SETTLE_LIMIT_S, Trial

# Schedules have whole minutes, so this waits for two of them.
pytestmark = [pytest.mark.lab, pytest.mark.long]

NAMES = ("follows", "ignores")
LEAD = timedelta(seconds=10)
MINUTE = timedelta(minutes=1)


def test_guest_that_follows_is_started_again_and_one_that_ignores_keeps_running(
    tmp_path: Path,
) -> None:
    with Lab(LabPlan(nodes=1, guest_agent=True)) as lab, Witness(tmp_path / "looks") as watching:
        trial, novacron, node = Trial(lab, watching), Novacron(lab.state()), lab.node("n1")
        ids = [trial.api.wait(trial.api.create_vm(obeying_vm(name))).target for name in NAMES]
        follows, ignores = (ObeyingGuest(node, vm_id) for vm_id in ids)
        for name, guest in zip(NAMES, (follows, ignores), strict=True):
            guest.wait_for_agent()
            novacron("vm", "label", name, "env=dev")
        ignores.run("echo 'echo pressed >>/presses' >/etc/acpi/PWRF/00000080")

        evening = (datetime.now(UTC) + LEAD + MINUTE).replace(second=0, microsecond=0)
        times = ("--shutdown", f"{evening:%H:%M}", "--start", f"{evening + MINUTE:%H:%M}")
        novacron("schedule", "create", "office", "--label", "env=dev", *times)
        time.sleep(max(0.0, (evening - datetime.now(UTC)).total_seconds()))

        def is_off() -> bool:
            return "shut off" in virsh(node, "domstate", follows.domain)

        wait_until(is_off, "the shutdown", limit_s=SETTLE_LIMIT_S)
        wait_until(lambda: not is_off(), "the start", limit_s=SETTLE_LIMIT_S + MINUTE.seconds)
        assert datetime.now(UTC) >= evening + MINUTE
        events = [(event.kind, event.by) for event in trial.events(follows.domain)]
        assert ("vm.start_requested", "schedule office") in events
        assert "vm.shut_off" in dict(events)
        # The file is in the guest's memory, so this is still its first boot.
        assert ignores.run("cat /presses").count("pressed") > 2

        novacron("vm", "stop", "ignores")
        trial.api.close()
