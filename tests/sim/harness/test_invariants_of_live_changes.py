"""The invariants of live changes can fail, each after a history that it accepts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shared.model import NicSpec, OperationState
from shared.parts.attachments import Port
from shared.parts.live.changes import ChangeKind, LiveChange, LiveHardware, LiveNic
from shared.records.history_entries import FinishedOperation
from tests.sim.invariants import INVARIANTS, Judge, Violation, live_changes
from tests.sim.observers.events import Ended, HardwareSeen, SimEvent
from tests.worlds.sim.invariants import GOOD, OPERATION, SPEC, VM, audited, commit

MAC, LAN = "02:00:00:00:00:01", NicSpec(network="lan")
UP = replace(VM, spec=replace(SPEC, nics=(LAN,)), ports=(Port(network="lan", mac=MAC),))
CHANGE = LiveChange(number=1, operation="op-a", kind=ChangeKind.SET_NIC, mac=MAC, pending=False)
DOWN = replace(UP, spec=replace(SPEC, nics=(replace(LAN, link="down"),)), live_change=CHANGE)
SUCCESS = FinishedOperation(seq=3, operation=replace(OPERATION, state=OperationState.SUCCEEDED))
SET_DOWN = replace(commit(4, DOWN), history=(SUCCESS,))
HARDWARE = LiveHardware(vcpus=1, memory_mib=1024, nics=(LiveNic(mac=MAC),))
SEEN = HardwareSeen("a", "vm-a", 1, HARDWARE, ("10.0.0.2 in lan",))
OTHER = replace(SEEN, vm_id="vm-b")
GROWN = replace(SEEN, hardware=replace(HARDWARE, memory_mib=1152))
CASES: list[tuple[str, tuple[SimEvent, ...], SimEvent]] = [
    ("guest_has_no_more_than_its_record", (), GROWN),
    ("guest_has_no_more_than_its_record", (), commit(4, VM)),
    ("nic_has_one_guest", (), OTHER),
    (
        "virtual_ip_has_one_tenant",
        (replace(SEEN, addresses=("10.0.0.9/24 in lan",)),),
        replace(OTHER, addresses=(), virtual_ips=("10.0.0.9",)),
    ),
    ("link_stays_down", (SET_DOWN,), replace(SEEN, node="b", generation=2)),
    ("link_stays_down", (SET_DOWN, commit(5, UP)), SEEN),
]
OURS = [invariant for invariant in INVARIANTS if invariant.__module__ == live_changes.__name__]


def judged(*events: SimEvent) -> Judge:
    judge = Judge(OURS)
    for event in (*GOOD, commit(3, UP), SEEN, *events):
        judge.take(event)
    return judge


@pytest.mark.parametrize(("name", "before", "bad"), CASES)
def test_an_invariant_can_fail(name: str, before: tuple[SimEvent, ...], bad: SimEvent) -> None:
    judge = judged(*before)
    with pytest.raises(Violation, match=name):
        judge.take(bad)


def test_every_invariant_has_a_case() -> None:
    assert {name for name, _, _ in CASES} == {invariant.__name__ for invariant in OURS}


def test_a_request_sets_a_link_up_and_an_ended_guest_has_no_address() -> None:
    judged(SET_DOWN, audited(5, 4, "vm.set_nic", UP), SEEN, Ended("a", "vm-a", 1, True), OTHER)


def test_a_guest_with_less_than_its_record_has_not_settled() -> None:
    assert not list(live_changes.changes_have_settled(judged().replay))
    larger = replace(UP, spec=replace(UP.spec, vcpus=2))
    assert list(live_changes.changes_have_settled(judged(commit(4, larger)).replay))
