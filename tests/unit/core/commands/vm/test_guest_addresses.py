"""Tests which of a guest's reported IP addresses are stored, and when."""

from __future__ import annotations

from msgspec.structs import replace

from shared.derived.vm_properties import addresses_of
from shared.model import ObservedPower
from shared.parts.attachments import Port
from shared.parts.guests import ADDRESSES_MAX, outer_addresses
from tests.worlds.core.world import CoreWorld

RUNNING = ObservedPower.RUNNING


def test_only_addresses_by_which_others_reach_it_count() -> None:
    reported = (
        "127.0.0.1/8",
        "fe80::1",
        "::1",
        "0.0.0.0",
        "224.0.0.1",
        "10.0.4.17/24",
        "no address",
    )
    assert outer_addresses((*reported, "10.0.4.17", "2001:db8::7/64")) == (
        "10.0.4.17",
        "2001:db8::7",
    )
    many = tuple(f"10.0.0.{number}" for number in range(200))
    assert outer_addresses(many) == many[:ADDRESSES_MAX]


def test_guest_addresses_are_written_on_change_and_cleared_with_the_guest() -> None:
    world = CoreWorld()
    vm_id = world.running()
    world.report(vm_id, RUNNING, addresses=("10.0.4.17",))
    assert addresses_of(world.vm(vm_id)) == ("10.0.4.17",)
    written = world.state.vms[vm_id].revision
    world.report(vm_id, RUNNING, addresses=("10.0.4.17",))
    world.report(vm_id, RUNNING)
    assert addresses_of(world.vm(vm_id)) == ("10.0.4.17",)
    assert world.state.vms[vm_id].revision == written, "nothing new is no write"
    world.report(vm_id, RUNNING, addresses=())
    assert addresses_of(world.vm(vm_id)) == ()
    world.report(vm_id, RUNNING, addresses=("10.0.4.18",))
    world.report(vm_id, ObservedPower.CRASHED)
    assert addresses_of(world.vm(vm_id)) == ()


def test_reported_address_that_novacron_assigned_is_not_written() -> None:
    world = CoreWorld()
    vm_id = world.running()
    stored = world.state.vms[vm_id]
    port = Port(network="lan", mac="52:54:00:00:00:01", address="10.0.4.17/24")
    world.state.put(replace(stored.record, ports=(port,)), stored.revision)
    world.report(vm_id, RUNNING, addresses=("10.0.4.17",))
    assert world.state.vms[vm_id].revision == stored.revision
    world.report(vm_id, RUNNING, addresses=("172.17.0.1", "10.0.4.17"))
    assert addresses_of(world.vm(vm_id)) == ("10.0.4.17", "172.17.0.1")
