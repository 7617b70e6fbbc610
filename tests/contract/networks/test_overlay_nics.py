"""The contract of NICs in overlay networks, also while Open vSwitch is dead or hangs."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Protocol

import pytest
from msgspec.structs import replace

from agent.doctor import ovn as examine_ovn
from agent.hypervisor.definitions import DefinedNic
from agent.hypervisor.network_names import ovn_tap
from agent.hypervisor.ovn_faults import OvnFault
from agent.hypervisor.port import Hypervisor
from agent.libvirt.driver import LibvirtDriver
from agent.ovn_host import HANGS_AFTER_S, OvnHost
from agent.simulated.driver import SimulatedDriver
from agent.simulated.facts import simulated_facts, simulated_ovn
from agent.simulated.node import SimulatedNodeState
from shared.derived.findings import Verdict
from shared.errors import HypervisorError, SwitchUnavailable
from shared.model import ObservedPower
from shared.parts.attachments import NatFacts
from shared.parts.hardware import NicModel
from shared.parts.ovn import INTEGRATION_BRIDGE, OvnFacts
from shared.runtime.clock import SystemClock
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import BRIDGE, libvirt_process
from tests.contract.networks.open_vswitch import CONTROLLER, DATABASE, SWITCH, OpenVswitchProcesses
from tests.worlds.contract.hypervisor import power_of, remove_all, until
from tests.worlds.contract.overlay_nics import MTU, guest, ovn_port, start

FAULTS = {
    DATABASE: OvnFault.NO_DATABASE,
    SWITCH: OvnFault.NO_SWITCH,
    CONTROLLER: OvnFault.NO_CONTROLLER,
}
# Less than libvirt waits for a switch that does not answer.
IN_TIME_S = 4.5


class OvnWorld(Protocol):
    @property
    def driver(self) -> SimulatedDriver | LibvirtDriver: ...

    def kill(self, daemon: str) -> None: ...

    def mend(self) -> None: ...

    def plugged(self) -> set[str]:
        """Return the OVN ports whose taps the switch has."""
        ...


class SimulatedOvnWorld:
    def __init__(self) -> None:
        self._state = SimulatedNodeState(simulated_facts(ovn=simulated_ovn("127.0.0.1")))
        self.driver = SimulatedDriver(self._state, SystemClock())

    def kill(self, daemon: str) -> None:
        self._state.ovn_faults.add(FAULTS[daemon])

    def mend(self) -> None:
        self._state.ovn_faults.clear()

    def plugged(self) -> set[str]:
        return set(self._state.ovn_taps())


class RealOvnWorld:
    def __init__(self, switch: OpenVswitchProcesses, driver: LibvirtDriver) -> None:
        self.switch, self.driver = switch, driver
        self.kill, self.mend, self.plugged = switch.kill, switch.mend, switch.plugged


@pytest.fixture(scope="module")
def switch(debian_root: Path | None) -> Iterator[OpenVswitchProcesses]:
    with libvirt_process(debian_root) as process:
        yield OpenVswitchProcesses(process)


@pytest.fixture
async def real(switch: OpenVswitchProcesses) -> AsyncIterator[RealOvnWorld]:
    async with libvirt_driver(switch.settings()) as driver:
        yield RealOvnWorld(switch, driver)
        switch.mend()
        await remove_all(driver)


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[OvnWorld]:
    if request.param == "simulated":
        yield SimulatedOvnWorld()
        return
    switch: OpenVswitchProcesses = request.getfixturevalue("switch")
    async with libvirt_driver(switch.settings()) as driver:
        yield RealOvnWorld(switch, driver)
        switch.mend()
        await remove_all(driver)


async def state_of(driver: Hypervisor) -> OvnFacts:
    ovn = await driver.ovn()
    assert ovn is not None
    return ovn


async def until_fault(driver: Hypervisor, fault: str) -> None:
    async def check() -> bool:
        return (await state_of(driver)).fault == fault

    await until(check, f"the fault {fault!r}")


async def test_overlay_nic_is_in_the_switch_while_its_guest_runs(world: OvnWorld) -> None:
    driver, wanted, port = world.driver, guest(1), ovn_port(1).port
    facts = await driver.facts()
    assert facts.ovn is not None
    assert (facts.ovn.address, facts.ovn.fault) == ("127.0.0.1", "")
    assert facts.ovn.release[:2].isdigit()
    assert INTEGRATION_BRIDGE not in {bridge.name for bridge in facts.bridges}
    await start(driver, wanted)
    assert world.plugged() == {port}
    seen = await driver.disks.definitions(wanted.name, ())
    assert seen.live is not None
    nic = DefinedNic(mac=wanted.ports[0].mac, source=INTEGRATION_BRIDGE, ovn_port=port)
    assert seen.live.nics == (nic,)
    await driver.stop(wanted.name, 1)
    assert world.plugged() == set()


async def test_guest_starts_and_stays_without_ovn_controller(world: OvnWorld) -> None:
    world.kill(CONTROLLER)
    ovn = await state_of(world.driver)
    assert (ovn.fault, ovn.switch_down) == ("ovn-controller is not running", False)
    await start(world.driver, guest(1))
    assert world.plugged() == {ovn_port(1).port}


@pytest.mark.parametrize("daemon", [DATABASE, pytest.param(SWITCH, marks=pytest.mark.long)])
async def test_dead_switch_refuses_only_the_start_of_overlay_guests(
    world: OvnWorld, daemon: str
) -> None:
    driver, leaving, coming = world.driver, guest(1), guest(2)
    await start(driver, leaving)
    world.kill(daemon)
    ovn = await state_of(driver)
    assert (ovn.fault, ovn.switch_down) == (f"{daemon} is not running", True)
    with pytest.raises(SwitchUnavailable):
        await start(driver, coming)
    await start(driver, guest(3, bridge="br0" if isinstance(driver, SimulatedDriver) else BRIDGE))
    await driver.stop(leaving.name, 1)
    await driver.undefine(leaving.name, 1)
    assert await driver.domain(leaving.name) is None
    await driver.ovn()
    world.mend()
    assert not (await state_of(driver)).fault
    await start(driver, replace(coming, generation=2))
    assert world.plugged() == {ovn_port(2).port}


@pytest.mark.parametrize("kind", ["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def test_node_without_ovn_defines_no_overlay_nic(
    kind: str, request: pytest.FixtureRequest
) -> None:
    async def check(driver: Hypervisor) -> None:
        assert (await driver.ovn(), (await driver.facts()).ovn) == (None, None)
        with pytest.raises(HypervisorError, match="no OVN for network 'app'"):
            await driver.define(guest(1))

    if kind == "simulated":
        await check(SimulatedDriver(SimulatedNodeState(simulated_facts()), SystemClock()))
        return
    async with libvirt_driver(libvirt_settings(request.getfixturevalue("switch").node)) as driver:
        await check(driver)


@pytest.mark.long
@pytest.mark.libvirt
async def test_port_left_in_the_switch_takes_no_tap_of_another_guest(real: RealOvnWorld) -> None:
    driver, switch, tap = real.driver, real.switch, ovn_tap(ovn_port(1))
    await start(driver, guest(1))
    switch.kill(DATABASE)
    await driver.stop(guest(1).name, 1)
    switch.mend()
    assert tap in switch.ports(), "libvirt could not remove it"
    # libvirtd numbers its own taps from the beginning again.
    switch.node.kill()
    switch.node.start()
    async with libvirt_driver(switch.settings()) as again:
        await start(again, guest(2, bridge=BRIDGE))
        members = [each.name for each in (switch.node.network_dir / BRIDGE / "brif").iterdir()]
        assert (members, switch.plugged()) == (["vnet0"], set())
        await start(again, replace(guest(1), generation=2))
        assert switch.plugged() == {ovn_port(1).port}
    await driver.wait_connected()


@pytest.mark.long
@pytest.mark.libvirt
@pytest.mark.parametrize("model", [NicModel.VIRTIO_NET, NicModel.E1000E, NicModel.VMXNET3])
async def test_tap_has_the_mtu_and_counts_traffic_with_any_card(
    real: RealOvnWorld, model: NicModel
) -> None:
    wanted = guest(1)
    hardware = replace(wanted.spec.hardware, nic_model=model)
    await real.driver.define(replace(wanted, spec=replace(wanted.spec, hardware=hardware)))
    await real.driver.start(wanted.name, 1)
    tap = real.switch.node.network_dir / ovn_tap(ovn_port(1))
    assert int((tap / "mtu").read_text()) == MTU
    if model is not NicModel.VIRTIO_NET:
        return  # the tiny guest has no driver for it

    async def has_received() -> bool:
        real.switch.send_from(tap.name)
        return any(each.network_receive_bytes_total for each in await real.driver.samples())

    await until(has_received, "traffic in the samples")


@pytest.mark.long
@pytest.mark.libvirt
@pytest.mark.parametrize("daemon", [DATABASE, SWITCH])
async def test_hung_switch_is_found_and_holds_up_no_other_guest(
    real: RealOvnWorld, daemon: str
) -> None:
    driver, switch = real.driver, real.switch
    nat = NatFacts(subnet="10.77.5.0/24", gateway="10.77.5.1")
    # libvirt waits 5 s for each NIC, which leaves the other guests time also on a busy machine.
    ports = tuple(guest(number).ports[0] for number in range(10, 16))
    nics = guest(1).spec.nics * len(ports)
    await start(driver, replace(guest(1), spec=replace(guest(1).spec, nics=nics), ports=ports))
    switch.signal(daemon, signal.SIGSTOP)
    found = asyncio.create_task(until_fault(driver, f"{daemon} hangs"))
    refused = asyncio.create_task(start(driver, guest(2)))
    stopping = asyncio.create_task(driver.stop(guest(1).name, 1))
    await asyncio.sleep(1)
    for other in (guest(3, bridge=BRIDGE), guest(4, nat=nat)):
        await start(driver, other)
        await driver.stop(other.name, 1)
    assert not stopping.done(), "the others have not waited for it"
    with pytest.raises(SwitchUnavailable, match="Unable to add port"):
        await refused
    await found
    assert driver.answers()
    ovn = switch.settings().ovn
    assert ovn is not None
    findings = await asyncio.to_thread(
        list, examine_ovn(ovn, OvnHost(ovn, switch.node.network_dir))
    )
    assert [(each.verdict, each.detail) for each in findings] == [
        (Verdict.FAILED, f"{daemon} hangs")
    ]
    await stopping
    assert await power_of(driver, guest(1).name) is ObservedPower.STOPPED
    await driver.undefine(guest(1).name, 1)
    await driver.ovn()
    switch.mend()
    async with asyncio.timeout(IN_TIME_S):
        await until_fault(driver, "")
    await start(driver, replace(guest(2), generation=2))
    assert switch.plugged() == {ovn_port(2).port}


@pytest.mark.long
@pytest.mark.libvirt
async def test_idle_switch_is_not_taken_for_a_hung_one(real: RealOvnWorld) -> None:
    real.switch.kill(CONTROLLER)
    end_s = time.monotonic() + 3 * HANGS_AFTER_S
    while time.monotonic() < end_s:
        assert not (await state_of(real.driver)).switch_down
        await asyncio.sleep(1)


@pytest.mark.long
@pytest.mark.libvirt
async def test_guests_outlive_a_restart_of_libvirtd_beside_a_hung_switch(
    real: RealOvnWorld,
) -> None:
    switch = real.switch
    await start(real.driver, guest(1))
    switch.signal(DATABASE, signal.SIGSTOP)
    switch.node.kill()
    switch.node.start()
    async with libvirt_driver(switch.settings()) as again:
        await start(again, guest(2, bridge=BRIDGE))
        assert await power_of(again, guest(1).name) is ObservedPower.PAUSED
    switch.mend()
    assert switch.plugged() == {ovn_port(1).port}
    await real.driver.wait_connected()
