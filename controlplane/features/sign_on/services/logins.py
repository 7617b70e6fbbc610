"""Logs people and programs in through an identity provider."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.identity.accounts import user_with
from controlplane.commands.upgrade import require_sign_on
from controlplane.features.sign_on.commands.people import Joining
from controlplane.features.sign_on.services.directories import person_in_directory
from controlplane.features.sign_on.services.handles import pending_sign_on
from controlplane.features.sign_on.services.people import complete_login, person_at
from controlplane.features.sign_on.services.programs import exchange_token
from controlplane.features.sign_on.services.providers import find_provider
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Principal
from controlplane.services.identity.login_methods import PASSWORD_FIELDS, check_fields
from controlplane.services.identity.sessions import Login, second_factor_proof
from controlplane.services.identity.signing import signer
from controlplane.services.schemas.login_views import NewSession, SignOnAnswer
from shared.errors import FieldError, SignOnRefused, ValidationFailed
from shared.records.identity import User
from shared.records.sign_on import IdentityProvider


async def open_provider_session(context: Context, principal: Principal, new: NewSession) -> Login:
    """Log in with a provider's token, a finished sign-on, or a directory's password."""
    if new.id_token is not None or new.service_account is not None:
        check_fields(new, needed=("service_account", "id_token"), allowed=("tenant",))
        account, token = new.service_account or "", new.id_token or ""
        return await exchange_token(context, principal, account, new.tenant, token)
    if new.sign_on is not None:
        return await _finish(context, principal, new, new.sign_on)
    check_fields(new, needed=("provider", "user", "password"), allowed=PASSWORD_FIELDS)
    return await _at_directory(context, principal, new, find_provider(context, new.provider or ""))


async def _finish(
    context: Context, principal: Principal, new: NewSession, answer: SignOnAnswer
) -> Login:
    require_sign_on(context.state)
    pending = pending_sign_on(context, answer.handle)
    if pending.browser != new.browser:
        raise SignOnRefused(
            "a sign-on must be completed where it was started: in a browser or in a terminal"
        )
    provider = find_provider(context, pending.provider)
    if provider.directory is not None:
        check_fields(new, needed=("sign_on", "user", "password"), allowed=PASSWORD_FIELDS)
        return await _at_directory(context, principal, new, provider, pending.joining)
    check_fields(new, needed=("sign_on",), allowed=("browser",))
    # Before the provider is asked, since it answers once.
    signs = None if new.browser else signer(context)
    person = await person_at(context, principal.address, provider, pending, answer)
    return await complete_login(
        context, principal, provider, person, signs=signs, joining=pending.joining
    )


async def _at_directory(
    context: Context,
    principal: Principal,
    new: NewSession,
    provider: IdentityProvider,
    joining: Joining | None = None,
) -> Login:
    if provider.directory is None:
        message = (
            "is not a directory, and accepts no password here: use single sign-on (POST /sign-ons)"
        )
        raise ValidationFailed((FieldError("/provider", "not_allowed", message),))
    name, password = new.user or "", new.password or ""
    assert isinstance(context.execute, ConditionalWrite), "a login is the request of a client"
    context, _ = context.execute.split()
    signs = None if new.browser else signer(context)
    asked_at = int(context.clock.now().timestamp())
    person = await person_in_directory(context, principal.address, provider, name, password)
    person = replace(person, issued_at=asked_at)
    if joining is None:
        users = (each.record for each in context.state.all_of(User))
        user = user_with(users, provider.id, person.subject)
    else:
        user = context.state.find(User, joining.user)
    proof = None if user is None else await second_factor_proof(context, principal, user, new.code)
    return await complete_login(
        context, principal, provider, person, signs=signs, joining=joining, proof=proof
    )
