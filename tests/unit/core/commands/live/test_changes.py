"""A live change is reserved first, refused with all its reasons, and follows the guest."""

from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.holdings import holding_of
from controlplane.commands.identity.tenants import ChangeTenant
from controlplane.commands.memory.saved_hardware import (
    hardware_changes,
    hardware_of,
    running_hardware,
)
from controlplane.commands.operations import ExpireOperation
from controlplane.commands.transaction import Command, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm.backup_claims import reason_to_wait
from controlplane.commands.vm.reports import ObserveVm
from controlplane.commands.vm.vm_patch import ChangeVm, SpecPatch, VmPatch
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.scheduler.balance.exclusions import _is_changing
from controlplane.scheduler.request import SchedulerSettings
from shared.derived.quotas import MEASURES
from shared.errors import StateConflict
from shared.journals.migration import MigrationClaim, MigrationStage
from shared.messages.protocol import VmReport
from shared.model import BootSpec, NicSpec, Node, ObservedPower, Power, Vm
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.live.changes import LiveHardware, LiveNic, LiveResult, OnlineSize
from shared.parts.quota_limits import Quota
from shared.parts.spec_parts import Firmware
from shared.records.deleted import Deleted
from tests.worlds.api.deleted import report_removal
from tests.worlds.api.moves import FACTS
from tests.worlds.api.world import SPEC, SYSTEM, Result, new_vm
from tests.worlds.features.balancer_world import EveryNode
from tests.worlds.features.routing_api_world import RoutingApiWorld

WEB, NICS = "PATCH vms/web", "vms/web/nics"
GROW = (WEB, {"spec": {"memory_mib": 1536}})
ADD, REMOVE = (f"POST {NICS}", {"network": "app"}), (f"DELETE {NICS}/app", None)
DOWN, LIMIT = (f"PATCH {NICS}/app", {"link": "down"}), (WEB, {"spec": {"cpu_limit": 0.5}})


class LiveWorld(RoutingApiWorld):
    """The tenant red has ``web``, with 1 vCPU and 1024 MiB, on n1, which has 3584 MiB for VMs."""

    def __init__(self) -> None:
        super().__init__()
        stored = self.state.nodes[self.node_id]
        inventory = replace(
            stored.record.inventory, limits_cpu=True, limits_nics=True, migration=FACTS
        )
        self.state.put(replace(stored.record, inventory=inventory), stored.revision)
        self.capacity = Capacity(self.state, EveryNode(), SchedulerSettings())

    def apply(self, command: Command[Result]) -> Result:
        check_growth = self.capacity.check_growth if hasattr(self, "capacity") else None

        class OnLeader:
            def decide(self, transaction: Transaction) -> Result:
                transaction.check_growth = check_growth
                return command.decide(transaction)

        return super().apply(OnLeader())

    @property
    def record(self) -> Vm:
        return self.vm("web")

    async def start(self, name: str, **spec: Any) -> None:
        spec = {"memory_mib": 1024, "max_vcpus": 4, "max_memory_mib": 8192, **spec}
        disks, nics = [{"name": "root", "size_gib": 1}], [{"network": "app"}]
        made = await self.call("POST vms", new_vm(name, disks=disks, nics=nics, **spec))
        self.run(made["target"], self.node_id)

    def put(self, **changes: Any) -> None:
        self.state.put(replace(self.record, **changes), self.state.revision)

    def report(self, power: ObservedPower = ObservedPower.RUNNING, **fields: Any) -> None:
        report = VmReport(
            vm_id=self.record.id, generation=1, power=power, permit_used=True, **fields
        )
        self.apply(ObserveVm(node_id=self.node_id, report=report, by=SYSTEM))

    async def answer(self, hardware: LiveHardware, **fields: Any) -> Any:
        """Let the node answer the pending change, and return its operation."""
        change = self.record.live_change
        self.report(live_result=LiveResult(number=change.number, hardware=hardware, **fields))
        return await self.call(f"GET operations/{change.operation}")

    def used_mib(self) -> int:
        return self.state.usage(self.tenants["red"])[MEASURES.index("memory_mib")]

    async def admin_conflict(self, path: str, body: Any) -> str:
        async with self.client() as client:
            red = {"x-novacron-tenant": "red"}
            refused = await client.post(f"/api/v1/{path}", json=body, headers=red)
        assert refused.status_code == 409, refused.text
        return refused.text

    async def refusal(self, request: str, body: Any, code: str, by: str = "red") -> str:
        revision = self.state.revision
        refused = await self.call(request, body, by=by, status=409)
        assert (refused["code"], self.state.revision) == (code, revision)
        return str(refused["detail"])


@pytest.fixture
async def world() -> LiveWorld:
    world = LiveWorld()
    await world.furnish()
    await world.start("web")
    return world


async def test_invalid_sizes_are_refused_together(world: LiveWorld) -> None:
    faults = await world.faults(WEB, {"spec": {"vcpus": 5, "memory_mib": 1100, "cpu_limit": 0.01}})
    assert "raise --max-vcpus" in faults["/spec/vcpus"]
    assert "multiples of 128 MiB: ask for 1152 MiB" in faults["/spec/memory_mib"]
    assert "at least 0.1" in faults["/spec/cpu_limit"]
    assert "/next_size/memory_mib" in await world.faults(WEB, {"next_size": {"memory_mib": 8320}})
    assert "/spec/memory_mib" in await world.faults(WEB, {"spec": {"max_memory_mib": 512}})
    assert "/slot" in await world.faults(ADD[0], {"network": "app", "slot": 3})
    world.put(spec=replace(world.record.spec, hugepages_mib=1024))
    errors = (await world.call(*GROW, status=422))["errors"]
    assert any("multiples of 1024 MiB: ask for 2048" in error["message"] for error in errors)


async def test_a_guest_neither_shrinks_nor_outgrows_the_room_it_started_with(
    world: LiveWorld,
) -> None:
    await world.call(WEB, {"spec": {"max_vcpus": 8}})
    assert world.record.live_change is None
    why = await world.refusal(WEB, {"spec": {"vcpus": 6, "memory_mib": 512}}, "state_conflict")
    for part in ("started with room for 4 vCPUs", "nothing is removed", "--next-start"):
        assert part in why


async def test_a_guest_with_secure_boot_gets_memory_but_no_vcpus(world: LiveWorld) -> None:
    spec = world.record.spec
    boot = BootSpec(firmware=Firmware.UEFI, secure_boot=True)
    world.put(spec=replace(spec, boot=boot))
    assert "Secure Boot" in await world.refusal(WEB, {"spec": {"vcpus": 4}}, "state_conflict")
    assert (await world.call(WEB, {"spec": {"memory_mib": 2048}}))["live_change"]


async def test_a_vm_without_a_guest_gets_a_size_and_a_limit_together(world: LiveWorld) -> None:
    await world.call("POST vms", new_vm("off", power="stopped"))
    both = {"spec": {"vcpus": 2, "cpu_limit": 1.5}}
    later = {"spec": {"cpu_limit": 2}, "next_size": {"vcpus": 3}}
    for patch, result in ((both, (2, 1.5)), (later, (3, 2))):
        vm = await world.call("PATCH vms/off", patch)
        assert (vm["spec"]["vcpus"], vm["spec"]["cpu_limit"], vm["live_change"]) == (*result, None)


async def test_a_nic_whose_guest_stops_before_it_is_plugged_gets_a_port(world: LiveWorld) -> None:
    await world.call(*ADD)
    assert world.record.nic_places.ports == {}
    world.report(ObservedPower.SHUT_OFF)
    assert list(world.record.nic_places.ports) == [0]


async def test_a_vm_without_recorded_ports_shows_its_leaving_nic(world: LiveWorld) -> None:
    world.put(spec=replace(world.record.spec, nics=(NicSpec(network="lan"),)), ports=())
    removed = await world.call(f"DELETE {NICS}/lan")
    assert [nic["leaving"] for nic in removed["status"]["nics"]] == [True]


async def test_all_obstacles_are_named(world: LiveWorld) -> None:
    vm = world.record
    paused = replace(vm.status, power_seen=ObservedPower.PAUSED)
    world.put(spec=replace(vm.spec, power=Power.PAUSED), status=paused)
    operation = (await world.call(*DOWN))["live_change"]
    claim = MigrationClaim(
        operation="op-1", stage=MigrationStage.REQUESTED, source=world.node_id, source_generation=1
    )
    world.put(status=replace(paused, migration=claim))
    for request in (GROW, ADD, REMOVE, DOWN, LIMIT):
        why = await world.refusal(*request, "state_conflict")
        assert "being migrated" in why
        assert f"novacron op wait {operation}" in why
        assert ("novacron vm resume web" in why) == (request not in (DOWN, LIMIT))

    world.put(adoption=Adoption(stage=AdoptionStage.MANAGED), status=vm.status, live_change=None)
    for request in (GROW, ADD, REMOVE, DOWN, LIMIT):
        assert "it was adopted" in await world.refusal(*request, "state_conflict")


async def test_a_growth_is_reserved_first_and_then_follows_the_guest(world: LiveWorld) -> None:
    quota = Quota(memory_mib=2048)
    world.apply(ChangeTenant(tenant_id=world.tenants["red"], quota=quota, by=SYSTEM))
    await world.call(WEB, {"next_size": {"memory_mib": 2048}})
    await world.refusal(WEB, {"spec": {"memory_mib": 2176}}, "quota_exceeded")

    await world.call(WEB, {"spec": {"vcpus": 2, "memory_mib": 1536}})
    assert (world.used_mib(), holding_of(world.record).memory_mib) == (1536, 1536)
    assert world.record.next_size is None
    world.report(live_result=LiveResult(number=7, hardware=LiveHardware(vcpus=1, memory_mib=64)))
    assert world.record.live_change.pending

    partly = LiveHardware(vcpus=2, memory_mib=1024)
    failed = await world.answer(partly, refusal="no slot", code="state_conflict")
    assert (failed["state"], failed["error"]["code"]) == ("failed", "state_conflict")
    assert (world.used_mib(), holding_of(world.record).vcpus) == (1024, 2)

    await world.call(*GROW)
    online = OnlineSize(vcpus=2, memory_mib=1024)
    grown = await world.answer(LiveHardware(vcpus=2, memory_mib=1536), online=online)
    assert (grown["state"], grown["notes"][0]) == ("succeeded", "the guest uses all 2 vCPUs")
    assert "uses only 1024 of 1536 MiB" in grown["notes"][1]


async def test_one_of_two_growths_gets_the_last_memory_of_a_cordoned_node(world: LiveWorld) -> None:
    await world.start("db")
    await world.call("POST nodes/n1/actions/cordon", {}, by="default")
    more = {"spec": {"memory_mib": 2048}}
    await world.call("PATCH vms/db", more)
    patch = VmPatch(spec=SpecPatch(memory_mib=2048))
    with pytest.raises(StateConflict, match="no longer has the capacity"):
        world.apply(ChangeVm(vm_id=world.record.id, patch=patch, by=SYSTEM))

    hidden = await world.refusal(WEB, more, "state_conflict")
    assert await world.refusal(f"{WEB}?dry_run=true", more, "state_conflict") == hidden
    assert (
        hidden == "the node of 'web' lacks the capacity for this size: no other node has it either"
    )


async def test_the_refusal_names_the_nodes_that_have_the_capacity() -> None:
    world = LiveWorld()
    made = await world.call("POST vms", new_vm("web", max_memory_mib=8192), by="default")
    world.run(made["target"], world.node_id)
    for name, memory_mib in (("small", 4096), ("large", 16384)):
        world.join(name, memory_mib=memory_mib, migration=FACTS)
    why = await world.refusal(WEB, {"spec": {"memory_mib": 4160}}, "state_conflict", by="default")
    assert "Nodes with the capacity: large. " in why
    assert "novacron vm migrate web --to large" in why


async def test_other_work_waits_for_a_change_also_after_its_deadline(world: LiveWorld) -> None:
    assert (reason_to_wait(world.record), _is_changing(world.record)) == ("", False)
    operation = (await world.call(*GROW))["live_change"]
    world.clock.at += timedelta(days=1)
    world.apply(ExpireOperation(operation_id=operation, by=SYSTEM))
    failed = await world.call(f"GET operations/{operation}")
    assert "still made when the VM's node answers" in failed["error"]["detail"]

    assert (world.used_mib(), _is_changing(world.record)) == (1536, True)
    assert operation in reason_to_wait(world.record)
    for request, body in (
        ("actions/migrate", {}),
        ("actions/release", {}),
        ("snapshots", {"name": "s"}),
    ):
        assert operation in await world.admin_conflict(f"vms/web/{request}", body)
    world.report(ObservedPower.CRASHED)
    assert (world.record.live_change.pending, world.record.spec.memory_mib) == (False, 1536)


async def test_a_link_stays_down_in_the_record_and_keeps_its_groups(world: LiveWorld) -> None:
    groups, mac = world.record.spec.nics[0].groups, world.record.ports[0].mac
    await world.call(DOWN[0], {"link": "down", "mbit_per_s": 100})
    still_up = LiveHardware(vcpus=1, memory_mib=1024, nics=(LiveNic(mac=mac),))
    await world.answer(still_up, refusal="refused", code="hypervisor_error")
    (nic,) = world.record.spec.nics
    assert (nic.link, nic.mbit_per_s, nic.groups) == ("down", 0, groups)


async def test_a_leaving_nic_gets_no_traffic_and_is_not_undeleted(world: LiveWorld) -> None:
    await world.call("POST floating-ips", {"network": "public"})
    (floating_ip,) = (await world.call("GET floating-ips"))["items"]
    balancer = {"name": "site", "floating_ip": floating_ip["name"], "port": 443}
    await world.call("POST load-balancers", balancer | {"selector": {"tier": "gold"}})
    assert (await world.call("GET load-balancers/site"))["backends"][0]["state"] == "unchecked"

    vm = world.record
    await world.call(*REMOVE)
    kept = LiveHardware(vcpus=1, memory_mib=1024, nics=(LiveNic(mac=vm.ports[0].mac, link="down"),))
    await world.answer(kept, refusal="not released", code="nic_not_released")
    assert world.record.ports == vm.ports
    assert (await world.call("GET load-balancers/site"))["backends"][0]["state"] == "not_ready"
    faults = await world.faults("POST floating-ips", {"network": "public", "vm": "web"})
    assert "removed NIC" in faults["/vm"]
    assert "was removed" in await world.conflict(DOWN[0], {"link": "up"})
    assert "has not released the NIC" in await world.admin_conflict("vms/web/actions/release", {})

    await world.call("DELETE vms/web")
    report_removal(world, vm.id)
    assert world.state.find(Deleted, vm.id).vm.spec.nics == ()


@pytest.mark.parametrize(
    ("expression", "change"),
    [
        ("vm.spec.memory_mib <= 1024", GROW),
        ("size(vm.spec.nics) == 1", ADD),
        ("size(vm.spec.nics) == 1", REMOVE),
        ("vm.spec.cpu_limit == 0.0", LIMIT),
        ("vm.spec.max_vcpus <= 4", (WEB, {"spec": {"max_vcpus": 8}})),
        ("vm.spec.max_memory_mib > 0", (WEB, {"spec": {"max_memory_mib": None}})),
        ("vm.spec.nics.all(n, n.mbit_per_s == 0)", (DOWN[0], {"mbit_per_s": 1})),
    ],
)
async def test_admission_rules_see_it(world: LiveWorld, expression: str, change: Any) -> None:
    rule = {"name": "rule", "expression": expression, "message": "no", "mode": "deny"}
    await world.call("POST admission-rules", rule, by="default")
    errors = (await world.call(*change, status=422))["errors"]
    assert [error["code"] for error in errors] == ["rule_violated"]


async def test_members_of_a_group_cannot_begin_disconnected(world: LiveWorld) -> None:
    spec = SPEC | {"nics": [{"network": "app", "link": "down"}]}
    await world.call("POST templates", {"name": "cut", "spec": spec})
    faults = await world.faults("POST vm-groups", {"name": "g", "template": "cut", "count": 1})
    assert "members must be connected" in faults["/template"]


async def test_nothing_new_reaches_a_leader_of_the_previous_release() -> None:
    world = LiveWorld()
    await world.create("web", "lan", by="default")
    cluster = replace(world.state.cluster(), schema_level=TOPOLOGY_LEVEL)
    world.state.put(cluster, world.state.revision)
    nics = [{"link": "down"}, {"mbit_per_s": 1}]
    fields = [{"max_vcpus": 2}, {"max_memory_mib": 128}, {"cpu_limit": 1}]
    fields += [{"ha": {"start_delay_s": 1}}]
    specs = [*fields, *({"nics": [{"network": "lan", **nic}]} for nic in nics)]
    rules = ("vm.spec.cpu_limit > 0.0", "vm.spec.nics.all(n, n.mbit_per_s > 0)")
    requests = [
        *((WEB, {"spec": spec}) for spec in fields),
        *(("POST vms", new_vm("new", **spec)) for spec in specs),
        *(("POST templates", {"name": "new", "spec": SPEC | spec}) for spec in specs),
        *((ADD[0], {"network": "lan", **nic}) for nic in nics),
        *((f"PATCH {NICS}/lan", nic) for nic in (*nics, {"link": "up"})),
        *(("POST admission-rules", {"name": "r", "expression": e, "message": "no"}) for e in rules),
    ]
    world.sent.clear()
    for request, body in requests:
        await world.refusal(request, body, "upgrade_unfinished", by="default")
        assert world.sent <= {"ReadBarrier"}, (request, body)


async def test_a_maximum_needs_an_apic_id_for_each_vcpu(world: LiveWorld) -> None:
    world.put(spec=replace(world.record.spec, sockets=3, vcpus=3))
    faults = await world.faults(WEB, {"spec": {"max_vcpus": 195}})
    assert "3 sockets of 65 cores" in faults["/spec/max_vcpus"]
    await world.call(WEB, {"spec": {"max_vcpus": 192}})


async def test_a_maximum_fits_the_core_count_of_smbios_2(world: LiveWorld) -> None:
    world.put(spec=replace(world.record.spec, sockets=1))
    faults = await world.faults(WEB, {"spec": {"max_vcpus": 255}})
    assert "at most 254 cores" in faults["/spec/max_vcpus"]
    await world.call(WEB, {"spec": {"max_vcpus": 254}})


async def test_saved_memory_needs_the_maxima_of_its_guest(world: LiveWorld) -> None:
    vm = world.record
    node = world.state.find(Node, vm.status.node or "")
    raised = replace(vm, spec=replace(vm.spec, max_memory_mib=16384))
    plain = replace(vm, spec=replace(vm.spec, max_vcpus=None, max_memory_mib=None))
    saved = SimpleNamespace(cpu="", hardware=running_hardware(raised, node))
    assert hardware_changes(vm, saved, node) == ""
    assert "its maximum size was 4 vCPUs" in hardware_changes(raised, saved, node)
    saved.hardware = hardware_of(plain, "", node)
    assert "maximum size" not in saved.hardware
    assert hardware_changes(plain, saved, node) == ""
    assert "its maximum size was empty" in hardware_changes(vm, saved, node)
