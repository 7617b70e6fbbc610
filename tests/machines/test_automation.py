"""Tests what groups, jobs and schedules need of libvirt under KVM and AppArmor."""

from __future__ import annotations

import json

import pytest

from tests.machines.cluster import IMAGE, Cluster
from tests.machines.emulator import M2, wait_for
from tests.machines.guests import tiny_guest

pytestmark = pytest.mark.machines


def test_job_ends_and_member_is_ready_and_schedule_takes_a_snapshot(cluster: Cluster) -> None:
    guest = cluster.create_guest("db", M2, f"--image {IMAGE} --disk root=1 --label db=yes")
    cluster.novacron("schedule create often --label db=yes --snapshot --every 5m --keep 1")
    cluster.defer("schedule rm often --yes")
    checksums = guest.write()

    cluster.novacron(f"vm create job {tiny_guest('nova.exit=poweroff@5')} --once")
    wait_for(lambda: getattr(cluster.api.vm("job").expiry, "expired_at", None), "the job's end")

    cluster.novacron(f"template create web {tiny_guest()}")
    cluster.defer("template rm web --yes")
    cluster.novacron("vm-group create web --template web --count 1 --ready agent")
    wait_for(
        lambda: json.loads(cluster.novacron("vm-group show web -o json"))["ready_members"],
        "the member's guest agent",
    )
    cluster.novacron("vm-group rm web --yes")
    wait_for(lambda: len(cluster.api.vms()) == 2, "the member's deletion")

    wait_for(lambda: "often" in cluster.novacron("vm snapshot ls db"), "the snapshot")
    assert guest.checksums() == checksums
