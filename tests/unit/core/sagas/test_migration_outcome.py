"""Tests a migration's outcome for every pair of end states, against rules written independently."""

from __future__ import annotations

from itertools import product

import pytest

from controlplane.sagas.migration_outcome import (
    DESTINATION_ENDS,
    OFF_VERDICTS,
    VERDICTS,
    DestinationWrites,
    MigrationOutcome,
    verdict,
)
from shared.journals.migration import EndState

PAIRS = list(product(EndState, EndState))
# What a source, and what a destination, can be at all.
SOURCES = set(EndState) - {EndState.INCOMING, EndState.NEVER_RAN, EndState.READY}
DESTINATIONS = set(EndState) - {EndState.MOVING, EndState.AWAY, EndState.HELD, EndState.OFF}
HAS_RUN = {EndState.RUNNING, EndState.DOWN}
ALIVE = {EndState.RUNNING, EndState.HELD, EndState.AWAY}
GONE = {EndState.ABSENT, EndState.DOWN, EndState.OFF}


def expected(source: EndState, destination: EndState, trace: DestinationWrites) -> MigrationOutcome:
    if destination is EndState.OFF:
        return expected_beside_off(source, trace)
    if source not in SOURCES or destination not in DESTINATIONS:
        return MigrationOutcome.WAIT
    if destination in HAS_RUN:
        return MigrationOutcome.SWITCHED
    if EndState.UNKNOWN in (source, destination) or source is EndState.MOVING:
        return MigrationOutcome.WAIT
    if source in ALIVE:
        return MigrationOutcome.STAYED
    assert source in GONE
    without_source = {
        EndState.ABSENT: MigrationOutcome.LOST,
        EndState.INCOMING: MigrationOutcome.WAIT,
    }
    return without_source.get(destination, MigrationOutcome.SWITCHED)


def expected_beside_off(source: EndState, trace: DestinationWrites) -> MigrationOutcome:
    if source not in SOURCES or source in (EndState.UNKNOWN, EndState.MOVING):
        return MigrationOutcome.WAIT
    if trace is DestinationWrites.NONE:  # as beside a node that has nothing of the guest
        return expected(source, EndState.ABSENT, trace)
    if source is EndState.RUNNING:
        return MigrationOutcome.STAYED
    if trace is DestinationWrites.GONE and source in GONE:
        return MigrationOutcome.LOST
    return MigrationOutcome.SWITCHED if trace is DestinationWrites.SHARED else MigrationOutcome.WAIT


@pytest.mark.parametrize("trace", DestinationWrites)
@pytest.mark.parametrize(("source", "destination"), PAIRS)
def test_each_pair_has_its_verdict(
    source: EndState, destination: EndState, trace: DestinationWrites
) -> None:
    assert verdict(source, destination, trace) is expected(source, destination, trace)


@pytest.mark.parametrize("source", EndState)
def test_a_destination_that_runs_is_never_given_up(source: EndState) -> None:
    for trace in DestinationWrites:
        found = verdict(source, EndState.RUNNING, trace)
        assert found not in (MigrationOutcome.STAYED, MigrationOutcome.LOST)


@pytest.mark.parametrize(
    "trace", [DestinationWrites.SHARED, DestinationWrites.LOCAL, DestinationWrites.GONE]
)
@pytest.mark.parametrize("paused", [EndState.AWAY, EndState.HELD])
def test_a_paused_source_is_not_resumed_when_its_guest_may_have_run_on_a_node_that_is_off(
    paused: EndState, trace: DestinationWrites
) -> None:
    assert verdict(paused, EndState.OFF, trace) is not MigrationOutcome.STAYED


@pytest.mark.parametrize("source", EndState)
def test_migration_waits_while_the_newest_data_is_on_a_lost_node(source: EndState) -> None:
    found = verdict(source, EndState.OFF, DestinationWrites.LOCAL)
    assert found is MigrationOutcome.WAIT or source is EndState.RUNNING


@pytest.mark.parametrize("end", EndState)
def test_an_unknown_end_decides_nothing_but_a_switch(end: EndState) -> None:
    for pair, trace in product(
        ((end, EndState.UNKNOWN), (EndState.UNKNOWN, end)), DestinationWrites
    ):
        assert verdict(*pair, trace) in (MigrationOutcome.WAIT, MigrationOutcome.SWITCHED)
    assert verdict(end, EndState.UNKNOWN, DestinationWrites.NONE) is MigrationOutcome.WAIT


def test_migration_under_way_is_decided_only_by_a_destination_that_has_run() -> None:
    for destination, trace in product(set(EndState) - HAS_RUN, DestinationWrites):
        assert verdict(EndState.MOVING, destination, trace) is MigrationOutcome.WAIT


def test_the_table_names_each_pair_that_can_be() -> None:
    assert set(DESTINATION_ENDS) == DESTINATIONS
    assert set(VERDICTS) == set(product(SOURCES, DESTINATIONS))
    assert set(OFF_VERDICTS) == set(product(SOURCES, DestinationWrites))
