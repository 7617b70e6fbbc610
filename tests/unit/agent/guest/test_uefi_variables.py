"""A guest's UEFI variables reach the control plane, and the next node from there."""

from __future__ import annotations

import asyncio
import random
import zlib
from typing import Any

import pytest
from msgspec.structs import replace

from agent.guest.uefi_variables import PERIOD_S, UefiVariableWatcher
from controlplane.sessions.desired import desired_of
from shared.errors import HypervisorError
from shared.firmware.variable_store import PACKED_BYTES_MAX
from shared.journals.migration import MigrationStage
from shared.messages.protocol import Desired, Intent, MigrationOrder, MigrationRole
from shared.model import BootSpec, ObservedPower, Term
from shared.parts.spec_parts import Firmware
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.core.world import CoreWorld, desired, spec

pytestmark = pytest.mark.virtual_clock

UEFI = spec(boot=BootSpec(kernel="tiny-kernel", firmware=Firmware.UEFI))


async def looked(there: Node, times: int = 1) -> tuple[UefiVariableWatcher, list[str]]:
    """Return what has looked at the node so often, and the VMs that it wants to report again."""
    again: list[str] = []
    keeper = UefiVariableWatcher(
        there.driver, there.agent.desired, there.agent.is_paused, again.append
    )
    looking = asyncio.ensure_future(keeper.run())
    await asyncio.sleep((times - 0.5) * PERIOD_S)
    looking.cancel()
    return keeper, again


async def test_uefi_variables_are_reported_until_the_record_has_them() -> None:
    async with node() as there:
        report = await there.wants(spec=UEFI)
        keeper, again = await looked(there, times=3)
        assert again == [VM]
        packed = keeper.record_report(report).uefi_variables
        assert packed is not None
        assert zlib.decompress(packed) == b"boot "

        there.agent.take(desired(spec=UEFI, revision=11, uefi_sum=zlib.crc32(packed)))
        assert keeper.record_report(report).uefi_variables is None


async def test_variables_beyond_the_leaders_limit_are_reported_by_size_only() -> None:
    async with node() as there:
        report = await there.wants(spec=UEFI)
        there.state.uefi_variables[VM] = random.Random(1).randbytes(25_000)
        keeper, _ = await looked(there)
        to_old_leader = keeper.record_report(report)
        assert to_old_leader.uefi_variables is None
        assert to_old_leader.uefi_bytes > 25_000

        there.agent.take(desired(spec=UEFI, revision=11, uefi_bytes_max=PACKED_BYTES_MAX))
        assert keeper.record_report(report).uefi_variables is not None


async def test_variables_are_final_only_if_read_after_the_guest_has_ended() -> None:
    async with node() as there:
        stopped = replace(await there.wants(spec=UEFI), power=ObservedPower.STOPPED)
        keeper, _ = await looked(there)
        polling = asyncio.ensure_future(keeper.run())
        await asyncio.sleep(1)
        there.state.uefi_variables[VM] = b"entry"
        assert keeper.record_report(stopped).uefi_final_sum is None
        await asyncio.sleep(5)
        polling.cancel()
        assert keeper.record_report(stopped).uefi_final_sum == zlib.crc32(zlib.compress(b"entry"))


async def test_a_guest_without_uefi_is_not_asked_for() -> None:
    async with node() as there:
        report = await there.wants()
        keeper, again = await looked(there)
        assert again == []
        assert keeper.record_report(report) is report


@pytest.mark.parametrize(
    ("sent", "found"),
    [(zlib.compress(b"entry "), b"entry boot "), (b"damaged", b"boot "), (b"", b"boot ")],
)
async def test_new_node_gets_uefi_variables_before_the_guest_starts(
    sent: bytes, found: bytes
) -> None:
    async with node() as there:
        report = await there.wants(spec=UEFI, uefi_variables=sent)
        assert report.power is ObservedPower.RUNNING
        assert there.state.uefi_variables[VM] == found


async def test_guest_does_not_start_while_its_uefi_variables_cannot_be_written() -> None:
    async with node() as there:
        sent = zlib.compress(b"entry ")
        there.hooks.refuse["put_uefi_variables"] = HypervisorError("no space left on device")
        report = await there.wants(spec=UEFI, uefi_variables=sent)
        assert (report.power, there.state.uefi_variables) == (ObservedPower.FAILED, {})

        there.hooks.refuse.clear()
        await there.wants(spec=UEFI, uefi_variables=sent, generation=2, revision=11)
        assert there.state.uefi_variables[VM] == b"entry boot "


async def test_the_file_of_a_guest_that_is_arriving_is_not_looked_at() -> None:
    async with node() as there:
        there.state.uefi_variables[VM] = b"template"
        order = MigrationOrder(
            operation="op-1",
            role=MigrationRole.DESTINATION,
            stage=MigrationStage.TRANSFER,
            generation=2,
            source_generation=1,
            boot_id="boot-1",
            peer="n2",
        )
        arriving = desired(spec=UEFI, intent=Intent.RECEIVE, permitted=False, migration=order)
        again: list[str] = []
        keeper = UefiVariableWatcher(
            there.driver, lambda: {VM: arriving}, there.agent.is_paused, again.append
        )
        looking = asyncio.ensure_future(keeper.run())
        await asyncio.sleep(3 * PERIOD_S)
        looking.cancel()
        assert again == []


async def test_a_node_that_knows_the_guest_keeps_its_own() -> None:
    async with node() as there:
        await there.wants(spec=UEFI)
        await there.driver.stop(VM, 1)
        old = zlib.compress(b"old ")
        await there.wants(spec=UEFI, revision=11, generation=2, uefi_variables=old)
        assert there.state.uefi_variables[VM] == b"boot boot "


async def test_restored_uefi_variables_replace_those_on_the_node() -> None:
    async with node() as there:
        report = await there.wants(spec=UEFI)
        keeper, _ = await looked(there)
        await there.driver.stop(VM, 1)
        old = zlib.compress(b"old ")
        sent = {"spec": UEFI, "uefi_variables": old, "uefi_restored": True}
        there.agent.take(desired(revision=11, permitted=False, **sent))
        # Those that the keeper has read are from before.
        assert keeper.record_report(report).uefi_variables is None

        await there.wants(revision=12, generation=2, **sent)

        assert there.state.uefi_variables[VM] == b"old boot "


def desired_state(world: CoreWorld, vm_id: str) -> Desired:
    found: Any = desired_of(world.state.vms[vm_id], world.node(), Term(1, 1), str)
    return found


async def test_uefi_variables_are_recorded_and_sent_with_the_next_start() -> None:
    world = CoreWorld()
    vm_id = world.running()
    world.report(vm_id, ObservedPower.RUNNING, uefi_variables=b"entries")
    world.report(vm_id, ObservedPower.RUNNING)
    running = desired_state(world, vm_id)
    assert (running.uefi_variables, running.uefi_sum) == (b"", zlib.crc32(b"entries"))

    world.report(vm_id, ObservedPower.CRASHED)
    world.permit(vm_id)
    assert desired_state(world, vm_id).uefi_variables == b"entries"


@pytest.mark.parametrize("files", [{}, {VM: b""}, {VM: bytes(8)}])
async def test_lost_nvram_file_is_replaced_by_the_recorded_one(files: dict[str, bytes]) -> None:
    async with node() as there:
        await there.wants(spec=UEFI)
        await there.driver.stop(VM, 1)
        there.state.uefi_variables = dict(files)
        recorded = zlib.compress(b"entry ")
        await there.wants(spec=UEFI, revision=11, generation=2, uefi_variables=recorded)
        assert there.state.uefi_variables[VM] == b"entry boot "
