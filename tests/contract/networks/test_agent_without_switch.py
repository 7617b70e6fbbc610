"""Tests an agent on real libvirt with more overlay VMs than workers, while its switch is dead."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from agent.libvirt.driver import LibvirtDriver
from agent.vm.workers import WORKERS
from shared.errors import SwitchUnavailable
from shared.messages.protocol import Intent, VmReport
from shared.model import NicSpec, ObservedPower
from shared.parts.attachments import Port
from shared.runtime.clock import SystemClock
from tests.contract.agent_on_libvirt import SPEC, VM, WAIT_LIMIT_S, LibvirtNode
from tests.contract.libvirt_process import BRIDGE, libvirt_process
from tests.contract.networks.open_vswitch import SWITCH, OpenVswitchProcesses
from tests.worlds.contract.overlay_nics import guest

pytestmark = [pytest.mark.libvirt, pytest.mark.long]

# libvirt needs 5 s for each, three at a time.
NUMBERS = range(2, 2 + 2 * WORKERS)
ON_BRIDGE = {
    "spec": replace(SPEC, nics=(NicSpec(network="lan"),)),
    "ports": (Port(network="lan", mac="52:54:00:00:01:01", bridge=BRIDGE),),
}


class OvnNode(LibvirtNode):
    def __init__(self, switch: OpenVswitchProcesses) -> None:
        super().__init__(switch.node)
        self._switch = switch

    def make_driver(self) -> LibvirtDriver:  # type: ignore[override]
        return LibvirtDriver(self._switch.settings(), SystemClock(), random.Random(1))

    def want_overlay_vms(self, **changes: Any) -> list[str]:
        guests = [guest(number) for number in NUMBERS]
        for each in guests:
            names = {"vm_id": each.name, "domain_name": each.name, "domain_uuid": each.uuid}
            self.want(**names, spec=each.spec, ports=each.ports, **changes)
        return [each.name for each in guests]

    def all_are(self, vm_ids: Iterable[str], holds: Callable[[VmReport], object]) -> bool:
        last = {report.vm_id: report for report in self.reports}
        return all(vm_id in last and holds(last[vm_id]) for vm_id in vm_ids)

    async def until_all(self, vm_ids: Iterable[str], holds: Callable[[VmReport], object]) -> None:
        async with asyncio.timeout(2 * WAIT_LIMIT_S):
            while not self.all_are(vm_ids, holds):  # noqa: ASYNC110 - reports come as a list
                await asyncio.sleep(0.05)


def is_paused(report: VmReport) -> bool:
    return report.power is ObservedPower.PAUSED


def is_stopped(report: VmReport) -> bool:
    return report.power is ObservedPower.STOPPED


def is_refused(report: VmReport) -> bool:
    return report.fault is not None and report.fault.code == SwitchUnavailable.code


async def test_vm_on_a_bridge_overtakes_overlay_vms_that_all_end_properly(
    debian_root: Path | None,
) -> None:
    # With leases, one of so many starts may deadlock, and no leader is here to repeat it.
    with libvirt_process(debian_root, disk_leases=False) as process:
        switch = OpenVswitchProcesses(process)
        node = OvnNode(switch)
        await node.start_agent()
        try:
            await node.driver.wait_connected()
            await node.until_all(node.want_overlay_vms(intent=Intent.PAUSE), is_paused)
            node.want(intent=Intent.PAUSE, **ON_BRIDGE)
            await node.until_all([VM], is_paused)
            node.want(intent=Intent.STOP, **ON_BRIDGE)
            await node.until_all([VM], is_stopped)
            switch.kill(SWITCH)

            overlay_vms = node.want_overlay_vms(intent=Intent.STOP)
            await asyncio.sleep(1)
            node.want(intent=Intent.PAUSE, generation=2, has_run=True, **ON_BRIDGE)
            await node.until_all([VM], is_paused)
            node.want(intent=Intent.STOP, generation=2, has_run=True, **ON_BRIDGE)
            await node.until_all([VM], is_stopped)
            assert not node.all_are(overlay_vms, is_stopped)

            await node.until_all(overlay_vms, is_stopped)
            await node.until_all(node.want_overlay_vms(generation=2), is_refused)
            node.want_overlay_vms(generation=2, intent=Intent.REMOVE)
            await node.until_all(overlay_vms, lambda report: report.removed)
            assert [each.name for each in await node.driver.domains()] == [VM]
        finally:
            await node.stop_agent()
