"""Tests `vm reclaim`, and what a migrated VM gives up when its guest migrates back."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.network.routing import floating_target
from controlplane.commands.resources.networks import DeleteNetwork
from controlplane.commands.returns.identity import GiveBack
from controlplane.commands.vm.vms import DeleteVm
from controlplane.services.spec.validation import name_faults
from shared.derived.states import VmAction
from shared.model import ObservedPower, Power, Vm
from shared.parts.hardware import HardwareSpec
from shared.parts.ovn import OvnNetwork
from shared.parts.tpm import TpmReport
from shared.records.history_entries import AuditRecord
from shared.records.network.routers import FloatingIp, Router
from shared.records.networks import Network
from shared.records.peering.peers import Decision
from tests.worlds.commands.disks import attach, made, make_volume, volume
from tests.worlds.commands.transit import LAN, Automatic, reclaim
from tests.worlds.core.world import BORN, USER


def identity(vm: Vm) -> tuple[object, ...]:
    return vm.name, vm.domain_uuid, vm.ports


def test_reclaimed_vm_is_an_ordinary_stopped_one(world):
    vm_id = world.leaving("migrated")
    assert "--confirm-off" in str(world.refused(reclaim(vm_id, confirm_off=False)))

    world.apply(reclaim(vm_id))

    assert (world.stage(vm_id), world.vm(vm_id).spec.power) == ("", Power.STOPPED)
    assert (world.decision, world.departure.reclaimed) == (Decision.MIGRATED, True)
    audited = (entry for entry in world.state.history.values() if isinstance(entry, AuditRecord))
    assert "vm.reclaim" in [entry.action for entry in audited]
    assert "already belongs" in str(world.refused(reclaim(vm_id)))
    world.act(vm_id, VmAction.START)
    assert world.permit(vm_id) == 2


@pytest.mark.parametrize("stage", ["copying", "stopping", "stopped", "releasing"])
def test_reclaim_of_a_leaving_vm_cancels_its_migration(world, stage):
    vm_id = world.leaving(stage)

    world.apply(reclaim(vm_id, confirm_off=False))

    assert (world.decision, world.departure.reclaimed) == (Decision.CANCELLED, False)
    assert world.vm(vm_id).spec.power is Power.RUNNING


@pytest.mark.parametrize(
    ("held", "confirm_off", "refusal"),
    [
        ({"received": False}, True, "lacks the last copy"),
        ({"is_open": True}, True, "novacron op cancel"),
        ({}, False, "--confirm-off"),
    ],
)
def test_reclaim_of_a_held_vm_is_refused(world, held, confirm_off, refusal):
    vm_id = world.held(**held)

    command = reclaim(vm_id, confirm_off=confirm_off, lift=world.lift(vm_id))

    assert refusal in str(world.refused(command))


def test_reclaim_lifts_a_hold_without_a_decision(world):
    vm_id = world.held()

    world.apply(reclaim(vm_id, lift=world.lift(vm_id)))

    assert world.permit(vm_id) == 1


@pytest.fixture
def old(world) -> Vm:
    """Return a VM with a volume that has migrated."""
    vm_id = world.guest()
    make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    return world.vm(world.leaving("migrated", vm_id))


def test_returning_vm_takes_over_name_addresses_uuid_and_volume_names(world, old):
    new_id = world.held(old)
    world.apply(world.lift(new_id))

    assert identity(world.vm(new_id)) == identity(old)
    assert world.state.vm_id_by_address("lan", "10.0.0.10") == new_id
    assert (volume(world).vm, volume(world, "data-old").vm) == (new_id, old.id)
    left = world.vm(old.id)
    assert (left.name, left.ports[0].address) == ("web-1-old", None)
    assert {left.domain_uuid, left.ports[0].mac}.isdisjoint({old.domain_uuid, old.ports[0].mac})
    assert "earlier state of 'web-1'" in str(world.refused(reclaim(old.id)))


def test_undone_return_gives_everything_back_once_its_node_has_cleaned_up(world, old):
    new_id = world.held(old)
    world.apply(world.discard(new_id))
    for early in (reclaim(old.id), GiveBack(vm_id=old.id)):
        assert "earlier state" in str(world.refused(early))

    world.removed(new_id)
    world.apply(GiveBack(vm_id=old.id))

    assert (identity(world.vm(old.id)), world.stage(old.id)) == (identity(old), "migrated")
    assert world.state.vm_id_by_address("lan", "10.0.0.10") == old.id
    assert volume(world).vm == old.id
    world.apply(reclaim(old.id))


def test_reclaim_after_the_returned_vm_was_deleted_takes_what_is_free(world, old):
    world.apply(world.discard(undone_id := world.held(old)))
    world.removed(undone_id)
    new_id = world.held(old)
    world.apply(world.lift(new_id))
    world.apply(DeleteVm(vm_id=new_id, by=USER, purge=True))
    world.removed(new_id)
    world.apply(GiveBack(vm_id=old.id))
    world.create("web-1", nics=(LAN,))

    world.apply(reclaim(old.id))

    ports = (replace(old.ports[0], address="10.0.0.11/24"),)
    assert identity(world.vm(old.id)) == ("web-1-old", old.domain_uuid, ports)


def test_reclaim_keeps_virtual_ips_apart_from_a_new_address_and_names_lost_ones(world, old):
    world.apply(world.discard(new_id := world.held(old)))
    world.removed(new_id)
    world.create("other", nics=(LAN,))
    vm, port = world.vm(old.id), replace(old.ports[0], virtual_ips=("10.0.0.11", "10.9.9.9"))
    given_up = replace(vm.transit.given_up, ports=(port,))
    world.put(replace(vm, transit=replace(vm.transit, given_up=given_up)))

    world.apply(Automatic(GiveBack(vm_id=old.id)))

    (port,) = world.vm(old.id).ports
    assert (port.address, port.virtual_ips) == ("10.0.0.12/24", ("10.0.0.11",))
    assert "10.9.9.9 is no longer free" in str(list(world.state.history.values()))


def test_old_vm_gets_no_shared_network_in_place_of_its_overlay_network(world):
    lan = world.state.find(Network, "network-1")
    overlay = replace(lan, id="network-9", tenant="default", ovn=OvnNetwork(key=1, mtu=1400))
    world.put(overlay)
    old = world.vm(world.leaving("migrated", world.guest(nics=(replace(LAN, unfiltered=True),))))
    new_id = world.held(old, received=False)
    world.apply(DeleteVm(vm_id=new_id, by=USER))
    world.removed(new_id)
    world.apply(DeleteNetwork(network_id=overlay.id, by=USER))

    assert "network create lan --overlay" in str(world.refused(reclaim(old.id)))

    world.put(replace(overlay, id="network-10"))
    world.apply(reclaim(old.id))
    assert world.vm(old.id).ports[0].ovn.network == "network-10"


def test_returned_vm_gets_the_floating_ip_of_the_old_one(world):
    made = {"created_at": BORN, "updated_at": BORN, "tenant": "default"}
    lan = world.state.find(Network, "network-1")
    overlay = {"ovn": OvnNetwork(key=1, mtu=1400), "router": "router-1", "gateway": "10.0.0.1"}
    world.put(replace(lan, tenant="default", **overlay))
    world.put(Router(id="router-1", name="main", key=2, outside="network-2", **made))
    old = world.vm(world.leaving("migrated"))
    world.put(FloatingIp(id="ip-1", name="192.0.2.9", network="network-2", vm=old.id, **made))

    world.apply(world.lift(new_id := world.held(old)))

    assert floating_target(world.state, world.state.find(FloatingIp, "ip-1"))[0].id == new_id


def test_old_vm_keeps_its_uuid_until_its_tpm_state_is_recorded(world):
    old = world.vm(world.leaving("migrated", world.guest(hardware=HardwareSpec(tpm=True))))
    new_id = world.state.operations[world.apply(world.arrival(old))].record.target

    assert "has not reported its last TPM state" in str(world.refused(world.place(new_id)))
    assert world.vm(old.id).domain_uuid == old.domain_uuid != world.vm(new_id).domain_uuid

    world.report(old.id, ObservedPower.SHUT_OFF, tpm=TpmReport(generation=1, final=True))
    world.apply(world.place(new_id))

    assert world.vm(new_id).domain_uuid == old.domain_uuid != world.vm(old.id).domain_uuid


@pytest.mark.parametrize("twin", ["reclaimed", "returning", "deleting", "of another tenant"])
def test_machine_that_is_here_cannot_arrive(world, old, twin):
    if twin == "reclaimed":
        world.apply(reclaim(old.id))
    elif twin == "returning":
        world.apply(world.arrival(old))
    elif twin == "deleting":
        world.apply(DeleteVm(vm_id=old.id, by=USER))

    tenant = "tenant-2" if twin == "of another tenant" else "default"

    assert old.domain_uuid in str(world.refused(world.arrival(old, tenant)))


@pytest.mark.parametrize("name", ["a" * 63, f"{'a' * 47}-b", f"{'a' * 47}.b"])
def test_old_vm_gets_a_valid_name_that_is_free(world, name):
    old = world.vm(world.leaving("migrated", world.guest(name=name)))
    world.create(f"{name[:48]}-old")

    world.held(old)

    assert not list(name_faults(world.vm(old.id).name, "/name"))
    assert world.state.vm_id_by_name("default", world.vm(old.id).name) == old.id
