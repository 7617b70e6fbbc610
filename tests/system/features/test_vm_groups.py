"""Updates and heals a VM group of real web servers, while a client calls its load balancer."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from controlplane.cli.vm.state import node_of
from tests.lab.guests.web_guest import BROKEN
from tests.lab.observers.audit import differences
from tests.lab.scenarios.web_group import (
    Group,
    WebCluster,
    behind_haproxy,
    behind_ovn,
    members,
    updated,
)

pytestmark = pytest.mark.lab


def ids(group: Group) -> set[str]:
    return {member["vm"] for member in members(group)}


def update_and_roll_back(cluster: WebCluster) -> None:
    for version in ("one", "two", BROKEN):
        cluster.add_template(version)
    cluster.create_group("one", count=3)
    with cluster.calling() as answers:
        cluster.run("vm-group set web --template two")
        working = ids(cluster.wait_for_version("two", ready_min=3))

        cluster.run(f"vm-group set web --template {BROKEN} --ready-within 10s --notice 1s")
        group = cluster.wait_for(lambda group: members(group, version=3), "a new member")
        (broken,) = members(group, version=3)
        cluster.wait_for(lambda group: members(group, version=3, phase="Running"), "its start")
        # From now on it would refuse the requests that it got.
        cluster.report(broken["vm_name"], lambda said: said.lease)
        time.sleep(2)
        group = cluster.wait_for(lambda group: group["problem"], "the update to stop", ready_min=3)
        assert f"the update has stopped: {broken['vm_name']} did not" in group["problem"]
        assert ids(group) == {*working, broken["vm"]}

        cluster.run("vm-group rollback web")
        assert ids(cluster.wait_for_version("two", ready_min=3)) == working
    assert answers.keys() == {"one", "two"}
    cluster.eventually(lambda: not differences(cluster.lab, cluster.api), "the nodes to match")


def test_update_behind_haproxy_loses_no_request() -> None:
    with behind_haproxy() as cluster:
        update_and_roll_back(cluster)


@pytest.fixture(scope="module")
def lab_cluster() -> Iterator[WebCluster]:
    with behind_ovn() as cluster:
        yield cluster


@pytest.fixture
def cluster(lab_cluster: WebCluster) -> Iterator[WebCluster]:
    yield lab_cluster
    lab_cluster.delete_group()


@pytest.mark.long
def test_update_behind_ovn_loses_no_request(cluster: WebCluster) -> None:
    update_and_roll_back(cluster)


@pytest.mark.long
@pytest.mark.parametrize(("ready", "program"), [("agent", "qemu-ga"), ("load-balancer", "httpd")])
def test_failing_member_is_replaced(cluster: WebCluster, ready: str, program: str) -> None:
    cluster.add_template(ready)
    cluster.create_group(ready, count=2, ready=ready)
    cluster.run("vm-group set web --replace-after 10s")
    sound, failed = cluster.vm("web-1").id, cluster.vm("web-2").id

    cluster.guest("web-2").start(f"sleep 1; killall {program}")

    cluster.wait_for(lambda group: members(group, vm=failed, state="failing"), "the failure")
    assert cluster.call("GET load-balancers/web")["backends"][-1]["state"] == "not_ready"
    with cluster.calling() as answers:
        cluster.wait_for(lambda group: failed not in ids(group), "the removal", ready_min=1)
        assert sound in ids(cluster.wait_for_version(ready, ready_min=1))
    assert answers.keys() == {ready}


@pytest.mark.long
def test_members_migrate_during_an_update(cluster: WebCluster) -> None:
    for version in ("before", "after"):
        cluster.add_template(version)
    cluster.create_group("before", count=2)
    with cluster.calling() as answers:
        # The update waits for the new member to settle until both have moved.
        cluster.run("vm-group set web --template after --settle 1h")
        (new,) = updated(cluster.wait_for(updated, "a new member", ready_min=2))
        for name in ("web-1", new["vm_name"]):
            source, boot = node_of(cluster.vm(name)), cluster.boot_id(name)
            cluster.act(name, "migrate")
            assert node_of(cluster.vm(name)) != source
            assert cluster.boot_id(name) == boot
        cluster.run("vm-group set web --settle 1s")
        assert new["vm"] in ids(cluster.wait_for_version("after", ready_min=2))
    assert answers.keys() == {"before", "after"}
