"""Defines the methods of ``client.sessions``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import Resource, WriteOptions, segment
from ..views.login import SessionTokens, SessionView


class SessionsResource(Resource):
    def create(
        self,
        *,
        user: str | UnsetType | None = UNSET,
        password: str | UnsetType | None = UNSET,
        code: str | UnsetType | None = UNSET,
        token: str | UnsetType | None = UNSET,
        link: str | UnsetType | None = UNSET,
        browser: bool | UnsetType = UNSET,
        provider: str | UnsetType | None = UNSET,
        sign_on: inputs.SignOnAnswer | UnsetType | None = UNSET,
        terminal_code: str | UnsetType | None = UNSET,
        service_account: str | UnsetType | None = UNSET,
        tenant: str | UnsetType | None = UNSET,
        id_token: str | UnsetType | None = UNSET,
    ) -> SessionTokens:
        """Log in with a password, with single sign-on (SSO), or as a service account.

        A login with a user's name and password, and a two-factor ``code`` if that is enabled. A
        ``browser`` gets a cookie; it may also log in with the ``token`` of ``novacron init``,
        or with the secret of a login ``link``, the part of its URL after ``#link=``. With a
        ``provider``, name and password are those of this directory. ``sign_on`` completes what
        ``POST /sign-ons`` has begun, and ``terminal_code`` comes from ``POST /terminal-codes``.
        A script sends a ``service_account``, its ``tenant`` if that is needed, and an
        ``id_token``.

        ``POST /api/v1/sessions``
        """
        return self._calls.send(
            "POST",
            "/api/v1/sessions",
            None,
            {
                "user": user,
                "password": password,
                "code": code,
                "token": token,
                "link": link,
                "browser": browser,
                "provider": provider,
                "sign_on": sign_on,
                "terminal_code": terminal_code,
                "service_account": service_account,
                "tenant": tenant,
                "id_token": id_token,
            },
        ).decode(SessionTokens)

    def renew(self, *, refresh_token: str) -> SessionTokens:
        """Exchange a single-use refresh token for new tokens.

        ``POST /api/v1/sessions/actions/renew``
        """
        return self._calls.send(
            "POST", "/api/v1/sessions/actions/renew", None, {"refresh_token": refresh_token}
        ).decode(SessionTokens)

    def list(self, *, limit: int | None = None) -> tuple[SessionView, ...]:
        """List the caller's sessions, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/sessions``
        """
        return self._calls.collect(SessionView, "/api/v1/sessions", {}, limit)

    def delete(self, session: str, **options: Unpack[WriteOptions]) -> SessionView:
        """Log out of the current session or another one.

        ``DELETE /api/v1/sessions/{session}``
        """
        return self._calls.send("DELETE", f"/api/v1/sessions/{segment(session)}", **options).decode(
            SessionView
        )
