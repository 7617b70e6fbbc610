"""Checks the directory password of a user who turns their second factor off."""

from __future__ import annotations

from controlplane.commands.identity.held_roles import needs_provider
from controlplane.features.sign_on.directory_names import plain_name
from controlplane.features.sign_on.services.directories import person_in_directory
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Principal
from controlplane.services.schemas.login_views import PasswordCheck
from shared.errors import Forbidden, SignOnRefused, WrongPassword
from shared.records.identity import User
from shared.records.sign_on import IdentityProvider


async def check_directory_password(
    context: Context, principal: Principal, user: User, check: PasswordCheck
) -> Context | None:
    """Return the context for the write that follows; None if the user has no directory.

    Raises Forbidden, TooManyAttempts, ProviderFailed.
    """
    found = _directory_of(context, user) if needs_provider(user) else None
    if found is None:
        return None
    assert isinstance(context.execute, ConditionalWrite), "it is the request of a client"
    context, _ = context.execute.split()
    await _check_at_directory(context, principal.address, user, *found, check.password)
    return context


def _directory_of(context: Context, user: User) -> tuple[IdentityProvider, str] | None:
    """Return the first directory at which a user has logged in, and their name there."""
    for login in user.logins:
        provider = context.state.find(IdentityProvider, login.provider)
        name = next(filter(None, map(plain_name, login.names)), None)
        if provider is not None and name is not None:
            return provider, name
    return None


async def _check_at_directory(
    context: Context, address: str, user: User, provider: IdentityProvider, name: str, password: str
) -> None:
    try:
        person = await person_in_directory(context, address, provider, name, password)
    except (WrongPassword, SignOnRefused) as refused:
        # A client would take their status for the end of its session.
        raise Forbidden(f"{provider.name} rejected {name}: {refused}") from refused
    login = user.login_at(provider.id)
    if login is None or person.subject != login.subject:
        raise Forbidden(f"{name} is now a different user at {provider.name}: log in again")
