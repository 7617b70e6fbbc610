"""Nothing cuts short the shutdown of a held guest; a returned node lacks only what it lost."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.node.maintenance import shut_down_for_maintenance
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.expiry.commands import ExpireVm
from controlplane.features.maintenance import health
from controlplane.fencing.rules import MachineFacts
from shared.derived.states import VmAction
from shared.derived.vm_properties import is_told_to_stop
from shared.errors import StateConflict
from shared.model import Power, Vm
from shared.parts.cpu_models import QEMU64
from shared.parts.expiry import Expiry
from tests.worlds.core.marked_nodes import marked
from tests.worlds.core.tables import NOW, VM_ID, a_cluster, a_node, a_vm, world_of
from tests.worlds.core.world import CoreWorld

EXPIRY = Expiry(until=NOW)


class Hold:
    def decide(self, transaction: Transaction) -> None:
        shut_down_for_maintenance(transaction, transaction.vm(VM_ID), 300, Author("ada"))


class Expire:
    def decide(self, transaction: Transaction) -> None:
        transaction.is_automatic = True
        ExpireVm(vm_id=VM_ID, seen=EXPIRY).decide(transaction)


def held() -> CoreWorld:
    world = world_of(a_cluster(), a_node(boot_id="boot-1"), a_vm(expiry=EXPIRY))
    world.apply(Hold())
    return world


def test_expiry_lets_the_guest_finish_its_shutdown() -> None:
    world = held()
    request = world.vm(VM_ID).request
    world.apply(Expire())
    assert (world.vm(VM_ID).spec.power, world.vm(VM_ID).request) == (Power.STOPPED, request)


@pytest.mark.parametrize("action", sorted(set(VmAction) - {VmAction.STOP, VmAction.DELETE}))
def test_no_other_request_replaces_the_shutdown(action: VmAction) -> None:
    world = held()
    with pytest.raises(StateConflict):
        world.act(VM_ID, action)
    assert is_told_to_stop(world.vm(VM_ID))


def test_node_does_not_lack_the_cpu_model_of_a_vm_that_was_deleted_meanwhile() -> None:
    world = CoreWorld()
    node, vm = world.node(), a_vm()
    cpu = replace(node.inventory.cpu, models=(QEMU64, "x86-64-v3"))
    node = replace(node, inventory=replace(node.inventory, cpu=cpu))
    machine = MachineFacts(
        node="", address="", boot_id="", leader_boot_id="", replicas=(), members=()
    )
    world.state.put(replace(vm, status=replace(vm.status, cpu="x86-64-v3")), world.state.revision)
    had = health.traits(world.state, node, machine)
    assert "CPU model x86-64-v3" in had
    world.state.remove(Vm, VM_ID)
    assert not health.missing(had, health.traits(world.state, marked(node), machine))
