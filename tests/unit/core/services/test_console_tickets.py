"""Tests controlplane.services.console_tickets: valid once, for 30 s, and for one console."""

from __future__ import annotations

import pytest

from controlplane.services.console_tickets import (
    TICKET_LIFETIME_S,
    TICKETS_MAX,
    ConsoleTickets,
)
from shared.errors import Overloaded, Unauthenticated
from tests.worlds.api.console_tickets import ALLOWED


def test_a_ticket_is_good_once() -> None:
    tickets = ConsoleTickets()
    ticket = tickets.issue(ALLOWED, 0.0)
    assert tickets.redeem(ticket, 1.0) == ALLOWED
    with pytest.raises(Unauthenticated) as refused:
        tickets.redeem(ticket, 1.0)
    assert ticket not in str(refused.value)


def test_a_ticket_expires() -> None:
    tickets = ConsoleTickets()
    assert tickets.redeem(tickets.issue(ALLOWED, 0.0), TICKET_LIFETIME_S - 0.001) == ALLOWED
    late = tickets.issue(ALLOWED, 0.0)
    with pytest.raises(Unauthenticated):
        tickets.redeem(late, TICKET_LIFETIME_S)


def test_unknown_and_used_tickets_are_refused_in_the_same_words() -> None:
    tickets = ConsoleTickets()
    used = tickets.issue(ALLOWED, 0.0)
    tickets.redeem(used, 0.0)
    words = set()
    for ticket in ("", "0" * 52, used):
        with pytest.raises(Unauthenticated) as refused:
            tickets.redeem(ticket, 0.0)
        words.add(str(refused.value))
    assert len(words) == 1


def test_tickets_are_bounded_until_they_expire() -> None:
    tickets = ConsoleTickets()
    for _ in range(TICKETS_MAX):
        tickets.issue(ALLOWED, 0.0)
    with pytest.raises(Overloaded):
        tickets.issue(ALLOWED, TICKET_LIFETIME_S - 1)
    assert tickets.issue(ALLOWED, TICKET_LIFETIME_S)
