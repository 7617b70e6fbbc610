"""Tests how a VM is located from nodes' reports: every pair of domains, running guests first."""

from __future__ import annotations

from itertools import product

import pytest

from controlplane.commands.vm.locate_vm import (
    Located,
    NotFoundAnywhere,
    ReportedDomain,
    Undecided,
    locate,
)
from shared.journals.migration import EndState
from shared.messages.queries import Sighting
from shared.model import ObservedPower

E = EndState
# No agent reports that its node is off.
REPORTED = tuple(each for each in EndState if each is not EndState.OFF)
PAUSED = (E.HELD, E.AWAY, E.READY)
AT_REST = (E.DOWN, E.NEVER_RAN)
MOVING = (E.MOVING, E.INCOMING, E.UNKNOWN, E.ABSENT)


def seen(node: str, generation: int, end: EndState, *, departing: bool = False) -> ReportedDomain:
    sighting = Sighting(
        vm_id="vm-1",
        generation=generation,
        end=end,
        power=ObservedPower.UNKNOWN,
        departing=departing,
    )
    return ReportedDomain(node_id=node, node_name=node, boot_id="boot-1", sighting=sighting)


def place(*found: ReportedDomain, recorded: int = 5) -> tuple[str, ...] | str:
    """Return the node, and "rests" or "doubtful" with it; or one word for no answer."""
    where = locate(found, recorded)
    if isinstance(where, Located):
        marks = [*(["rests"] if where.at_rest else []), *([] if where.sure else ["doubtful"])]
        return (where.seen.node_id, *marks)
    return "undecided" if isinstance(where, Undecided) else "nowhere"


def test_vm_is_located_where_its_domain_runs_or_is_paused() -> None:
    for end in (E.RUNNING, *PAUSED):
        assert place(seen("a", 5, end)) == ("a",)
        assert place(seen("a", 9, end)) == ("a",)


def test_a_guest_that_runs_wins_over_a_record_that_knows_a_later_generation() -> None:
    assert place(seen("a", 3, E.RUNNING), recorded=5) == ("a",)


def test_idle_domain_of_an_older_generation_does_not_locate_the_vm() -> None:
    assert place(seen("a", 3, E.HELD), recorded=5) == "undecided"
    assert place(seen("a", 3, E.DOWN), recorded=5) == "nowhere"


def test_vm_is_located_where_its_domain_is_at_rest() -> None:
    for end in AT_REST:
        assert place(seen("a", 5, end)) == ("a", "rests")
    assert place() == "nowhere"


def test_newest_of_several_domains_at_rest_locates_the_vm() -> None:
    old, new = seen("a", 5, E.DOWN), seen("b", 6, E.NEVER_RAN)
    assert place(old, new) == place(new, old) == ("b", "rests")


def test_domain_at_rest_that_was_migrating_away_is_doubtful() -> None:
    assert place(seen("a", 5, E.DOWN, departing=True)) == ("a", "rests", "doubtful")
    assert place(seen("a", 5, E.HELD, departing=True)) == "undecided"
    assert place(seen("a", 5, E.RUNNING, departing=True)) == ("a",)


@pytest.mark.parametrize("end", MOVING)
def test_vm_is_not_located_while_a_domain_is_migrating(end: EndState) -> None:
    assert place(seen("a", 5, end)) == "undecided"
    for other in REPORTED:
        assert place(seen("a", 5, end), seen("b", 6, other)) == "undecided"


def expected(first: EndState, second: EndState) -> tuple[str, ...] | str:
    """Return the answer for generation 5 on ``a`` and 6 on ``b``, said another way."""
    if {first, second} & set(MOVING):
        return "undecided"
    if first is E.RUNNING:
        return ("a",) if second in AT_REST else "undecided"
    if second is E.RUNNING:
        return ("b",) if first is E.AWAY or first in AT_REST else "undecided"
    if second in AT_REST:
        return "undecided" if first in PAUSED else ("b", "rests")
    return ("b",) if first in AT_REST else "undecided"


@pytest.mark.parametrize(("first", "second"), list(product(REPORTED, REPORTED)))
def test_every_pair_of_domains_has_its_answer(first: EndState, second: EndState) -> None:
    pair = (seen("a", 5, first), seen("b", 6, second))
    assert place(*pair) == place(*reversed(pair)) == expected(first, second)


def test_located_vm_lists_its_other_domains() -> None:
    runs, rests, shell = seen("a", 6, E.RUNNING), seen("b", 5, E.DOWN), seen("c", 4, E.AWAY)
    where = locate((shell, runs, rests), 5)
    assert isinstance(where, Located)
    assert where.seen is runs
    assert set(where.others) == {rests, shell}


def test_undecided_location_of_a_vm_names_the_nodes() -> None:
    twice = locate((seen("a", 5, E.RUNNING), seen("b", 6, E.RUNNING)), 5)
    assert isinstance(twice, Undecided)
    assert "a (generation 5) and b (generation 6)" in twice.why
    assert isinstance(locate((), 0), NotFoundAnywhere)
