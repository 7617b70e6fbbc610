"""Faults on real nodes: no guest ends, every accepted operation ends once, nothing is left over.

Six residents run through all of it, two on each node; a witness outside the product watches every
QEMU. Each test leaves the cell as it found it, or the next one fails.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing

import pytest

from controlplane.cli.core.wait import has_ended
from sdk.views.operation import OperationView
from sdk.views.vm import VmView
from tests.lab.cluster import Lab, LabPlan
from tests.lab.link import wait_until
from tests.lab.observers.witness import Witness, counts_up
from tests.lab.scenarios.trial import CMDLINE, Asked, Trial, new_vm
from tests.lab.state import anchor_program
from tests.lab.story import NewVm

pytestmark = pytest.mark.lab

Ask = Callable[[str], OperationView]

ZONES = ("a", "b", "c")
VICTIMS = {"agent": "n1.agent", "replica": "r1", "etcd": "etcd1", "libvirtd": "n1.libvirtd"}
BURST = 6
# A burst of six requests takes about 0.2 s, all of its work a few seconds: a kill between two
# requests, one while guests are being started, and one once the first operation has ended (None).
# Times count from the first answer, so that the kill never comes before all requests.
MOMENTS_S = (0.1, 0.4, None)
SAMPLE = {("agent", 0.4), ("replica", 0.1), ("etcd", 0.1)}
# Looks are 50 ms apart; a machine with two busy cores may delay some. No guest boots in this time.
WITNESS_GAP_MAX_S = 2.0


@pytest.fixture(scope="module")
def trial(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trial]:
    record = tmp_path_factory.mktemp("witness") / "looks"
    with Lab(LabPlan(nodes=3)) as lab, Witness(record) as watching:
        trial = Trial(lab, watching)
        with closing(trial.api):
            for zone in ZONES:
                for number in (1, 2):
                    name = f"resident-{zone}{number}"
                    trial.api.wait(trial.api.create_vm(new_vm(name, zone=zone, disk=number == 1)))
            trial.wait_counting(_residents(trial))
            yield trial


@pytest.fixture
def undisturbed(trial: Trial) -> Iterator[None]:
    """Hold that no resident is touched by what a test does, and that no guest ever runs twice."""
    residents = _residents(trial)
    assert len(residents) == len(ZONES) * 2
    since = trial.witness.now()
    boots = {vm.name: len(trial.counts(vm)) for vm in residents}
    yield
    trial.wait_counting(residents)
    until = trial.witness.now()
    seen = trial.witness.account()
    for vm in residents:
        assert seen.same_process(vm.id, since, until), f"{vm.name} did not run through"
        assert len(trial.counts(vm)) == boots[vm.name], f"{vm.name} booted"
        assert counts_up(trial.counts(vm)[-1]), f"{vm.name} counted back"
    _assert_never_twice(trial)


def _moments() -> list[object]:
    return [
        pytest.param(
            victim,
            moment_s,
            id=f"{victim}-{'after-the-first' if moment_s is None else f'{moment_s * 1000:.0f}ms'}",
            marks=() if (victim, moment_s) in SAMPLE else pytest.mark.long,
        )
        for victim in VICTIMS
        for moment_s in MOMENTS_S
    ]


@pytest.mark.usefixtures("undisturbed")
@pytest.mark.parametrize("victim", VICTIMS)
def test_a_kill_at_rest_touches_no_guest(trial: Trial, victim: str) -> None:
    before = {vm.name: vm.status.generation for vm in _residents(trial)}
    trial.killed_and_back(VICTIMS[victim])
    trial.settle()
    assert {vm.name: vm.status.generation for vm in _residents(trial)} == before
    assert {vm.status.phase for vm in _residents(trial)} == {"Running"}
    # Healthy reports are not enough: the cell must still carry out requests.
    _create(trial, new_vm("after", zone="a"))
    _delete(trial, "after")


@pytest.mark.usefixtures("undisturbed")
@pytest.mark.parametrize(("victim", "moment_s"), _moments())
def test_vms_are_created_and_deleted_once_although_a_process_is_killed(
    trial: Trial, victim: str, moment_s: float | None
) -> None:
    names = [f"burst-{n}" for n in range(BURST)]
    bodies = {n: new_vm(n, zone=ZONES[i % 3], disk=i % 2 == 0) for i, n in enumerate(names)}

    create: Ask = lambda name: trial.api.create_vm(bodies[name])  # noqa: E731
    created = _burst_with_a_kill(trial, victim, moment_s, create, names)
    vms = {n: vm for n, vm in trial.vms().items() if n in names}
    _assert_ended_once(trial, created, "vm.create")
    assert {a.name for a in created if a.operation is not None} <= vms.keys()
    seen = trial.witness.account()
    for vm in vms.values():
        assert vm.status.phase == "Running", f"{vm.name}: {vm.status}"
        assert len(seen.running(vm.id)) == 1
        assert len(seen.guests(vm.id)) <= vm.status.generation
        _assert_ran_through(trial, vm)
    trial.wait_counting(vms.values())

    deleted = _burst_with_a_kill(trial, victim, moment_s, trial.api.delete_vm, list(vms))
    _assert_ended_once(trial, deleted, "vm.delete")
    left = trial.vms().keys() & vms.keys()
    assert left.isdisjoint(a.name for a in deleted if a.operation is not None)
    for name in left:  # no replica took the request: it is repeated
        _delete(trial, name)
    trial.settle()
    seen = trial.witness.account()
    for vm in vms.values():
        assert seen.running(vm.id) == []
        assert [e.kind for e in trial.events(vm.id)].count("vm.deleted") == 1


@pytest.mark.usefixtures("undisturbed")
def test_a_libvirtd_that_hangs_holds_up_its_own_node_only(trial: Trial) -> None:
    paused, spared = (trial.vms()[n] for n in ("resident-a1", "resident-a2"))
    stopped_at = time.monotonic()
    with trial.stopped(VICTIMS["libvirtd"]):
        waiting = trial.api.act(paused.name, "pause")
        _create(trial, new_vm("elsewhere", zone="b"))
        trial.wait_counting([spared])
        while time.monotonic() < stopped_at + 15.0:
            # The agent does not hang with its libvirtd.
            assert trial.node_view("n1").state == "ready"
            assert not has_ended(trial.api.operation(waiting.id))
            time.sleep(1.0)
    assert _ended(trial, waiting).state == "succeeded"
    assert trial.vms()[paused.name].status.phase == "Paused"
    assert trial.api.wait(trial.api.act(paused.name, "resume")).state == "succeeded"
    _delete(trial, "elsewhere")
    trial.settle()


@pytest.mark.usefixtures("undisturbed")
def test_a_node_without_its_agent_is_silent_and_nothing_starts_elsewhere(trial: Trial) -> None:
    program, link = "n2.agent", trial.lab.link
    residents = [vm for vm in _residents(trial) if vm.status.node_name == "n2"]
    link.set_restart(program, False)
    try:
        trial.kill(program)
        trial.eventually(
            lambda: trial.node_view("n2").state, lambda state: state == "silent", "n2's silence"
        )
        waiting = trial.api.create_vm(new_vm("patient", zone="b"))
        time.sleep(3.0)
        silent = trial.vms()
        for vm in residents:
            assert silent[vm.name].status.node == vm.status.node
            assert silent[vm.name].status.generation == vm.status.generation
        assert trial.witness.account().guests(silent["patient"].id) == []
        trial.wait_counting(residents)
    finally:
        link.set_restart(program, True)
    assert _ended(trial, waiting).state == "succeeded"
    trial.settle()
    adopted = trial.vms()
    for vm in residents:
        assert adopted[vm.name].status.generation == vm.status.generation
    _delete(trial, "patient")


@pytest.mark.usefixtures("undisturbed")
def test_a_guest_whose_qemu_is_killed_is_started_again(trial: Trial) -> None:
    vm = _create(trial, new_vm("crashing", zone="c"))
    trial.wait_counting([vm])
    (first,) = trial.witness.account().running(vm.id)
    os.kill(first.pid, signal.SIGKILL)
    again = _await_next_generation(trial, vm)
    assert again.status.generation == vm.status.generation + 1
    assert again.status.node == vm.status.node
    kinds = [e.kind for e in trial.events(vm.id)]
    assert kinds[-3:] == ["vm.crashed", "vm.starting", "vm.running"]
    wait_until(lambda: len(trial.counts(again)) == 2, "a second boot", limit_s=60.0)
    assert len(trial.witness.account().guests(vm.id)) == 2
    _delete(trial, vm.name)
    trial.settle()


@pytest.mark.usefixtures("undisturbed")
def test_a_guest_that_powers_itself_off_stays_off(trial: Trial) -> None:
    vm = _create(trial, new_vm("leaving", zone="c", cmdline=f"{CMDLINE} nova.exit=poweroff@1"))
    off = trial.eventually(
        lambda: trial.api.vm(vm.name), lambda seen: seen.status.phase == "Stopped", "it to stop"
    )
    since = trial.witness.now()
    assert off.spec.power == "stopped"
    assert off.status.generation == vm.status.generation
    assert [e.kind for e in trial.events(vm.id)].count("vm.shut_off") == 1
    time.sleep(5.0)  # back-off begins at one second
    until = trial.witness.now()
    assert trial.witness.account().never_ran(vm.id, since, until)
    _delete(trial, vm.name)
    trial.settle()


@pytest.mark.usefixtures("undisturbed")
def test_without_etcd_reads_answer_and_writes_end_once_or_are_refused(trial: Trial) -> None:
    writer = trial.lab.api()
    with ThreadPoolExecutor(1) as aside, trial.stopped(VICTIMS["etcd"]):
        stopped_at = time.monotonic()
        outcome: Future[list[Asked]] | None = None
        while time.monotonic() < stopped_at + 10.0:
            assert len(trial.api.vms()) == len(ZONES) * 2
            if outcome is None and time.monotonic() > stopped_at + 5.0:
                create: Ask = lambda name: writer.create_vm(new_vm(name, zone="a"))  # noqa: E731
                outcome = aside.submit(trial.burst, create, ["late"])
            time.sleep(0.5)
    assert outcome is not None
    (asked,) = outcome.result()
    writer.close()
    trial.settle()
    if asked.operation is None:
        assert asked.status == 503, asked
    else:
        assert trial.api.operation(asked.operation.id).state == "succeeded"
    made = trial.vms().get("late")
    assert (made is not None) or asked.operation is None
    if made is not None:  # also when it was refused for want of an answer from etcd
        assert [e.kind for e in trial.events(made.id)].count("vm.created") == 1
        _delete(trial, "late")
        trial.settle()


def test_guests_of_a_node_that_lost_power_start_again_once_it_has_booted(trial: Trial) -> None:
    lost = [vm for vm in _residents(trial) if vm.status.node_name == "n3"]
    spared = [vm for vm in _residents(trial) if vm.status.node_name != "n3"]
    before = {vm.name: trial.witness.account().running(vm.id)[0] for vm in lost}
    since = trial.witness.now()
    booted = trial.lab.restart_node("n3")
    for vm in lost:
        again = _await_next_generation(trial, vm)
        assert again.status.node == vm.status.node
        assert again.status.generation == vm.status.generation + 1
        assert "vm.lost_with_node" in [e.kind for e in trial.events(vm.id)]
        (now,) = trial.witness.account().running(vm.id)
        assert now.pid != before[vm.name].pid
        # By the new boot of the node: the old one started nothing any more.
        anchor = trial.lab.link.program(anchor_program("n3"))
        assert anchor is not None
        assert now.started > anchor.key.started
    trial.settle()
    assert trial.node_view("n3").boot_id == booted
    trial.wait_counting(_residents(trial))
    until = trial.witness.now()
    seen = trial.witness.account()
    for vm in spared:
        assert seen.same_process(vm.id, since, until)
    _assert_never_twice(trial)


def _residents(trial: Trial) -> list[VmView]:
    return [vm for name, vm in sorted(trial.vms().items()) if name.startswith("resident-")]


def _burst_with_a_kill(
    trial: Trial, victim: str, moment_s: float | None, ask: Ask, names: Iterable[str]
) -> list[Asked]:
    """Ask for all of it, with a kill on the way, and return once the cell has settled."""
    program = VICTIMS[victim]
    if moment_s is None:
        asked = trial.burst(ask, names)
        accepted = [a.operation for a in asked if a.operation is not None]
        assert len(accepted) == len(asked), asked
        trial.eventually(
            lambda: [trial.api.operation(o.id) for o in accepted],
            lambda seen: any(has_ended(o) for o in seen),
            "the first of the burst to end",
        )
        trial.killed_and_back(program)
    else:
        first, *others = names
        asked = trial.burst(ask, [first])
        with trial.killed_after(program, moment_s):
            asked += trial.burst(ask, others)
    trial.settle()
    return asked


def _assert_ended_once(trial: Trial, asked: list[Asked], kind: str) -> None:
    """Assert that each accepted operation succeeded, in one record, and no other was made."""
    found = [o for o in trial.operations() if o.kind == kind]
    assert any(a.operation is not None for a in asked), "the kill came before all requests"
    for accepted in (a.operation for a in asked if a.operation is not None):
        assert [o.state for o in found if o.id == accepted.id] == ["succeeded"]
        assert [o.id for o in found if o.target == accepted.target] == [accepted.id]
    # One whose answer was lost may have been taken, but then it is like all others.
    targets = [o.target for o in found]
    assert len(targets) == len(set(targets))


def _assert_ran_through(trial: Trial, vm: VmView) -> None:
    """Hold that a guest that was once seen running was never seen to end."""
    kinds = [e.kind for e in trial.events(vm.id)]
    assert kinds.count("vm.created") == 1
    after = kinds[kinds.index("vm.running") :]
    assert after == ["vm.running"], kinds


def _assert_never_twice(trial: Trial) -> None:
    seen = trial.witness.account()
    assert seen.doubles(trial.ever_created()) == []
    assert seen.longest_gap_s() < WITNESS_GAP_MAX_S


def _await_next_generation(trial: Trial, vm: VmView) -> VmView:
    return trial.eventually(
        lambda: trial.api.vm(vm.name),
        lambda now: now.status.generation > vm.status.generation and now.status.phase == "Running",
        f"{vm.name} to run again",
    )


def _create(trial: Trial, body: NewVm) -> VmView:
    ended = trial.api.wait(trial.api.create_vm(body))
    assert ended.state == "succeeded", ended
    return trial.api.vm(body.name)


def _delete(trial: Trial, name: str) -> None:
    assert trial.api.wait(trial.api.delete_vm(name)).state == "succeeded"


def _ended(trial: Trial, operation: OperationView) -> OperationView:
    return trial.eventually(
        lambda: trial.api.operation(operation.id),
        has_ended,
        f"{operation.kind} to end",
    )
