"""A node that starts no guests: the test guest tells it from a VM that does not start."""

from __future__ import annotations

import asyncio

import pytest

from agent.node_health import TEST_PERIOD_S, NodeHealth
from shared.errors import HypervisorError
from shared.parts.node_faults import NodeFaultKind
from tests.worlds.agent.node_health import watched

pytestmark = pytest.mark.virtual_clock

REFUSAL = HypervisorError("QEMU has ended")


def kinds(health: NodeHealth) -> list[NodeFaultKind]:
    return [fault.kind for fault in health.faults]


async def test_a_vm_that_does_not_start_beside_a_test_guest_that_does_is_its_own_fault() -> None:
    async with watched() as (health, guests, _):
        await asyncio.sleep(600)
        assert guests.starts == 0, "without a refused start there is no doubt"
        for _ in range(100):
            health.note_refused_start(REFUSAL)
            await asyncio.sleep(1)
        assert health.faults == ()
        assert 2 <= guests.starts <= 1 + 100 / TEST_PERIOD_S, "a VM that fails on costs little"


async def test_a_node_that_starts_not_even_the_test_guest_is_at_fault_until_it_does() -> None:
    async with watched() as (health, guests, _):
        guests.refusal = HypervisorError("cannot access /dev/kvm")
        health.note_refused_start(REFUSAL)
        await asyncio.sleep(1)
        (fault,) = health.faults
        assert fault.kind is NodeFaultKind.STARTS_NO_GUESTS
        assert "cannot access /dev/kvm" in fault.why
        await asyncio.sleep(10 * TEST_PERIOD_S)
        assert kinds(health) == [NodeFaultKind.STARTS_NO_GUESTS]
        assert guests.starts <= 11

        guests.refusal = None
        await asyncio.sleep(TEST_PERIOD_S)
        assert health.faults == (), "it is let in again by itself"


async def test_a_vm_that_starts_proves_that_the_node_does() -> None:
    async with watched() as (health, guests, _):
        guests.refusal = HypervisorError("internal error")
        health.note_refused_start(REFUSAL)
        await asyncio.sleep(1)
        assert health.faults
        health.note_start()
        assert health.faults == ()
        await asyncio.sleep(10 * TEST_PERIOD_S)
        assert guests.starts == 1


async def test_a_test_that_cannot_be_made_says_nothing() -> None:
    async with watched() as (health, guests, state):
        state.libvirtd_dies()
        health.note_refused_start(REFUSAL)
        await asyncio.sleep(1)
        assert (health.faults, guests.starts) == ((), 0)
        await asyncio.sleep(60)
        assert kinds(health) == [NodeFaultKind.LIBVIRT_SILENT]
        state.libvirtd_returns()
        await asyncio.sleep(1)
        assert health.faults == ()
