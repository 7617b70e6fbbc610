"""Defines the routes to log in and out, of the caller's own account, and of API keys."""

from __future__ import annotations

from http import HTTPStatus

from controlplane.api.answer import Response, json_answer
from controlplane.api.auth import cell_of, cookie_header, ended_cookies
from controlplane.api.rate_limits import RateClass
from controlplane.api.route import Call, Route, delete, get, post, put
from controlplane.services.identity import (
    api_keys,
    login_methods,
    logins,
    own_account,
    preferences,
    signing,
)
from controlplane.services.schemas.login_views import NewSession, SessionTokens

PASSWORD = frozenset({"password"})


async def _log_in(call: Call) -> Response:
    login = await login_methods.open_session(
        call.context, call.principal, call.body, is_own_page=call.is_own_page
    )
    session = login.tokens
    if not login.cookie:
        return json_answer(HTTPStatus.CREATED, session)
    lifetime = session.expires_at - session.created_at
    cookie = cookie_header(cell_of(call.context.state), login.cookie, lifetime.total_seconds())
    return json_answer(HTTPStatus.CREATED, session, (cookie,))


async def _log_out(call: Call) -> object:
    ended = await logins.end_session(call.context, call.principal, call.path["session"])
    if not (ended.current and ended.browser):
        return ended
    return json_answer(HTTPStatus.OK, ended, ended_cookies(cell_of(call.context.state)))


ROUTES: tuple[Route, ...] = (
    post(
        "/sessions",
        login_methods.open_session,
        "Log in with a password, with single sign-on (SSO), or as a service account",
        handler=_log_in,
        view=SessionTokens,
        body=NewSession,
        status=201,
    ),
    post(
        "/sessions/actions/renew",
        logins.renew_session,
        "Exchange a single-use refresh token for new tokens",
        # Its sender counts as a stranger, and other strangers at the address must not end a login.
        rate_class=RateClass.APART,
    ),
    get("/sessions", logins.list_sessions, "List the caller's sessions, oldest first"),
    delete(
        "/sessions/{session}",
        logins.end_session,
        "Log out of the current session or another one",
        handler=_log_out,
    ),
    post(
        "/login-links",
        logins.create_login_link,
        "Get a single-use link that logs a browser in as the caller",
        status=201,
    ),
    post(
        "/terminal-codes",
        logins.create_terminal_code,
        "Get a single-use command that logs a terminal in as the caller",
        status=201,
    ),
    get("/me", own_account.show_me, "Get the caller's identity and permissions"),
    get(
        "/me/preferences",
        preferences.get_preferences,
        "Get the caller's web console preferences",
        text="application/json",
        document=True,
    ),
    put(
        "/me/preferences",
        preferences.set_preferences,
        "Replace the caller's web console preferences: a JSON object up to 16 KiB",
        text="application/json",
    ),
    put(
        "/me/password",
        own_account.change_password,
        "Change the caller's password, and end their other sessions",
        secrets=frozenset({"current", "new"}),
    ),
    post(
        "/me/actions/begin-second-factor",
        own_account.begin_second_factor,
        "Set up two-factor authentication: get a secret for an authenticator app",
        answers_once=True,
    ),
    post(
        "/me/actions/confirm-second-factor",
        own_account.confirm_second_factor,
        "Confirm two-factor authentication with a first code, and get recovery codes",
        answers_once=True,
    ),
    post(
        "/me/actions/end-second-factor",
        login_methods.end_own_second_factor,
        "Disable the caller's two-factor authentication",
        secrets=PASSWORD,
    ),
    post(
        "/users/{user}/actions/set-password",
        own_account.set_password,
        "Reset a user's password, and end their sessions",
        secrets=PASSWORD,
    ),
    post(
        "/users/{user}/actions/end-second-factor",
        own_account.end_second_factor,
        "Reset a user's two-factor authentication",
    ),
    get(
        "/api-keys",
        api_keys.list_api_keys,
        "List the API keys that the caller may see, oldest first",
    ),
    post(
        "/api-keys",
        api_keys.create_api_key,
        "Create an API key; its token is shown only once",
        status=201,
    ),
    get("/api-keys/{api_key}", api_keys.get_api_key, "Get one API key by id or name"),
    delete(
        "/api-keys/{api_key}",
        api_keys.delete_api_key,
        "Delete an API key, which stops working immediately",
    ),
    get(
        "/jwks.json",
        signing.show_public_keys,
        "Get the public keys that verify access tokens",
        base="",
    ),
)
