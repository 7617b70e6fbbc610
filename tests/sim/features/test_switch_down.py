"""Starts of VMs in overlay networks on a node whose Open vSwitch is down."""

from __future__ import annotations

import asyncio

import pytest

from agent.hypervisor.ovn_faults import OvnFault
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition
from shared.errors import SwitchUnavailable
from shared.model import DiskSpec, NicSpec, ObservedPower, OperationState
from shared.parts.spec_parts import HaSpec
from tests.sim.bench import ADMIN
from tests.sim.overlay_bench import OverlayBench, run

LOCAL = (DiskSpec(name="root", size_gib=1),)
AGAIN_S = 5.0


async def start_as_the_switch_dies(bench: OverlayBench) -> OperationView:
    """Have the switch die once ``a`` has its permit, before the leader can know."""
    context = bench.cluster.context()
    await bench.succeeds(act_on_vm(context, ADMIN, "a", VmAction.STOP))
    generation = bench.vm("a").status.generation

    def strike() -> None:
        if bench.vm("a").status.generation > generation:
            bench.first.ovn.fail(OvnFault.NO_SWITCH)
            bench.hooks.clear()

    bench.hooks.append(strike)
    return await act_on_vm(context, ADMIN, "a", VmAction.START)


@pytest.mark.parametrize("restart", [True, False])
def test_refused_start_is_no_crash_and_follows_the_switch_at_once(restart: bool) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=LOCAL, ha=HaSpec(restart=restart))
        operation = await start_as_the_switch_dies(bench)
        await asyncio.sleep(20)
        status, placed = bench.vm("a").status, condition(bench.vm("a"), PLACED)
        assert status.fault is not None
        assert (status.fault.code, status.generation) == (SwitchUnavailable.code, 2)
        assert (status.crashes, status.failed_on, bench.record(bench.first).faults) == (0, (), ())
        assert placed is not None
        assert "ovs-vswitchd is not running" in placed.message
        await bench.add_vm("plain", bench.first, nics=(NicSpec(network="lan"),))

        bench.first.ovn.mend()

        assert (await bench.ended(operation, AGAIN_S)).state is OperationState.SUCCEEDED
        assert bench.vm("a").status.fault is None

    run(story)


def test_vm_without_local_disks_starts_on_another_node() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        operation = await start_as_the_switch_dies(bench)
        assert (await bench.ended(operation, 3 * AGAIN_S)).state is OperationState.SUCCEEDED
        assert bench.places()["a"] != bench.first.name

    run(story)


def test_crashed_guest_gets_no_permit_until_the_switch_is_back() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=LOCAL)
        bench.first.ovn.fail(OvnFault.DATABASE_HANGS)
        await asyncio.sleep(2)
        bench.first.state.guest_crashes(bench.vm("a").domain_name)
        await asyncio.sleep(30)
        assert bench.vm("a").status.generation == 1
        bench.first.ovn.mend()
        await bench.until(lambda: bench.vm("a").status.power_seen is ObservedPower.RUNNING, AGAIN_S)

    run(story)
