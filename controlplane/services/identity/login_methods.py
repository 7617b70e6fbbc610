"""Chooses the login method that a request for a session asks for."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec import Struct
from msgspec.structs import asdict

from controlplane.commands.identity.second_factor import EndSecondFactor
from controlplane.services.authentication import check_current
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.identity import logins
from controlplane.services.identity.accounts import USERS, UserView
from controlplane.services.identity.own_account import own_user, proven_user
from controlplane.services.identity.sessions import Login, check_own_page
from controlplane.services.resources.named_resources import item_after
from controlplane.services.schemas.login_views import NewSession, PasswordCheck
from controlplane.services.scope import needs, open_to_everyone
from shared.errors import FieldError, ValidationFailed
from shared.records.identity import User

PASSWORD_FIELDS = ("user", "password", "code", "browser")


class ExternalLogins(Struct, frozen=True, kw_only=True):
    """The port to identity providers.

    ``check_password`` asks the user's directory, and returns the context for the write that
    follows; None if the user has no directory.
    """

    open_session: Callable[[Context, Principal, NewSession], Awaitable[Login]]
    check_password: Callable[[Context, Principal, User, PasswordCheck], Awaitable[Context | None]]


@open_to_everyone
async def open_session(
    context: Context, principal: Principal, new: NewSession, *, is_own_page: bool
) -> Login:
    """Log a person, a browser or a program in.

    ``is_own_page``: a page of this API sent the request. Raises Unauthenticated, Forbidden,
    ValidationFailed, TooManyAttempts, SignOnPending, ProviderFailed, UpgradeUnfinished,
    Unavailable.
    """
    check_own_page(browser=new.browser, is_own_page=is_own_page)
    check_current(context)
    if (new.provider, new.sign_on, new.id_token, new.service_account) != (None,) * 4:
        return await context.ports[ExternalLogins].open_session(context, principal, new)
    if new.terminal_code is not None:
        check_fields(new, needed=("terminal_code",))
        return await logins.open_with_terminal_code(context, principal, new.terminal_code)
    check_fields(new, allowed=(*PASSWORD_FIELDS, "token", "link"))
    return await logins.open_own_session(context, principal, new)


def check_fields(
    new: NewSession, *, needed: tuple[str, ...] = (), allowed: tuple[str, ...] = ()
) -> None:
    """Raise ValidationFailed unless a request has the fields of one login method, and no others."""
    given = [name for name, value in asdict(new).items() if value not in (None, False)]
    faults = [
        FieldError(f"/{each}", "missing", "is required") for each in needed if each not in given
    ]
    faults += (
        FieldError(f"/{each}", "not_allowed", "belongs to a different login method")
        for each in given
        if each not in (*needed, *allowed)
    )
    if faults:
        raise ValidationFailed(tuple(faults))


@needs(Permission.ME_WRITE)
async def end_own_second_factor(
    context: Context, principal: Principal, check: PasswordCheck
) -> UserView:
    """Let the caller log in with the password alone.

    Raises Forbidden, TooManyAttempts, ProviderFailed.
    """
    user = own_user(context, principal)
    confirmed = await context.ports[ExternalLogins].check_password(context, principal, user, check)
    if confirmed is None:
        await proven_user(context, principal, check.password)
    else:
        context = confirmed
    command = EndSecondFactor(user_id=user.id, by=principal.author)
    return item_after(context, USERS, await context.execute(command))
