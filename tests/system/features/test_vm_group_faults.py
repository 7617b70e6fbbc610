"""Kills a node, the leader or an agent in each step of a VM group's rolling update.

The fault lasts until the group has its count of new members without the victim. A bystander VM and
the router's gateway are on n3, which has no member.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from controlplane.cli.vm.state import node_of
from tests.lab.faults.ovn_faults import kill
from tests.lab.guests.talking_guest import talking
from tests.lab.observers.audit import differences
from tests.lab.scenarios.ovn_cell import guest
from tests.lab.scenarios.web_group import WebCluster, behind_ovn, members, updated
from tests.lab.state import agent_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

COUNT = 2
SHUTDOWN_S = 4
# The member that a step concerns.
STEPS = {
    "start": {"state": "starting", "phase": "Running"},
    "notice": {"state": "leaving", "phase": "Running"},
    "shutdown": {"state": "leaving", "phase": "Stopping"},
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[WebCluster]:
    with behind_ovn(replicas=3) as cluster:
        cluster.add_template("first", SHUTDOWN_S)
        cluster.create(guest("bystander", "c", talking(), "app"))
        cluster.eventually(lambda: len(cluster.gateways()) == 3, "three gateways")
        cluster.run("router set edge --gateway n3")
        cluster.create_group("first", COUNT)
        yield cluster


@pytest.mark.parametrize("victim", ["leader", "agent", "node"])
@pytest.mark.parametrize("step", STEPS)
def test_update_ends_without_a_surplus(cluster: WebCluster, step: str, victim: str) -> None:
    lab, leader, version = cluster.lab, cluster.settle(), f"{step}-{victim}"
    bystander = cluster.vm("bystander").status, cluster.boot_id("bystander")
    cluster.add_template(version, SHUTDOWN_S)

    with cluster.calling() as answers:
        cluster.run(f"vm-group set web --template {version}")
        group = cluster.wait_for(lambda group: members(group, **STEPS[step]), f"the {step}")
        node = node_of(cluster.vm(members(group, **STEPS[step])[0]["vm_name"]))
        with ExitStack() as undo:
            if victim == "node":
                lab.pull_plug(node)
                undo.callback(lab.plug_in, node)
            else:
                kill(lab, leader if victim == "leader" else agent_program(node), undo)
            cluster.wait_for(lambda group: len(updated(group)) >= COUNT, "the new members")
        cluster.settle()
        names = {member["vm_name"] for member in members(cluster.wait_for_version(version))}

    assert {vm.name for vm in cluster.api.vms()} == {"bystander", *names}
    cluster.eventually(lambda: not differences(lab, cluster.api), "the nodes to match the records")
    assert (cluster.vm("bystander").status, cluster.boot_id("bystander")) == bystander
    assert answers[version]
    assert victim == "node" or not [answer for answer in answers if answer.startswith("error")]
