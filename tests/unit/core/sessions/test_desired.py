"""Tests the desired state that an agent gets for a VM, and when it includes a start permit."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.vm.vms import DeleteVm
from controlplane.sessions.desired import desired_of
from shared.derived.states import VmAction
from shared.messages.protocol import Desired, Intent
from shared.model import ObservedPower, Power, Term
from tests.worlds.core.world import USER, CoreWorld

TERM = Term(1, 7)


def desired_state(world: CoreWorld, vm_id: str) -> Desired:
    desired = desired_of(world.state.vms[vm_id], world.node(), TERM, str)
    assert desired is not None, "it is bound to that node"
    return desired


def test_a_permit_is_told_from_permit_to_report() -> None:
    world = CoreWorld()
    vm_id, _ = world.create()
    world.bind(vm_id)
    permits = [desired_state(world, vm_id).permitted]
    world.permit(vm_id)
    permits.append(desired_state(world, vm_id).permitted)
    world.report(vm_id, ObservedPower.RUNNING)
    permits.append(desired_state(world, vm_id).permitted)
    world.report(vm_id, ObservedPower.CRASHED)
    permits.append(desired_state(world, vm_id).permitted)

    assert permits == [False, True, False, False]


def test_desired_state_says_has_run_after_the_first_running_report() -> None:
    world = CoreWorld()
    vm_id, _ = world.create()
    world.bind(vm_id)
    world.permit(vm_id)
    before = desired_state(world, vm_id).has_run
    world.report(vm_id, ObservedPower.RUNNING)
    world.report(vm_id, ObservedPower.CRASHED)
    world.permit(vm_id)

    assert (before, desired_state(world, vm_id).has_run) == (False, True)


@pytest.mark.parametrize("why", ["stopped", "deleted", "booted"])
def test_outdated_permit_is_not_sent_to_the_agent(why: str) -> None:
    world = CoreWorld()
    vm_id, _ = world.create()
    world.bind(vm_id)
    world.permit(vm_id)
    if why == "stopped":
        world.act(vm_id, VmAction.STOP)
    elif why == "deleted":
        world.apply(DeleteVm(vm_id=vm_id, by=USER))
    else:
        world.join("n1", boot_id="boot-2")

    assert not desired_state(world, vm_id).permitted
    assert desired_state(world, vm_id).generation == 1


def test_the_message_carries_term_revision_and_generation() -> None:
    world = CoreWorld()
    vm_id = world.running()
    message = desired_state(world, vm_id)

    assert (message.term, message.generation, message.boot_id) == (TERM, 1, "boot-1")
    assert message.revision == world.state.vms[vm_id].revision
    assert message.domain_name == vm_id


@pytest.mark.parametrize(
    ("power", "intent"),
    [
        (Power.RUNNING, Intent.RUN),
        (Power.PAUSED, Intent.PAUSE),
        (Power.STOPPED, Intent.STOP),
        (Power.UNKNOWN, Intent.UNKNOWN),
    ],
)
def test_the_intent_is_the_wish_and_deleting_wins(power: Power, intent: Intent) -> None:
    world = CoreWorld()
    vm_id = world.running()
    vm = world.vm(vm_id)
    world.state.put(replace(vm, spec=replace(vm.spec, power=power)), 99)
    assert desired_state(world, vm_id).intent is intent

    world.state.put(replace(world.vm(vm_id), deleting=True), 100)
    assert desired_state(world, vm_id).intent is Intent.REMOVE


def test_a_request_is_told_until_it_is_answered() -> None:
    world = CoreWorld()
    vm_id = world.running()
    world.act(vm_id, VmAction.REBOOT)
    assert desired_state(world, vm_id).request is not None
    world.report(vm_id, ObservedPower.RUNNING, answered_request=1)

    assert desired_state(world, vm_id).request is None
