"""Tests the loss of real nodes: once a node is proven off, its VMs run elsewhere, and never twice.

One node has no power device, so that a person has to say that it is off. Another one has an IPMI
controller that switches its processes. A witness outside the product watches every QEMU of the
machine.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest
from msgspec.structs import replace

from agent.guest.uefi_variables import PERIOD_S
from controlplane.cli.vm.state import node_of
from sdk.views.vm import VmView
from shared.parts.spec_parts import Firmware
from tests.lab import network
from tests.lab.cluster import LabPlan
from tests.lab.faults.losses import (
    LOCAL,
    SHARED,
    create_on,
    disk_boots,
    wait_elsewhere,
    wait_silent,
    with_disks,
)
from tests.lab.layout import LabError
from tests.lab.power import controller_program
from tests.lab.processes import send
from tests.lab.scenarios.loss_cell import LossCell
from tests.lab.scenarios.standby_vm import StandbyVm
from tests.lab.state import agent_program

pytestmark = pytest.mark.lab

PLAIN = "n1"
LOST = "n2"
# The default gives a node more time than a test needs to wait.
OFF_AFTER_S = 12
# Long enough for a start that should not be.
PATIENCE_S = 3.0
# Beyond the time after which a node is switched off, and that of the switch itself.
SPARED_S = OFF_AFTER_S + 15.0


@pytest.fixture(scope="module")
def cell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LossCell]:
    with LossCell(tmp_path_factory.mktemp("loss"), LabPlan(nodes=3, guest_agent=True)) as cell:
        cell.give_device(LOST)
        cell.novacron("cluster", "settings", "--set", f"node_loss.off_after_s={OFF_AFTER_S}")
        yield cell


@pytest.fixture
def vm(cell: LossCell) -> Iterator[VmView]:
    """Yield a VM on the node that is lost; afterwards all is as before, and none ran twice."""
    (vm,) = create_on(cell.trial, LOST, [with_disks("ledger", SHARED)])
    yield vm
    # After a failed attempt to switch a node off, it is switched on again up to two minutes later.
    cell.settle()
    cell.trial.settle()
    assert cell.trial.api.wait(cell.trial.api.delete_vm(vm.name)).state == "succeeded"
    assert cell.trial.witness.account().doubles(cell.trial.ever_created()) == []


def cut(cell: LossCell) -> None:
    """Cut the node's network; its guests run on."""
    network.set_cable(LOST, up=False)


def crash(cell: LossCell) -> None:
    """End everything on the node; its controller still has power."""
    cell.trial.lab.pull_plug(LOST)


def freeze(cell: LossCell) -> None:
    """Have the machine stand still, as a hung kernel does."""
    network.set_cable(LOST, up=False)
    for key in cell.trial.lab.node(LOST).processes():
        send(key, signal.SIGSTOP)


def cut_with_a_dying_leader(cell: LossCell) -> None:
    """Cut the network, and kill the leader while it has the node switched off."""
    controller, trial = cell.controllers[LOST], cell.trial
    with controller.held():
        network.set_cable(LOST, up=False)
        trial.eventually(controller.is_asked, bool, "the order to switch off")
        trial.killed_and_back("r1")


def test_vms_run_elsewhere_once_a_person_says_that_their_node_is_off(cell: LossCell) -> None:
    trial, novacron = cell.trial, cell.novacron
    bodies = [with_disks("shared", SHARED), with_disks("local", LOCAL)]
    protected = StandbyVm(cell, PLAIN)
    protected.protect("--on-node-loss", "restart", every="5m")
    shared, local = create_on(trial, PLAIN, bodies)
    (copy,) = trial.eventually(lambda: protected.view().copies, bool, "the standby's first copy")
    copied = protected.count_of(copy)
    with pytest.raises(LabError, match="is connected, so it is not off"):
        novacron("node", "confirm-off", PLAIN, "--yes")

    trial.lab.pull_plug(PLAIN)
    wait_silent(trial, PLAIN)
    since = trial.witness.now()
    time.sleep(PATIENCE_S)
    for vm_id in (shared.id, protected.id):
        assert trial.witness.account().never_ran(vm_id, since, trial.witness.now())

    novacron("node", "confirm-off", PLAIN, "--yes")
    _assert_runs_elsewhere(cell, shared)
    why = (
        "its node n1 is off, and its disk data is only on that node; "
        "it starts when the node returns"
    )
    assert why in novacron("vm", "show", local.name)
    assert trial.witness.account().never_ran(local.id, since, trial.witness.now())
    old_node, written = trial.lab.node(PLAIN), protected.blocks.written()
    assert 0 < protected.wait_away_from(old_node) == copied < written

    trial.lab.plug_in(PLAIN)
    salvaged = protected.salvaged_on(old_node)
    assert all(protected.count_in(old_node, f"{each.id}.qcow2") >= written for each in salvaged)
    protected.delete(salvaged)
    back = trial.eventually(
        lambda: trial.api.vm(local.name),
        lambda now: (
            now.status.generation > local.status.generation and now.status.phase == "Running"
        ),
        "the VM that waited to run again",
    )
    assert node_of(back) == PLAIN
    trial.settle()
    assert [vm.status.left_on for vm in trial.api.vms()] == [(), ()]
    trial.eventually(lambda: disk_boots(trial, back), lambda boots: boots == [1, 2], "its old disk")
    for vm in (shared, local):
        assert trial.api.wait(trial.api.delete_vm(vm.name)).state == "succeeded"
    assert trial.witness.account().doubles(trial.ever_created()) == []


@pytest.mark.long
def test_a_guest_keeps_its_uefi_variables_on_another_node(cell: LossCell) -> None:
    trial, body = cell.trial, with_disks("uefi", SHARED)
    boot = replace(body.spec.boot, firmware=Firmware.UEFI)
    body = replace(body, spec=replace(body.spec, boot=boot))
    # That node would be switched off before a person says so.
    cell.novacron("node", "cordon", LOST)
    assert trial.api.wait(trial.api.create_vm(body)).state == "succeeded"
    cell.novacron("node", "uncordon", LOST)
    vm = trial.api.vm(body.name)
    lost = node_of(vm)
    assert lost is not None
    trial.eventually(lambda: _firmware_boots(cell, vm), lambda boots: boots == 1, "its first boot")
    time.sleep(PERIOD_S + PATIENCE_S)

    trial.lab.pull_plug(lost)
    wait_silent(trial, lost)
    cell.novacron("node", "confirm-off", lost, "--yes")
    now = wait_elsewhere(trial, vm)
    trial.eventually(lambda: _firmware_boots(cell, now), lambda boots: boots == 2, "its second")

    trial.lab.plug_in(lost)
    trial.settle()
    assert trial.api.wait(trial.api.delete_vm(vm.name)).state == "succeeded"


@pytest.mark.parametrize(
    "strike",
    [
        cut,
        pytest.param(crash, marks=pytest.mark.long),
        pytest.param(freeze, marks=pytest.mark.long),
        pytest.param(cut_with_a_dying_leader, marks=pytest.mark.long),
    ],
)
def test_a_silent_node_is_switched_off_and_its_vms_run_elsewhere(
    cell: LossCell, vm: VmView, strike: Callable[[LossCell], None]
) -> None:
    boot = cell.trial.node_view(LOST).boot_id
    strike(cell)
    _assert_runs_elsewhere(cell, vm)
    cell.settle()
    assert cell.trial.node_view(LOST).boot_id not in (boot, f"off {boot}")


@pytest.mark.long
def test_hanging_power_controller_only_delays_the_restart_elsewhere(
    cell: LossCell, vm: VmView
) -> None:
    with cell.trial.stopped(controller_program(LOST)):
        cut(cell)
        _assert_waits(cell, vm, "fence_ipmilan at")
    _assert_runs_elsewhere(cell, vm)


@pytest.mark.long
def test_a_wrong_password_is_named_and_can_be_corrected(cell: LossCell, vm: VmView) -> None:
    cell.give_device(LOST, "wrong")
    cut(cell)
    _assert_waits(cell, vm, "check user, password")
    cell.give_device(LOST)
    _assert_runs_elsewhere(cell, vm)


@pytest.mark.long
def test_a_node_that_loses_power_with_its_controller_needs_a_person(
    cell: LossCell, vm: VmView
) -> None:
    with _without_controller(cell):
        crash(cell)
        _assert_waits(cell, vm, "fence_ipmilan at")
        cell.novacron("node", "confirm-off", LOST, "--yes")
        _assert_runs_elsewhere(cell, vm)
    cell.trial.lab.plug_in(LOST)


@pytest.mark.long
def test_a_cut_that_heals_touches_no_guest(cell: LossCell, vm: VmView) -> None:
    since = cell.trial.witness.now()
    with _without_controller(cell):
        cut(cell)
        _assert_waits(cell, vm, "fence_ipmilan at")
        network.set_cable(LOST, up=True)
        cell.trial.settle()
    _assert_untouched(cell, vm, since)


@pytest.mark.long
def test_a_machine_whose_agent_was_stopped_in_order_is_left_alone(
    cell: LossCell, vm: VmView
) -> None:
    since = cell.trial.witness.now()
    cell.trial.lab.link.stop(agent_program(LOST))
    wait_silent(cell.trial, LOST)
    time.sleep(SPARED_S)
    assert "a clean stop of its agent" in _hold(cell)
    cell.trial.lab.node(LOST).start_agent(cell.trial.lab.link)
    cell.trial.settle()
    _assert_untouched(cell, vm, since)


@pytest.mark.long
def test_a_machine_whose_agent_was_killed_is_alive(cell: LossCell, vm: VmView) -> None:
    since, link = cell.trial.witness.now(), cell.trial.lab.link
    link.set_restart(agent_program(LOST), False)
    cell.trial.kill(agent_program(LOST))
    wait_silent(cell.trial, LOST)
    time.sleep(SPARED_S)
    assert "only its agent is unreachable" in _hold(cell)
    link.set_restart(agent_program(LOST), True)
    cell.trial.settle()
    _assert_untouched(cell, vm, since)


def _firmware_boots(cell: LossCell, vm: VmView) -> int:
    """Return how many boots the firmware has counted in a guest's UEFI variables."""
    assert node_of(vm) is not None
    path = f"/var/lib/libvirt/qemu/nvram/{vm.id}_VARS.fd"
    variables = cell.trial.lab.node(node_of(vm)).inside(path).read_bytes()
    return variables.count("MTC".encode("utf-16le"))


def _hold(cell: LossCell) -> str:
    """Return the reason why the silent node is not switched off, as `node show` has it."""
    hold = cell.trial.node_view(LOST).not_switched_off
    return "" if hold is None else hold.why


@contextmanager
def _without_controller(cell: LossCell) -> Iterator[None]:
    """Take the controller's power away for as long as the block lasts."""
    program, link = controller_program(LOST), cell.trial.lab.link
    with ExitStack() as back:
        link.set_restart(program, False)
        back.callback(link.set_restart, program, True)
        cell.trial.kill(program)
        yield


def _assert_runs_elsewhere(cell: LossCell, vm: VmView) -> None:
    now = wait_elsewhere(cell.trial, vm)
    assert len(cell.trial.witness.account().running(vm.id)) == 1
    cell.trial.wait_counting([now])
    assert disk_boots(cell.trial, now) == [2], "its disk is the one that it had"


def _assert_waits(cell: LossCell, vm: VmView, why: str) -> None:
    """Hold that a VM starts nowhere while nothing proves its node off, and that users learn why."""
    cell.trial.eventually(lambda: _hold(cell), lambda said: why in said, f"{why!r} as the reason")
    assert cell.trial.api.vm(vm.name).status.generation == vm.status.generation
    assert len(cell.trial.witness.account().guests(vm.id)) == 1


def _assert_untouched(cell: LossCell, vm: VmView, since: float) -> None:
    seen = cell.trial.witness.account()
    assert seen.same_process(vm.id, since, cell.trial.witness.now())
    assert cell.controllers[LOST].is_on()
