"""Tests which VMs may wait for a node whose power is off for ever."""

from __future__ import annotations

from msgspec.structs import replace

from shared.derived.vm_properties import LOCATED
from shared.journals.migration import DrainJournal, VmLeft
from shared.model import Condition
from shared.parts.node_power import as_off
from tests.sim.invariants import Found, everything_settles
from tests.worlds.sim.invariants import MOVING, NODE, NOW, OPERATION, commit
from tests.worlds.sim.invariants_at_rest import settled


def test_a_vm_may_wait_for_the_newest_data_of_a_lost_destination() -> None:
    replay, found = settled()
    claim = MOVING.status.migration
    assert claim is not None
    assert claim.destination is not None
    other = replace(NODE, id=claim.destination, name="b", boot_id=as_off(NODE.boot_id))
    lost = Found(node="b", running={}, paused=(), defined={}, volumes=(), is_gone=True)
    copied = replace(claim, copied=("root",))
    moving = replace(MOVING, status=replace(MOVING.status, migration=copied))
    replay.take(commit(2, other, moving, OPERATION))
    stopped = replace(found, running={})
    assert list(everything_settles(replay, [stopped, lost])), "it does not say that it waits"

    waits = Condition(type=LOCATED, status=False, message="it may have the newest data", since=NOW)
    waiting = replace(moving, status=replace(moving.status, conditions=(waits,)))
    replay.take(commit(3, waiting))
    assert not list(everything_settles(replay, [stopped, lost]))

    # A drain of the node that it cannot leave waits with it.
    journal = DrainJournal(left=(VmLeft(vm=MOVING.id, name=MOVING.name, reason="waits"),))
    drain = replace(OPERATION, id="op-drain", kind="node.drain", target=NODE.id, saga=journal)
    replay.take(commit(4, drain))
    assert not list(everything_settles(replay, [stopped, lost]))
    journal = DrainJournal(left=(*journal.left, VmLeft(vm="vm-2", name="vm-2", reason="waits")))
    replay.take(commit(5, replace(drain, saga=journal)))
    assert list(everything_settles(replay, [stopped, lost])), "another VM could leave"
