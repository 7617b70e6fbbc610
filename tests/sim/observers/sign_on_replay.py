"""Records what clients of identity providers have asked for and seen; it reads no record.

A right rests on facts, each a text such as "the rule that ops changes at provider-1". A fact may
hold from the moment that somebody asks for it, and has ended once its end is acknowledged.
"""

from __future__ import annotations

import math

from msgspec import Struct


class Given(Struct, frozen=True):
    """A client is about to ask for something that makes a fact true."""

    fact: str


class Taken(Struct, frozen=True):
    """A client was told that a fact has ended; with ``date_s``, that it ends at this date."""

    fact: str
    time_s: float
    date_s: float = -math.inf


class Acted(Struct, frozen=True):
    """A replica, whose date is ``date_s``, has let somebody see VMs or change them.

    That needs all ``grounds``, which hold unless they were taken; and all facts of one of the
    ``roles``, which must have been given.
    """

    what: str
    grounds: tuple[str, ...]
    roles: tuple[tuple[str, ...], ...]
    time_s: float
    date_s: float


class Entered(Struct, frozen=True):
    """Somebody has got a session of an account; ``lie`` says what was wrong with their proof."""

    provider: str
    person: str
    account: str
    lie: str = ""


class Guessed(Struct, frozen=True):
    """A directory has had so many wrong passwords for a person in a row."""

    person: str
    wrong: int


class TurnedAway(Struct, frozen=True):
    """A replica has refused a password or a token that holds, and not just for the moment."""

    what: str
    error: str


SignOnEvent = Given | Taken | Acted | Entered | Guessed | TurnedAway


class SignOnReplay:
    """``accounts`` are by provider and person, ``persons`` by account."""

    def __init__(self) -> None:
        self.accounts: dict[tuple[str, str], str] = {}
        self.persons: dict[str, str] = {}
        # None while a fact holds.
        self._ends: dict[str, Taken | None] = {}

    def take(self, event: SignOnEvent) -> None:
        if isinstance(event, Given):
            self._ends[event.fact] = None
        elif isinstance(event, Taken):
            self._ends[event.fact] = self._ends.get(event.fact) or event
        elif isinstance(event, Entered):
            self.accounts[event.provider, event.person] = event.account
            self.persons[event.account] = event.person

    def lateness(self, acted: Acted) -> tuple[float, str]:
        """Return how long ago the right to an act has ended, and with which fact."""
        roles = (max(self._since(each, acted, math.inf) for each in role) for role in acted.roles)
        grounds = (self._since(each, acted, -math.inf) for each in acted.grounds)
        return max((min(roles, default=(math.inf, "a role")), *grounds))

    def _since(self, fact: str, acted: Acted, unknown_s: float) -> tuple[float, str]:
        if fact not in self._ends:
            return unknown_s, fact
        end = self._ends[fact]
        if end is None:
            return -math.inf, fact
        # A replica whose date is behind cannot know that a date has passed.
        return min(acted.time_s - end.time_s, acted.date_s - end.date_s), fact
