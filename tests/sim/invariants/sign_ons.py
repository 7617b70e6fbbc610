"""Invariants of people and programs that come from identity providers."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.upgrade import STORAGE_LEVEL
from shared.model import Record
from shared.parts.cluster.settings import SignOnSettings
from shared.records.cluster import Cluster
from shared.records.identity import LoginLink, ServiceAccount, Session, User
from shared.records.sign_on import Guesses, IdentityProvider, LogOut
from tests.sign_on.own_provider import LOCKED_AFTER
from tests.sim.invariants.teams import REFUSED_AFTER_S
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.observers.replay import Replay
from tests.sim.observers.sign_on_replay import Acted, Entered, Guessed, TurnedAway


def ended_sign_ons_are_refused(before: Replay, event: SimEvent) -> Iterator[str]:
    """I31: Every replica refuses a session or a key within seconds after its right has ended."""
    if isinstance(event, Acted):
        late_s, fact = before.teams.sign_ons.lateness(event)
        if late_s > REFUSED_AFTER_S:
            yield f"{event.what}, {late_s:.1f} s after the end of {fact}"


def lies_are_refused(before: Replay, event: SimEvent) -> Iterator[str]:
    """I31: A false or used proof opens no session."""
    if isinstance(event, Entered) and event.lie:
        yield f"{event.person} gets in with {event.lie}"


def one_account_for_a_subject(before: Replay, event: SimEvent) -> Iterator[str]:
    """I31: A provider's person always gets the same account, and never that of another person."""
    if not isinstance(event, Entered):
        return
    seen = before.teams.sign_ons
    known = seen.accounts.get((event.provider, event.person), event.account)
    if known != event.account:
        yield f"{event.person} of {event.provider} gets {event.account}, and has had {known}"
    owner = seen.persons.get(event.account, event.person)
    if owner != event.person:
        yield f"{event.person} gets {event.account} of {owner}"


def directory_locks_nobody(before: Replay, event: SimEvent) -> Iterator[str]:
    """I31: A directory never gets as many wrong passwords in a row as lock an account."""
    if isinstance(event, Guessed) and event.wrong >= LOCKED_AFTER:
        yield f"{event.person} is locked after {event.wrong} wrong passwords"


def logins_need_no_provider(before: Replay, event: SimEvent) -> Iterator[str]:
    """I31: Passwords, keys and open sessions work whatever becomes of a provider's servers."""
    if isinstance(event, TurnedAway):
        yield f"{event.what} is refused: {event.error}"


def sign_on_awaits_the_upgrade(before: Replay, event: SimEvent) -> Iterator[str]:
    """I23: No record has anything of identity providers while the previous release may lead."""
    if not isinstance(event, Committed) or before.teams.schema_level >= STORAGE_LEVEL:
        return
    records = [record for _, _, record in event.records]
    if not any(isinstance(r, Cluster) and r.schema_level >= STORAGE_LEVEL for r in records):
        yield from (f"{r.id} is written before the upgrade's end" for r in records if _is_new(r))


def _is_new(record: Record | None) -> bool:
    match record:
        case Session():
            return bool(record.signed_on or record.trust or record.ends_at)
        case User():
            return bool(record.logins)
        case ServiceAccount():
            return bool(record.trusts)
        case LoginLink():
            return record.for_terminal
        case Cluster():
            return record.sign_on != SignOnSettings()
    return isinstance(record, IdentityProvider | Guesses | LogOut)
