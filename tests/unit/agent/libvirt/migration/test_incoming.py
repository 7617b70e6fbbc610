"""Tests that libvirt's events tell whether a migrated-in domain ever ran on this node."""

from __future__ import annotations

import libvirt
import pytest

from agent.libvirt.migration.incoming import IncomingDomains
from shared.journals.migration import EndState

NAME = "vm-1"
CAME = (libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_STARTED_MIGRATED)
BOOTED = (libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_STARTED_BOOTED)
STAYS = (libvirt.VIR_DOMAIN_EVENT_DEFINED, libvirt.VIR_DOMAIN_EVENT_DEFINED_ADDED)
PAUSED = (libvirt.VIR_DOMAIN_EVENT_SUSPENDED, libvirt.VIR_DOMAIN_EVENT_SUSPENDED_PAUSED)
RAN = (libvirt.VIR_DOMAIN_EVENT_RESUMED, libvirt.VIR_DOMAIN_EVENT_RESUMED_MIGRATED)
ENDED = (libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_CRASHED)
FAILED = (libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_FAILED)
FORGOTTEN = (libvirt.VIR_DOMAIN_EVENT_UNDEFINED, libvirt.VIR_DOMAIN_EVENT_UNDEFINED_REMOVED)


@pytest.mark.parametrize(
    ("events", "end"),
    [
        ([], EndState.DOWN),
        ([ENDED], EndState.DOWN),
        ([CAME, STAYS, PAUSED, ENDED], EndState.NEVER_RAN),
        ([CAME, STAYS], EndState.UNKNOWN),
        ([CAME, STAYS, RAN], EndState.DOWN),
        ([CAME, STAYS, RAN, ENDED], EndState.DOWN),
        ([CAME, STAYS, ENDED, BOOTED], EndState.DOWN),
        ([CAME, STAYS, ENDED, BOOTED, ENDED], EndState.DOWN),
        ([CAME, STAYS, ENDED, FORGOTTEN], EndState.DOWN),
        ([CAME, RAN, ENDED, CAME, ENDED], EndState.NEVER_RAN),
    ],
)
def test_end_state_of_an_incoming_domain_follows_from_its_events(
    events: list[tuple[int, int]], end: EndState
) -> None:
    domains = IncomingDomains()
    for event, detail in events:
        domains.record_event(NAME, event, detail)

    assert domains.end_state(NAME, EndState.DOWN) is end
    assert domains.end_state("vm-2", EndState.DOWN) is EndState.DOWN


def test_incoming_domain_that_failed_after_it_ran_counts_as_having_run() -> None:
    domains = IncomingDomains()
    for event in (CAME, STAYS, RAN, FAILED):
        domains.record_event(NAME, *event)

    assert domains.end_state(NAME, EndState.NEVER_RAN) is EndState.DOWN


@pytest.mark.parametrize("end", set(EndState) - {EndState.DOWN, EndState.NEVER_RAN})
def test_end_state_of_a_domain_that_has_not_ended_is_kept(end: EndState) -> None:
    domains = IncomingDomains()
    domains.record_event(NAME, *CAME)

    assert domains.end_state(NAME, end) is end


@pytest.mark.parametrize("end", [EndState.DOWN, EndState.NEVER_RAN])
def test_end_state_ignores_events_from_before_a_loss_of_events(end: EndState) -> None:
    domains = IncomingDomains()
    for event in (CAME, ENDED):
        domains.record_event(NAME, *event)
    domains.forget()

    assert domains.end_state(NAME, end) is end
