"""`novacron cluster rebalance` on real nodes, while somebody is killed during its first move.

Six guests begin on one of three nodes. Two of them have to stay there.
"""

from __future__ import annotations

import json
import threading
from collections import Counter

import pytest

from controlplane.cli.vm.state import node_of
from controlplane.commands.vm.migrations import MIGRATE
from shared.parts.spec_parts import MigrationSpec
from tests.lab.cluster import LabPlan
from tests.lab.faults.fault_injection import FaultInjector
from tests.lab.faults.migration_faults import Fault, Moment, Pair, Victim
from tests.lab.scenarios.migration_cell import END_LIMIT_S, MigrationCell, Move, speaking_vm
from tests.lab.scenarios.moved_guests import novacron, rest_and_judge

pytestmark = pytest.mark.lab

FIRST, *OTHERS = ("n1", "n2", "n3")
STAYING = (
    speaking_vm("local", pool="default"),
    speaking_vm("spared", migration=MigrationSpec(rebalance=False)),
)
MOVING = (
    *(speaking_vm(f"bare-{number}") for number in (1, 2)),
    *(speaking_vm(f"shared-{number}", pool="shared") for number in (1, 2)),
)
NAMES = [vm.name for vm in (*STAYING, *MOVING)]
VICTIMS = (
    Victim.SOURCE_AGENT,
    Victim.DESTINATION_AGENT,
    Victim.DESTINATION_QEMU,
    Victim.SOURCE_LIBVIRTD,
    Victim.DESTINATION_LIBVIRTD,
)


@pytest.fixture(scope="module")
def cell(tmp_path_factory):
    with MigrationCell(tmp_path_factory.mktemp("cell"), LabPlan(nodes=3)) as cell:
        novacron(cell, "node", "cordon", *OTHERS)
        cell.create(*STAYING, *MOVING)
        novacron(cell, "node", "uncordon", *OTHERS)
        yield cell


@pytest.mark.parametrize(
    "victim",
    [Victim.REPLICA, *(pytest.param(each, marks=pytest.mark.long) for each in VICTIMS)],
    ids=lambda victim: victim.value,
)
def test_the_load_is_evened_out_and_all_guests_run_on(cell, victim):
    for name, vm in cell.trial.vms().items():
        if node_of(vm) != FIRST:
            novacron(cell, "vm", "migrate", name, "--to", FIRST)
    with cell.witness() as witness:
        since = witness.now()
        run = _run_with_a_death(cell, victim)
        rest_and_judge(cell, witness, since, NAMES)
        states = Counter(move["state"] for move in run["details"]["moves"])
        print(f"\n{run['state']}: {dict(states)}")
        if victim is Victim.REPLICA:
            assert (run["state"], states) == ("succeeded", {"done": len(MOVING)})
        else:
            assert not states["moving"]
            novacron(cell, "cluster", "rebalance")
            rest_and_judge(cell, witness, since, NAMES)

    where = {name: node_of(vm) for name, vm in cell.trial.vms().items()}
    assert {where[vm.name] for vm in STAYING} == {FIRST}
    assert Counter(where.values()) == dict.fromkeys((FIRST, *OTHERS), 2)
    plan = json.loads(novacron(cell, "cluster", "rebalance", "--dry-run", "-o", "json"))
    assert plan["moves"] == []


def _run_with_a_death(cell, victim):
    """Return a run's operation at its end; the victim dies as the first guest sets out."""
    api = cell.trial.api
    nodes = {node.id: cell.lab.node(node.name) for node in api.nodes()}
    vms = {vm.id: vm for vm in api.vms()}
    striker = FaultInjector(cell.lab, Pair(victim=victim, fault=Fault.KILL, moment=Moment.TRANSFER))
    struck = threading.Event()

    def strike(operation):
        if operation.kind == MIGRATE and operation.phase == "transfer" and not struck.is_set():
            ends = (nodes[each] for each in (operation.saga.source, operation.saga.destination))
            _until_it_hits(striker, Move(vms[operation.target], *ends, began=0.0))
            struck.set()

    before, cell.steps.hook = cell.steps.hook, strike
    try:
        begun = json.loads(novacron(cell, "cluster", "rebalance", "--no-wait", "-o", "json"))
        assert struck.wait(END_LIMIT_S), "no guest has set out"
    finally:
        cell.steps.hook = before
    assert not striker.missed
    cell.trial.settle()
    return json.loads(novacron(cell, "op", "show", begun["id"], "-o", "json"))


def _until_it_hits(striker, move):
    """Strike again while the victim is not there yet, as the destination's QEMU."""
    pause = threading.Event()
    for _ in range(1000):
        striker.missed = False
        striker(move)
        if not striker.missed:
            return
        pause.wait(0.01)
