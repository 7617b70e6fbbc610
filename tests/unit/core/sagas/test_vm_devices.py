"""Tests VMs with devices or huge pages of their node: faults, placement, and migration."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from controlplane.sagas.drain import DrainActionKind, action_when_stopped
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import build_snapshot
from shared.derived.states import VmAction
from shared.errors import HypervisorError
from shared.model import DiskSpec, ObservedPower, VmSpec
from shared.parts.inventory import DeviceFacts, HugePageFacts, MigrationFacts
from shared.parts.spec_parts import DeviceSpec
from shared.runtime.clock import SystemClock
from tests.worlds.api.world import World, new_vm
from tests.worlds.core.world import INVENTORY, CoreWorld

GPUS = (
    DeviceFacts(name="gpu", count=2),
    DeviceFacts(name="fpga", count=0, faults=("0000:3b:00.0: this node's IOMMU is off",)),
)
GPU = {"name": "gpu", "amount": 1000}


@pytest.fixture
def world() -> World:
    return World()


async def test_every_fault_of_devices_is_told_at_once(world: World) -> None:
    world.join("n1", devices=GPUS)
    wanted = [GPU, {"name": "gpu"}, {"name": "fpga", "amount": 1250}, {"name": "tpu"}]
    async with world.client() as client:
        refused = await client.post("/api/v1/vms", json=new_vm(devices=wanted))
        found = {(each["pointer"], each["code"]) for each in refused.json()["errors"]}
        assert found == {
            ("/spec/devices/1/name", "duplicate"),
            ("/spec/devices/2/amount", "not_allowed"),
            ("/spec/devices/3/name", "not_found"),
        }
        assert (await client.get("/api/v1/vms")).json()["items"] == []


async def test_a_vm_goes_where_its_device_is_free_and_does_not_migrate(world: World) -> None:
    plain, able = world.join("n1"), world.join("n2", devices=GPUS)
    async with world.client() as client:
        plan = (await client.post("/api/v1/placement-plans", json=new_vm(devices=[GPU]))).json()
        assert (plan["node"], plan["refusals"]) == (able, {"insufficient_devices": 1})
        assert [each["node"] for each in plan["candidates"]] == [able, plain]

        vm = await client.post("/api/v1/vms", json=new_vm("a", devices=[{**GPU, "amount": 2000}]))
        world.run(vm.json()["target"], able)
        assert (await client.get("/api/v1/vms/a")).json()["spec"]["devices"][0]["amount"] == 2000
        full = (await client.post("/api/v1/placement-plans", json=new_vm(devices=[GPU]))).json()
        assert (full["node"], full["refusals"]) == (None, {"insufficient_devices": 2})

        fpga = new_vm(devices=[{"name": "fpga"}])
        broken = (await client.post("/api/v1/placement-plans", json=fpga)).json()
        reasons = {each["node"]: each["reasons"][0]["message"] for each in broken["candidates"]}
        assert reasons[plain].endswith("the node has none")
        assert reasons[able].endswith("guests cannot use 0000:3b:00.0: this node's IOMMU is off")

        moved = await client.post("/api/v1/vms/a/actions/migrate", json={})
        assert (moved.status_code, moved.json()["code"]) == (409, "state_conflict")
        assert "a passthrough device (gpu)" in moved.json()["detail"]


@pytest.mark.parametrize(
    ("disks", "says"),
    [
        ((), "stop it, and drain again"),
        ((DiskSpec(name="root", size_gib=1),), "are local, too"),
    ],
)
def test_a_drain_names_the_device_of_a_running_vm(disks: tuple[DiskSpec, ...], says: str) -> None:
    world = CoreWorld()
    able = replace(INVENTORY, migration=MigrationFacts(address="a", relay="a:1", tls=True))
    node = replace(world.node(), inventory=able)
    vm_id = world.running(devices=(DeviceSpec(name="gpu"),), disks=disks)

    def planned(*devices: DeviceFacts) -> tuple[DrainActionKind, str]:
        vm = world.vm(vm_id)
        other = replace(node, id="node-other", name="n2", inventory=replace(able, devices=devices))
        snapshot = build_snapshot([node, other], [vm], SchedulerSettings())
        found = action_when_stopped(
            replace(node, id=world.node_id), vm, Planner(snapshot), world.clock.now()
        )
        assert found is not None, "it cannot migrate"
        return found.kind, found.reason

    kind, reason = planned()
    assert kind is DrainActionKind.STAY
    assert "(gpu)" in reason
    assert says in reason
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED)
    assert planned()[0] is DrainActionKind.STAY
    assert planned(*GPUS)[0] is (DrainActionKind.STAY if disks else DrainActionKind.RELEASE)


async def test_a_vm_in_huge_pages_takes_those_and_only_its_overhead(world: World) -> None:
    pages = (HugePageFacts(size_mib=2, total=1024, free=1024),)
    plain, able = world.join("n1"), world.join("n2", memory_mib=1024, hugepages=pages)
    large = new_vm("a", memory_mib=2000, hugepages_mib=2)
    async with world.client() as client:
        plan = (await client.post("/api/v1/placement-plans", json=large)).json()
        assert (plan["node"], plan["refusals"]) == (able, {"insufficient_hugepages": 1})
        vm = await client.post("/api/v1/vms", json=large)
        world.run(vm.json()["target"], able)
        taken = (await client.get("/api/v1/nodes/n2")).json()["allocated"]["memory_mib"]
        assert 0 < taken < 100

        full = (await client.post("/api/v1/placement-plans", json=large | {"name": "b"})).json()
        assert (full["node"], full["refusals"]) == (None, {"insufficient_hugepages": 2})
        ordinary = new_vm("b", memory_mib=300, placement={"node_labels": {"zone": "a"}})
        found = (await client.post("/api/v1/placement-plans", json=ordinary)).json()
        assert {each["node"] for each in found["candidates"] if each["fits"]} == {plain, able}


async def test_huge_pages_that_no_node_has_or_that_do_not_fit_are_refused(world: World) -> None:
    world.join("n1", hugepages=(HugePageFacts(size_mib=2, total=4, free=4),))
    async with world.client() as client:
        wanted = new_vm(memory_mib=1500, hugepages_mib=1024)
        refused = (await client.post("/api/v1/vms", json=wanted)).json()["errors"]
        assert [(each["pointer"], each["code"]) for each in refused] == [
            ("/spec/hugepages_mib", "not_found"),
            ("/spec/memory_mib", "not_allowed"),
        ]
        odd = (await client.post("/api/v1/vms", json=new_vm(hugepages_mib=4))).json()["errors"]
        assert [each["pointer"] for each in odd] == ["/spec/hugepages_mib"]


async def test_a_simulated_node_gives_no_device_to_two_guests() -> None:
    facts = replace(simulated_facts(), devices=GPUS)
    driver = SimulatedDriver(SimulatedNodeState(facts), SystemClock())
    one = VmSpec(vcpus=1, memory_mib=64, devices=(DeviceSpec(name="gpu"),))
    two = replace(one, devices=(DeviceSpec(name="gpu", amount=2000),))

    async def define(name: str, spec: VmSpec) -> None:
        await driver.define(
            DomainDefinition(
                vm_id=name, name=name, uuid=name, title="", tenant="", generation=1, spec=spec
            )
        )

    await define("vm-a", one)
    await driver.start("vm-a", 1)
    with pytest.raises(HypervisorError, match="too few free devices 'gpu'"):
        await define("vm-b", two)
    await driver.stop("vm-a", 1)
    await define("vm-b", two)
