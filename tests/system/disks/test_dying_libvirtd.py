"""libvirtd dies when QEMU has changed a guest's disks, before it has saved that change.

Its successor then has another idea of the disks than QEMU. No write may be lost for that.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pytest

from sdk.views.operation import OperationView
from tests.contract.agent_guest import download_agent_guest
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults.dying_libvirtd import dying, make_mortal
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, CliCluster, wait_for

pytestmark = [pytest.mark.lab, pytest.mark.long]

SNAPSHOT, MOVE = "vm snapshot take db a", "vm move-disk db root --pool shared"
MERGE = "vm snapshot rm db a --yes"
# A command, and the steps of libvirtd up to its death.
DEATHS = {
    "snapshot-switch": (SNAPSHOT, ("blockdev-snapshot",)),
    "snapshot-definition": (SNAPSHOT, ("blockdev-snapshot", "definition")),
    "move-switch": (MOVE, ("job-complete",)),
    "move-dismiss": (MOVE, ("job-complete", "job-dismiss")),
    "move-definition": (MOVE, ("job-complete", "definition")),
    "merge-switch": (MERGE, ("job-complete",)),
    "merge-dismiss": (MERGE, ("job-complete", "job-dismiss")),
    "merge-definition": (MERGE, ("job-complete", "definition")),
}


def is_held(cluster: CliCluster) -> bool:
    fault = cluster.api.vm("db").status.fault
    return fault is not None and "shut the VM down, or stop it" in fault.detail


def begin(cluster: CliCluster, command: str) -> OperationView:
    (operation,) = set(re.findall(r"\bop-\w+", cluster.novacron(f"{command} --no-wait")))
    return cluster.api.operation(operation)


@pytest.fixture(scope="module")
def lab() -> Iterator[CliCluster]:
    download_agent_guest()
    with Lab(LabPlan(nodes=1, vault=True, guest_agent=True)) as built:
        make_mortal(built.nodes[0], built.link)
        with contextlib.closing((cluster := CliCluster(built)).api):
            yield cluster


@pytest.fixture
def cluster(lab: CliCluster) -> Iterator[CliCluster]:
    lab.novacron(f"vm create db --disk root=1@default {GUEST_OPTIONS}")
    yield lab
    lab.novacron("vm rm db --purge --yes")


@pytest.mark.parametrize("death", DEATHS)
def test_no_write_is_lost(cluster: CliCluster, death: str) -> None:
    command, steps = DEATHS[death]
    guest = cluster.booted("db")
    blocks = NumberedBlocks(cluster.lab, guest.domain)
    blocks.start(guest)
    if command == MERGE:
        cluster.novacron(SNAPSHOT)

    with dying(guest.node, *steps):
        operation = begin(cluster, command)
    wanted = blocks.written() + 10

    def goes_on() -> bool:
        state = cluster.api.operation(operation.id).state
        return state in ("succeeded", "failed") and blocks.written() > wanted

    wait_for(lambda: is_held(cluster) or goes_on(), "the change to end, or to be held")

    cluster.novacron("vm stop db")
    cluster.novacron("vm start db")
    blocks.check(cluster.booted("db"))
    assert cluster.api.wait(operation).state == "succeeded" or command == MOVE


def test_volume_stays_with_the_guest_that_has_it(cluster: CliCluster) -> None:
    guest = cluster.booted("db")
    cluster.novacron("volume create data --size 1GiB --pool default")
    with dying(guest.node, "device_add"):
        operation = begin(cluster, "volume attach data db")
    wait_for(lambda: is_held(cluster), "the change to be held")
    guest.run("until [ -e /dev/vdb ]; do usleep 100000; done")
    blocks = NumberedBlocks(cluster.lab, guest.domain, ("vdb",))
    blocks.start(guest)

    cluster.novacron("vm stop db")
    cluster.novacron("vm start db")
    blocks.check(cluster.booted("db"))
    assert cluster.api.wait(operation).state == "succeeded"
