"""Tests what an agent reports about guests whose bridge does not work."""

from __future__ import annotations

import asyncio

import pytest

from agent.drift.differences import differences
from agent.hypervisor.definitions import DefinedNic, Definition, Definitions
from agent.hypervisor.network_names import DETOUR_BRIDGE, nat_bridge
from agent.vm.reconciler import RESYNC_PERIOD_S
from shared.messages.protocol import Intent
from shared.model import NicSpec, ObservedPower
from shared.parts.attachments import NatFacts, Port
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.core.world import spec

PORT = Port(
    network="inner", mac="52:54:00:00:00:01", nat=NatFacts(subnet="10.7.0.0/24", gateway="10.7.0.1")
)
SPEC = spec(vcpus=1, memory_mib=64, nics=(NicSpec(network="inner"),))
BRIDGE = nat_bridge("inner")


@pytest.mark.virtual_clock
async def test_guest_keeps_running_while_its_bridge_is_reported() -> None:
    async with node() as it:
        assert (await it.wants(spec=SPEC, ports=(PORT,))).tap_fault == ""
        it.state.bridges_down.add(BRIDGE)
        await asyncio.sleep(RESYNC_PERIOD_S)
        report = await it.later()
        assert report.tap_fault == f"NIC {PORT.mac}: bridge {BRIDGE} is down"
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)
        stopped = await it.wants(revision=11, intent=Intent.STOP, spec=SPEC, ports=(PORT,))
        assert stopped.tap_fault == ""


@pytest.mark.virtual_clock
async def test_failed_read_replaces_the_last_result(monkeypatch: pytest.MonkeyPatch) -> None:
    async with node() as it:
        assert not (await it.wants(spec=SPEC, ports=(PORT,))).taps_unread
        with monkeypatch.context() as patch:
            patch.setattr(it.state, "tap_fault", lambda _: None)
            report = await it.wants(revision=11, spec=SPEC, ports=(PORT,))
        assert (report.tap_fault, report.taps_unread) == (None, True)
        report = await it.wants(revision=12, spec=SPEC, ports=(PORT,))
        assert (report.tap_fault, report.taps_unread) == ("", False)


@pytest.mark.parametrize(("bridge", "codes"), [(DETOUR_BRIDGE, []), ("br1", ["nic_moved"])])
def test_detour_of_a_tap_is_no_change_by_another_tool(bridge: str, codes: list[str]) -> None:
    here = Definition(nics=(DefinedNic(mac=PORT.mac, source=bridge),), vcpus=1, memory_mib=64)
    found = differences(VM, SPEC, (PORT,), (), Definitions(live=here, persistent=here), ())
    assert [difference.code for difference in found] == codes
