"""Tests what an agent does with NICs in overlay networks, also while OVN has a fault."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from agent.cloud_init import network_config
from agent.drift.differences import differences
from agent.hypervisor.definitions import DefinedNic, Definition, Definitions
from agent.hypervisor.ovn_faults import OvnFault
from agent.simulated.facts import simulated_ovn
from agent.simulated.node import SimulatedNodeState
from agent.vm.workers import WORKERS
from shared.errors import SwitchUnavailable
from shared.journals.migration import MigrationStage
from shared.messages.protocol import Intent, InventoryReport
from shared.model import NicSpec, ObservedPower
from shared.parts.attachments import Port
from shared.parts.ovn import INTEGRATION_BRIDGE, OvnPort
from shared.records.cloud_init import Seed
from tests.worlds.agent.agent_world import A_WHILE_S, VM, node
from tests.worlds.agent.migration_pair import DESTINATION, pair
from tests.worlds.agent.node_health import watched
from tests.worlds.agent.session_session import site
from tests.worlds.core.world import desired, spec

UUID = "6f1e0c7e-5d0b-5b8e-9d0a-6e6f76616372"
LAN = Port(network="lan", mac="52:54:00:00:00:01")
APP = Port(
    network="app",
    mac="52:54:00:00:00:02",
    address="10.0.0.5/24",
    ovn=OvnPort(network="net-1", port=UUID, mtu=1442),
)
OF_SWITCH = sorted(set(OvnFault) - {OvnFault.NO_CONTROLLER, OvnFault.NO_ADDRESS}, key=str)


def with_nics(*ports: Port) -> dict[str, Any]:
    return {"spec": spec(nics=tuple(NicSpec(network=p.network) for p in ports)), "ports": ports}


def install(state: SimulatedNodeState, *faults: OvnFault) -> None:
    state.facts = replace(state.facts, ovn=simulated_ovn("192.0.2.1"))
    state.ovn_faults = set(faults)


@pytest.mark.virtual_clock
@pytest.mark.parametrize("fault", OF_SWITCH)
async def test_start_is_refused_before_libvirt_is_asked_while_the_switch_is_down(
    fault: OvnFault,
) -> None:
    async with node() as it:
        install(it.state, fault)
        report = await it.wants(**with_nics(LAN, APP))
        assert report.fault is not None
        assert (report.power, report.fault.code) == (ObservedPower.FAILED, SwitchUnavailable.code)
        assert fault.value in report.fault.detail
        assert not {"define", "start"} & set(it.hooks.acts)
        report = await it.wants(generation=2, revision=11, **with_nics(LAN))
        assert report.power is ObservedPower.RUNNING


@pytest.mark.virtual_clock
@pytest.mark.parametrize("fault", [OvnFault.NO_CONTROLLER, OvnFault.NO_ADDRESS])
async def test_fault_beside_the_switch_stops_no_start_but_a_live_arrival(fault: OvnFault) -> None:
    async with node() as it:
        install(it.state, fault)
        assert (await it.wants(**with_nics(APP))).power is ObservedPower.RUNNING
    async with pair() as both:
        install(both.two.state, fault)
        order = both.order(DESTINATION, MigrationStage.PREPARE)
        both.two.agent.take(both.wish(DESTINATION, order, **with_nics(APP)))
        await asyncio.sleep(A_WHILE_S)
        report = both.report(DESTINATION)
        assert report.fault is not None
        assert (report.fault.code, report.target) == (SwitchUnavailable.code, None)
        assert both.two.hooks.acts == []
        await both.prepare()  # the same VM without that NIC


@pytest.mark.virtual_clock
async def test_refusal_by_the_switch_starts_no_test_guest() -> None:
    async with watched() as (health, guests, _):
        health.note_refused_start(SwitchUnavailable("it hangs"))
        await asyncio.sleep(A_WHILE_S)
        assert (guests.starts, health.faults) == (0, ())


@pytest.mark.virtual_clock
async def test_overlay_vms_that_wait_in_libvirt_leave_workers_to_other_vms() -> None:
    async with node() as it:
        install(it.state)
        many = [
            desired(vm_id=f"vm-{n}", domain_name=f"vm-{n}", domain_uuid=str(n), **with_nics(APP))
            for n in range(2, 2 + 2 * WORKERS)
        ]
        for each in many:
            it.agent.take(each)
        await it.later()
        it.hooks.hold_before["stop"] = held = asyncio.Event()
        for each in many:
            it.agent.take(replace(each, revision=11, intent=Intent.STOP))
        await it.wants(**with_nics(LAN))
        assert it.power() is ObservedPower.RUNNING
        held.set()
        await it.later()
        assert [name for name, each in it.state.domains.items() if each.is_active()] == [VM]


@pytest.mark.virtual_clock
@pytest.mark.parametrize("libvirtd_runs", [True, False])
async def test_leader_learns_of_a_fault_and_its_end_within_two_seconds(libvirtd_runs: bool) -> None:
    async with site() as it:
        install(it.state)
        leader, hello = await it.welcome()
        assert hello.inventory.ovn == simulated_ovn("192.0.2.1")
        it.state.libvirtd_runs = libvirtd_runs
        for faults, said in (({OvnFault.NO_SWITCH}, "ovs-vswitchd is not running"), (set(), "")):
            await asyncio.sleep(3.3)
            it.state.ovn_faults = faults
            async with asyncio.timeout(2):
                report = await leader.expect(InventoryReport)
            assert (report.inventory.ovn.fault, report.faults) == (said, ())


@pytest.mark.virtual_clock
async def test_leader_learns_of_an_uplink_s_fault_while_libvirt_holds_up_the_inventory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with site() as it:
        install(it.state)
        leader, _ = await it.welcome()
        monkeypatch.setattr(it.driver, "facts", asyncio.Event().wait)
        for fault in ("bridge br0 is down", "", "bridge br0 has no link on eth0"):
            await asyncio.sleep(1.3)
            it.state.uplink_fault = fault
            async with asyncio.timeout(2):
                report = await leader.expect(InventoryReport)
            assert report.inventory.ovn.uplinks[0].fault == fault


@pytest.mark.virtual_clock
async def test_stopped_vm_with_other_nics_has_no_drift_and_starts_with_them() -> None:
    seeded = {"seeded": True, "seed": Seed(hostname="web")}
    async with node() as it:
        install(it.state)
        await it.wants(**seeded, **with_nics(LAN))
        await it.wants(revision=11, intent=Intent.STOP, **with_nics(LAN))
        assert (await it.wants(revision=12, intent=Intent.STOP, **with_nics(APP))).differences == ()
        report = await it.wants(revision=13, generation=2, **seeded, **with_nics(APP))
        assert (report.power, report.differences) == (ObservedPower.RUNNING, ())
        assert it.state.ovn_taps() == {UUID: True}
        seed = it.state.seeds[VM]
        assert (APP.mac.encode() in seed, LAN.mac.encode() in seed) == (True, False)


@pytest.mark.parametrize(
    ("port", "ovn_port", "codes"),
    [
        (APP, UUID, []),
        (APP, "", ["nic_moved"]),
        (APP, UUID.replace("6", "7"), ["nic_moved"]),
        # An adopted domain on a bridge of Open vSwitch.
        (replace(APP, ovn=None, bridge=INTEGRATION_BRIDGE), UUID, []),
    ],
)
def test_another_ovn_port_than_the_recorded_one_is_a_difference(
    port: Port, ovn_port: str, codes: list[str]
) -> None:
    nic = DefinedNic(mac=port.mac, source=INTEGRATION_BRIDGE, ovn_port=ovn_port)
    here = Definition(nics=(nic,), vcpus=1, memory_mib=64)
    seen = Definitions(live=here, persistent=here)
    found = differences(VM, spec(vcpus=1, memory_mib=64), (port,), (), seen, ())
    assert [each.code for each in found] == codes


def test_cloud_init_sets_the_mtu_of_overlay_nics_only() -> None:
    ethernets = network_config((LAN, APP))["ethernets"]
    assert [each.get("mtu") for each in ethernets.values()] == [None, 1442]
