"""Guests talk in an overlay network while replicas, databases, agents and a node's daemons fail.

The stayer on n1 pings the asker on n3, and that pings the mover, which goes between n1 and n2. Each
test prints what it has measured. A lab in which a test failed is given up.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from controlplane.cli.core.wait import has_ended
from controlplane.cli.vm.state import node_of
from tests.lab.faults import disaster, ovn_faults
from tests.lab.faults.migration_faults import Moment
from tests.lab.faults.ovn_faults import FAULTS, PAUSE_MAX_S, Fault
from tests.lab.guests.talking_guest import PERIOD_S, Heard, talking
from tests.lab.layout import GUEST_SUBNET
from tests.lab.scenarios.migration_cell import MigrationCell, Move
from tests.lab.scenarios.ovn_cell import (
    ASKER,
    CHANGES_WAIT_MAX_S,
    MOVER,
    NETWORK,
    NEWCOMER,
    PLAN,
    STAYER,
    SUBNET,
    OvnCell,
    guest,
    residents,
)
from tests.lab.state import OVN_DAEMONS, agent_program, ovn_program
from tests.lab.story import NewVm

pytestmark = [pytest.mark.lab, pytest.mark.long]

TRIES_MAX = 3
MOMENTS = [moment for moment in Moment if moment is not Moment.ARRIVED]
# A guest stands still for up to a second as it moves, on a busy machine.
MOVE_PAUSE_MAX_S = 2.5
# The stayer has lost one ping as the mover left its node, with Open vSwitch in user space.
NEIGHBOUR_PAUSE_MAX_S = PERIOD_S
# A busy machine delays answers, but loses none.
DELAY_MAX_S = 3.0
# Over a start without a fault: less than the 5 s for which libvirt waits for Open vSwitch.
START_DELAY_MAX_S = 4.5
# Many times as long as a migration takes.
HELD_S = 10.0

killed_or_frozen = pytest.mark.parametrize(
    "how", [ovn_faults.kill, ovn_faults.freeze], ids=["killed", "frozen"]
)
by_fault = pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name)
by_moment = pytest.mark.parametrize("moment", MOMENTS, ids=lambda moment: moment.value)


class Scene:
    """A lab with the three guests; ``stayer`` and ``mover`` are the pings that tell of these."""

    def __init__(self, scratch: Path, stack: ExitStack) -> None:
        self.moves = stack.enter_context(MigrationCell(scratch, PLAN, counts_qemus=False))
        self.lab = self.moves.lab
        self.cell = stack.enter_context(closing(OvnCell(self.lab)))
        self.cell.novacron("network", "create", NETWORK, "--overlay", "--subnet", SUBNET)
        self.cell.create(*residents())
        self.stayer, self.mover = self.cell.talk(STAYER, ASKER), self.cell.talk(ASKER, MOVER)

    def settle(self) -> str:
        """Return the leader once all is well, and all guests talk."""
        leader = self.cell.settle()
        self.moves.trial.api.close()
        self.moves.trial.api = self.cell.api
        self.stayer.mark()
        self.mover.mark()
        return leader


class Scenes:
    def __init__(self, scratch: pytest.TempPathFactory) -> None:
        self._scratch = scratch
        self._stack = ExitStack()
        self._scene: Scene | None = None

    def present(self) -> Scene:
        self._scene = self._scene or Scene(self._scratch.mktemp("cell"), self._stack)
        return self._scene

    def close(self) -> None:
        self._scene = None
        self._stack.close()


@pytest.fixture(scope="module")
def scenes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scenes]:
    with closing(Scenes(tmp_path_factory)) as scenes:
        yield scenes


@pytest.fixture
def scene(scenes: Scenes, request: pytest.FixtureRequest) -> Iterator[Scene]:
    scene, failures = scenes.present(), request.session.testsfailed
    yield scene
    if request.session.testsfailed > failures:
        print(f"the logs are in {scene.moves.keep_logs(request.node.name)}")
        scenes.close()


@by_fault
def test_guests_talk_on_and_changes_work_again_after_a_fault(scene: Scene, fault: Fault) -> None:
    leader = scene.settle()
    mark = scene.stayer.mark()

    with ExitStack() as undo:
        struck = time.monotonic()
        fault.strike(scene.lab, leader, undo)
        took_s = scene.cell.change_works_after_s(struck)
    scene.settle()

    heard = scene.stayer.since(mark)
    print(f"\n{fault.name}: {heard}; a change worked after {took_s:.1f} s")
    check_pause(heard, fault.pause_max_s)
    assert took_s <= CHANGES_WAIT_MAX_S


def test_guests_lose_nothing_while_all_replicas_restart_in_turn(scene: Scene) -> None:
    """As in an upgrade: the leader goes last, and each waits for the copies."""
    leader = scene.settle()
    mark = scene.stayer.mark()

    for name in sorted((each.name for each in scene.lab.replicas), key=leader.__eq__):
        with ExitStack() as undo:
            ovn_faults.restart(scene.lab, name, undo)
        scene.settle()

    heard = scene.stayer.since(mark)
    print(f"\nall replicas restarted: {heard}")
    check_pause(heard, 0.0)


@by_moment
@by_fault
def test_guests_talk_after_a_fault_of_the_leader_during_a_migration(
    scene: Scene, fault: Fault, moment: Moment
) -> None:
    def strike(leader: str, undo: ExitStack, move: Move) -> None:
        fault.strike(scene.lab, leader, undo)

    stayer, mover = struck_move(scene, moment, strike, fault.name)

    check_pause(stayer, max(fault.pause_max_s, NEIGHBOUR_PAUSE_MAX_S))
    # ovn-controller changes no flow without the databases: a guest that arrives waits for them.
    check_pause(mover, CHANGES_WAIT_MAX_S)


@by_moment
@pytest.mark.parametrize("end", ["source", "destination"])
def test_guests_talk_on_when_an_agent_is_killed_during_a_migration(
    scene: Scene, end: str, moment: Moment
) -> None:
    def strike(leader: str, undo: ExitStack, move: Move) -> None:
        scene.moves.trial.kill(agent_program(getattr(move, end).name))

    stayer, mover = struck_move(scene, moment, strike, f"{end}'s agent killed")

    check_pause(stayer, NEIGHBOUR_PAUSE_MAX_S)
    # The destination's agent may have to resume the guest.
    check_pause(mover, CHANGES_WAIT_MAX_S)


def struck_move(
    scene: Scene, moment: Moment, strike: Callable[[str, ExitStack, Move], None], what: str
) -> tuple[Heard, Heard]:
    """Strike during a migration, and return what was heard of the stayer and of the mover."""
    for _ in range(TRIES_MAX):
        leader = scene.settle()
        marks = scene.stayer.mark(), scene.mover.mark()
        with ExitStack() as undo:
            move = scene.moves.move(MOVER, {moment: partial(strike, leader, undo)})
            ended = scene.moves.ended(move)
            if scene.cell.revive_if_spoilt(MOVER):
                continue
            scene.mover.mark()
        scene.settle()
        stayer, mover = scene.stayer.since(marks[0]), scene.mover.since(marks[1])
        print(f"\n{what} at {moment.value}: {ended.state}; stayer: {stayer}; mover: {mover}")
        expected = move.destination if ended.state == "succeeded" else move.source
        assert node_of(scene.cell.vm(MOVER)) == expected.name
        scene.cell.eventually(lambda: scene.cell.unconnected(MOVER) is None, "it to be connected")
        scene.moves.rest()
        return stayer, mover
    raise AssertionError("QEMU spoilt the guest in every try")


def test_drain_takes_a_talking_guest_to_another_node(scene: Scene) -> None:
    cell = scene.cell
    for _ in range(TRIES_MAX):
        if node_of(cell.vm(MOVER)) != "n2":
            cell.act(MOVER, "migrate")
            cell.revive_if_spoilt(MOVER)
        scene.settle()
        mark = scene.mover.mark()
        assert cell.api.wait(cell.api.drain("n2")).state == "succeeded"
        cell.api.uncordon("n2")
        if not cell.revive_if_spoilt(MOVER):
            break
    else:
        raise AssertionError("QEMU spoilt the guest in every try")

    heard = scene.mover.since(mark)
    print(f"\ndrain: {heard}")
    assert node_of(cell.vm(MOVER)) == "n1"
    check_pause(heard, MOVE_PAUSE_MAX_S)


@killed_or_frozen
def test_no_migration_begins_while_the_destination_has_no_ovn_controller(
    scene: Scene, how: Callable[..., None]
) -> None:
    cell = scene.cell
    scene.settle()
    vm, mark, began = cell.vm(MOVER), scene.mover.mark(), time.monotonic()
    destination = "n1" if node_of(vm) == "n2" else "n2"

    with ExitStack() as undo:
        how(scene.lab, ovn_program(destination, "ovn-controller"), undo)
        asked = cell.api.act(MOVER, "migrate", {"destination": destination})
        time.sleep(HELD_S)
        held, heard = cell.api.operation(asked.id), scene.mover.since(mark)
        print(f"\nthe migration is {held.state} in {held.phase}: {held.error}")
        assert held.state != "succeeded"
        assert [e for e in scene.moves.events.of(vm.id, began) if e.node == destination] == []
        check_pause(heard, 0.0)

    if has_ended(held):
        scene.settle()
        cell.eventually(
            lambda: cell.api.wait(cell.api.act(MOVER, "migrate")).state == "succeeded", "a move"
        )
    else:
        assert cell.api.wait(asked).state == "succeeded"
    assert node_of(cell.vm(MOVER)) == destination
    cell.revive_if_spoilt(MOVER)
    scene.mover.mark()


def test_vm_starts_without_the_databases_and_shows_why_it_is_not_connected(scene: Scene) -> None:
    cell = scene.cell
    leader = scene.settle()
    mark = scene.stayer.mark()

    with ExitStack() as undo:
        ovn_faults.block_databases(scene.lab, leader, undo)
        cell.eventually(lambda: cell.cluster()["ovn"]["state"] == "failed", "OVN to have failed")
        started_s = start_s(cell, cell.newcomer())
        why = cell.eventually(lambda: cell.unconnected(NEWCOMER), "the condition")
        assert (why.status, why.reason) == (False, "failed")
        assert why.message in " ".join(cell.novacron("vm", "show", NEWCOMER).split())
        assert cell.report(NEWCOMER, lambda said: said.card_mtu).lease is None
    mended = time.monotonic()
    cell.eventually(lambda: cell.unconnected(NEWCOMER) is None, "the condition to go")
    took_s = time.monotonic() - mended
    cell.talk(NEWCOMER, ASKER).mark()

    heard = scene.stayer.since(mark)
    print(f"\nstarted in {started_s:.1f} s ({why.message}), connected {took_s:.1f} s after the")
    print(f"databases could start; others: {heard}")
    assert took_s <= CHANGES_WAIT_MAX_S
    check_pause(heard, 0.0)
    cell.delete(NEWCOMER)


def test_guests_talk_through_a_restore_of_a_backup_from_before_a_move(
    scene: Scene, tmp_path: Path
) -> None:
    cell, lab = scene.cell, scene.lab
    scene.settle()
    backup = tmp_path / "cell.backup"
    cell.novacron("cluster", "backup", str(backup))
    cell.act(MOVER, "migrate")
    cell.revive_if_spoilt(MOVER)
    scene.settle()
    where = node_of(cell.vm(MOVER))
    marks = scene.stayer.mark(), scene.mover.mark()

    disaster.lose_etcd(lab)
    restored = disaster.restore(lab, backup)
    assert restored.returncode == 0, restored.stderr
    lab.start_replicas()
    cell.eventually(lambda: not cell.cluster()["restore"]["recovering"], "the nodes' reports")
    took_s = cell.change_works_after_s(time.monotonic())
    scene.settle()

    stayer, mover = scene.stayer.since(marks[0]), scene.mover.since(marks[1])
    print(f"\nrestore: stayer: {stayer}; mover: {mover}; a change worked after {took_s:.1f} s")
    assert node_of(cell.vm(MOVER)) == where
    check_pause(stayer, PAUSE_MAX_S)
    check_pause(mover, PAUSE_MAX_S)
    assert took_s <= CHANGES_WAIT_MAX_S


@killed_or_frozen
@pytest.mark.parametrize("daemon", OVN_DAEMONS)
def test_guests_on_a_bridge_talk_and_start_without_a_daemon_of_their_node(
    scene: Scene, daemon: str, how: Callable[..., None]
) -> None:
    cell = scene.cell
    scene.settle()
    old, far, new = (f"{GUEST_SUBNET}.{number}" for number in (21, 22, 23))
    if "old" not in {vm.name for vm in cell.api.vms()}:
        cell.create(
            guest("old", "a", talking(address=f"{old}/24"), "lan"),
            guest("far", "c", talking(address=f"{far}/24", peers=[old]), "lan"),
        )
    newcomer = guest("new", "a", talking(address=f"{new}/24", peers=[far]), "lan")
    talk = cell.talk("far", old)
    mark, overlay_mark = talk.mark(), scene.stayer.mark()
    usual_s = start_s(cell, newcomer)
    cell.delete("new")

    with ExitStack() as undo:
        how(scene.lab, ovn_program("n1", daemon), undo)
        began = time.monotonic()
        started_s = start_s(cell, newcomer)
        cell.talk("new", far).mark()
        cell.delete("new")
        lasted_s = time.monotonic() - began
    scene.settle()

    heard, overlay = talk.since(mark), scene.stayer.since(overlay_mark)
    print(f"\n{daemon} away for {lasted_s:.1f} s: a start took {started_s:.1f} s,")
    print(f"before {usual_s:.1f} s; on the bridge: {heard}; in the overlay network: {overlay}")
    check_pause(heard, 0.0)
    assert started_s <= usual_s + START_DELAY_MAX_S


def start_s(cell: OvnCell, vm: NewVm) -> float:
    """Create a VM, and return how long it took to run."""
    began = time.monotonic()
    cell.create(vm)
    return time.monotonic() - began


def check_pause(heard: Heard, limit_s: float) -> None:
    """Check the longest row of lost pings, and the silence: pings may also wait in a queue."""
    assert heard.most_lost * PERIOD_S <= limit_s, heard
    assert heard.longest_silence_s <= limit_s + DELAY_MAX_S, heard
