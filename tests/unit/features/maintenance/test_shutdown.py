"""Tests the order of a cluster's shutdown, its concerns, its guard and its routes."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.guard.exemptions import check_holds
from controlplane.commands.guard.holds import shutdown_hold
from controlplane.commands.node.fencing import OpenFence
from controlplane.commands.node.maintenance import shut_down_for_maintenance
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.vms import ActOnVm
from controlplane.features.maintenance.commands.shutdown import ShutDownCluster
from controlplane.features.maintenance.shutdown_order import CONCERNS_MAX, concerns, due_guests
from shared.derived.states import VmAction
from shared.derived.watchdogs import SHUT_DOWN
from shared.errors import AutomationOnHold
from shared.journals.migration import Leftover
from shared.model import SCHEMA_LEVEL, NodeState, Vm
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage
from shared.parts.expiry import Expiry
from shared.parts.inventory import ForeignLoad
from shared.parts.node_power import NodePower, NodeWatchdog, PowerDevice, WatchdogReport
from shared.parts.restores import Unproven
from shared.parts.spec_parts import HaSpec
from shared.records.cluster import Cluster
from shared.version import VERSION
from tests.worlds.api.world import REPLICA, World
from tests.worlds.core.world import BORN, LEADER, USER, CoreWorld

SHUTDOWN, START = "POST cluster/actions/shutdown", "POST cluster/actions/start"


class Tell(Struct):
    vm_id: str
    left_s: float

    def decide(self, transaction: Transaction) -> None:
        shut_down_for_maintenance(transaction, transaction.vm(self.vm_id), self.left_s, USER)


class Put(Struct):
    record: Any

    def decide(self, transaction: Transaction) -> None:
        transaction.put(self.record)


# A guest's name is its tenant and priority; ``told`` has the time that was left at its request.
@pytest.mark.parametrize(
    ("names", "told", "left_s", "due"),
    [
        ("a0 a0x a5 b9", {}, 300, "a0 a0x b9"),
        ("a0 a0x a5", {"a0": 300}, 299, "a0x"),
        ("a0 a5 a9", {"a0": 300}, 226, ""),
        ("a0 a5 a9", {"a0": 300}, 225, "a5"),
        ("a0 a5 a9", {"a0": 300, "a5": 225}, 151, ""),
        ("a0 a5 a9", {"a0": 300, "a5": 225}, 150, "a9"),
        ("a0 a9", {"a0": 3600}, 151, ""),
        ("a0 a5 a9", {"a9": 300}, 290, "a0"),
        ("a0job a5", {}, 300, "a5"),
        ("a0job a0 a5 a9", {"a0": 300, "a5": 0}, 0, "a0 a0job a9"),
    ],
)
def test_which_guests_are_due(names: str, told: dict[str, int], left_s: int, due: str) -> None:
    world, guests = CoreWorld(), []
    for name in names.split():
        vm_id = world.running(name, ha=HaSpec(priority=int(name[1])))
        if name in told:
            world.apply(Tell(vm_id, told[name]))
        expiry = Expiry(once=True) if name.endswith("job") else None
        guests.append(replace(world.vm(vm_id), tenant=name[0], expiry=expiry))

    assert sorted(vm.name for vm in due_guests(guests, 300, left_s)) == due.split()


def watchdog(**report: Any) -> dict[str, Any]:
    return {
        "watchdog": NodeWatchdog(enabled=True, tested_device="d", report=WatchdogReport(**report))
    }


@pytest.mark.parametrize(
    ("of_node", "status", "is_connected", "is_late", "expected"),
    [
        ({}, {}, True, False, ""),
        ({}, {}, True, True, "VM web-1 is still running"),
        ({}, {}, False, False, "1 guest may still be running"),
        ({}, {"attempt": None}, False, True, ""),
        ({}, {"unproven": Unproven()}, True, False, "its node is not known"),
        ({}, {"leftovers": (Leftover(node="n", generation=1),)}, True, False, "that it has left"),
        (watchdog(is_armed=True), {"attempt": None}, True, False, ""),
        (watchdog(is_armed=True, why=SHUT_DOWN), {"attempt": None}, True, True, "not confirmed"),
        (watchdog(may_arm=True, why=SHUT_DOWN), {"attempt": None}, False, False, "not confirmed"),
        (watchdog(), {"attempt": None}, False, False, "not confirmed"),
        (watchdog(why=SHUT_DOWN), {"attempt": None}, False, True, ""),
    ],
)
def test_concerns(
    of_node: dict[str, Any],
    status: dict[str, Any],
    is_connected: bool,
    is_late: bool,
    expected: str,
) -> None:
    world = CoreWorld()
    vm, node = world.vm(world.running()), replace(world.node(), **of_node)
    vm = replace(vm, status=replace(vm.status, **status))

    found = concerns({node.id: node}, [vm], [node.id] * is_connected, is_late=is_late)

    assert [expected in concern for concern in found] == [True] * bool(expected)


@pytest.mark.parametrize(
    ("stage", "old_boot", "expected"),
    [
        (UpdateStage.UPDATING, "", "somebody may be updating it"),
        (UpdateStage.RETURNING, "this", "has not rebooted"),
        (UpdateStage.RETURNING, "earlier", ""),
        (UpdateStage.READY, "", ""),
    ],
)
def test_node_under_update_is_named(stage: UpdateStage, old_boot: str, expected: str) -> None:
    mark = NodeMaintenance(run="run-1", stage=stage, since=BORN, old_boot=old_boot)
    node = replace(CoreWorld().node(), maintenance=mark, boot_id="this")

    found = concerns({node.id: node}, [], [node.id], is_late=False)

    assert [expected in concern for concern in found] == [True] * bool(expected)


def test_unmanaged_guests_are_named_up_to_a_limit() -> None:
    world = CoreWorld()
    loads = (ForeignLoad(name="legacy", vcpus=1, memory_mib=1),)
    node = replace(world.node(), inventory=replace(world.node().inventory, foreign_loads=loads))
    adoption = Adoption(stage=AdoptionStage.WATCHED)
    watched = replace(world.vm(world.running()), adoption=adoption)

    found = concerns({node.id: node}, [watched] * (CONCERNS_MAX + 1), [node.id], is_late=False)

    assert found[0] == "node n1: unmanaged domains are running: legacy"
    assert found[1] == "VM web-1 is running, and NovaCron only watches it"
    assert found[CONCERNS_MAX:] == ("and 2 more",)


def test_guard_suspends_ha_and_other_automation() -> None:
    world = CoreWorld()
    world.state.put(Cluster(id="cluster-1", cell="abc123", epoch=1, created_at=BORN), 1)
    vm, other = world.vm(world.running()), world.join("n2")
    power = NodePower(devices=(PowerDevice(agent="fence_virsh", address="a"),))
    world.apply(Put(replace(world.node(), state=NodeState.SILENT, power=power)))
    world.apply(ShutDownCluster(deadline_s=300, by=USER))

    def decide(command: Any) -> None:
        transaction = Transaction(world.state, world.ids, BORN)
        savepoint = transaction.savepoint()
        command.decide(transaction)
        check_holds([shutdown_hold(world.state.cluster())], command, transaction, savepoint)

    def bound(node_id: str | None) -> Vm:
        return replace(vm, status=replace(vm.status, node=node_id))

    fence = OpenFence(node_id=world.node_id, steps=("off",), no_return=frozenset(), by=LEADER)
    refused = {
        "begin node.fence": fence,
        "move a VM": Put(bound(other)),
        "to another node": Put(bound(None)),
        "stop a guest": ActOnVm(vm_id=vm.id, action=VmAction.STOP, by=LEADER),
    }
    for what, command in refused.items():
        with pytest.raises(AutomationOnHold, match=f"{what}.* while the cluster is shut down"):
            decide(command)
    decide(Put(replace(vm, description="changed")))


async def test_routes_plan_repeat_and_shorten() -> None:
    world = World()
    assert (await world.call(START, {}))["shutdown"] is None
    plan = await world.call(f"{SHUTDOWN}?dry_run=true", {})
    assert plan == {"guests": 0, "jobs": 0, "cloud_vms": 0, "run": None, "concerns": []}
    assert await world.errors(SHUTDOWN, {"deadline_s": 1})
    assert world.state.cluster().shutdown is None

    for asked_s, left_s in ((120, 120), (600, 120), (30, 30)):
        seen = (await world.call(SHUTDOWN, {"deadline_s": asked_s}))["shutdown"]
        assert (seen["state"], seen["left_s"]) == ("stopping", left_s)

    findings = await world.call("GET findings")
    assert "cluster_shut_down" in str(findings)
    assert (await world.call(f"{START}?dry_run=true", {}))["is_shut_down"]
    assert (await world.call(START, {}))["shutdown"]["state"] == "starting"
    assert (await world.call(SHUTDOWN, {}))["shutdown"]["left_s"] == 300


async def test_only_an_old_replica_refuses_a_shutdown_during_an_upgrade() -> None:
    world = World()
    world.apply(Put(replace(world.state.cluster(), schema_level=SCHEMA_LEVEL - 1)))
    world.replicas = (REPLICA, replace(REPLICA, name="r2", version="0.7.0"))
    assert (await world.call(SHUTDOWN, {}, 409))["code"] == "upgrade_unfinished"

    world.replicas = (replace(REPLICA, version=VERSION),)
    assert (await world.call(SHUTDOWN, {}))["shutdown"]["state"] == "stopping"
