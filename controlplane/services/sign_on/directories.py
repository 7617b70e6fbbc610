"""Checks passwords at a directory, without ever getting one of its accounts locked."""

from __future__ import annotations

from contextlib import suppress

from controlplane.commands.identity.logins import sign_on_settings
from controlplane.commands.sign_on.guesses import ANSWER_WITHIN, CountGuess, Guess, SettleGuess
from controlplane.services.context import Context
from controlplane.services.passwords import network_of
from controlplane.sign_on.directory_names import plain_name, realm_of, short_name, whole_name
from controlplane.sign_on.providers import Contact
from controlplane.tokens import digest
from shared.errors import (
    OutcomeUnknown,
    ProviderFailed,
    SignOnRefused,
    Unavailable,
    WrongPassword,
)
from shared.identity import User
from shared.sign_on import Directory, Guesses, IdentityProvider, Person

# A password is sent right after it was counted, or not at all: its answer must come before the next
# one may go.
SENT_WITHIN_S = ANSWER_WITHIN.total_seconds() / 4


async def person_in_directory(
    context: Context, address: str, provider: IdentityProvider, given: str, password: str
) -> Person:
    """Return whose name and password these are. ``context`` must allow several commands.

    Raises WrongPassword, SignOnRefused, TooManyAttempts, ProviderFailed, what committing raises.
    """
    name = plain_name(given)
    if name is None:
        raise SignOnRefused(
            "a name of the directory has the letters a to z, digits and . - _, such as ada or "
            "ada@example.com"
        )
    if not password or "\0" in password:
        raise WrongPassword("the password is empty")
    directory = provider.directory
    assert directory is not None, "the caller has checked its kind"
    guess = _guess(context, directory, whole_name(directory, name), address)
    with context.passwords.attempt(address, is_known=guess.is_at_home):
        # What the leader would refuse starts no process.
        known = context.state.find(Guesses, guess.id)
        guess.counted(known, sign_on_settings(context.state), context.clock.now())
        with context.providers.asking(provider) as contact:
            return await _bound(context, contact, directory, guess, name, password)


async def _bound(
    context: Context, contact: Contact, directory: Directory, guess: Guess, name: str, password: str
) -> Person:
    # First, so that a directory which is away costs nobody a guess.
    url = await contact.reach()
    asked_at_s = context.clock.boottime_s()
    mark = await context.execute(CountGuess(guess=guess))
    if context.clock.boottime_s() - asked_at_s > SENT_WITHIN_S:
        raise Unavailable("the cluster has answered slowly: try again in half a minute")
    try:
        person = await contact.bind(url, name, password)
    except (WrongPassword, SignOnRefused, ProviderFailed):
        await _settle(context, SettleGuess(id=guess.id, mark=mark))
        raise
    proven = tuple(_name_digest(whole_name(directory, each)) for each in (name, *person.names))
    await _settle(context, SettleGuess(id=guess.id, mark=mark, proven=proven))
    return person


async def _settle(context: Context, command: SettleGuess) -> None:
    # Otherwise it stays a wrong one. A client that is told to try again would send it twice.
    with suppress(Unavailable, OutcomeUnknown):
        await context.execute(command)


def _guess(context: Context, directory: Directory, name: str, address: str) -> Guess:
    """Return a guess that counts for the person, by whichever name and provider it comes."""
    realm = realm_of(directory)
    providers = (each.record for each in context.state.all_of(IdentityProvider))
    alike = {each.id for each in providers if each.directory and realm_of(each.directory) == realm}
    named = [
        login
        for user in context.state.all_of(User)
        for login in user.record.logins
        if login.provider in alike and any(whole_name(directory, n) == name for n in login.names)
    ]
    first = short_name(min((each.names[0] for each in named), default=name))
    return Guess(
        id=f"guesses-{digest(f'{realm} {first}')[:32]}",
        name=_name_digest(name),
        is_known=bool(named),
        may_have_alias=not named and not directory.person,
        is_at_home=any(network_of(address) in each.places for each in named),
    )


def _name_digest(name: str) -> str:
    """People also type their password where the name belongs."""
    return digest(name)[:32]
