"""Defines the methods of ``client.me``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions
from ..views.account import UserView
from ..views.login import MeView, ProviderLogOutView, RecoveryCodes, SecondFactorSecret, SignOnView


class MeResource(Resource):
    def get(self) -> MeView:
        """Get the caller's identity and permissions.

        ``GET /api/v1/me``
        """
        return self._calls.send("GET", "/api/v1/me").decode(MeView)

    def get_preferences(self) -> dict[str, Any]:
        """Get the caller's web console preferences.

        ``GET /api/v1/me/preferences``
        """
        return self._calls.send("GET", "/api/v1/me/preferences").decode(dict[str, Any])

    def set_preferences(
        self, document: Mapping[str, Any], **options: Unpack[WriteOptions]
    ) -> dict[str, Any]:
        """Replace the caller's web console preferences: a JSON object up to 16 KiB.

        ``PUT /api/v1/me/preferences``
        """
        return self._calls.send("PUT", "/api/v1/me/preferences", None, document, **options).decode(
            dict[str, Any]
        )

    def set_password(self, *, current: str, new: str, **options: Unpack[WriteOptions]) -> UserView:
        """Change the caller's password, and end their other sessions.

        ``PUT /api/v1/me/password``
        """
        return self._calls.send(
            "PUT", "/api/v1/me/password", None, {"current": current, "new": new}, **options
        ).decode(UserView)

    def begin_second_factor(self, **options: Unpack[WriteOptions]) -> SecondFactorSecret:
        """Set up two-factor authentication: get a secret for an authenticator app.

        ``POST /api/v1/me/actions/begin-second-factor``
        """
        return self._calls.send(
            "POST", "/api/v1/me/actions/begin-second-factor", None, {}, **options
        ).decode(SecondFactorSecret)

    def confirm_second_factor(self, *, code: str, **options: Unpack[WriteOptions]) -> RecoveryCodes:
        """Confirm two-factor authentication with a first code, and get recovery codes.

        ``POST /api/v1/me/actions/confirm-second-factor``
        """
        return self._calls.send(
            "POST", "/api/v1/me/actions/confirm-second-factor", None, {"code": code}, **options
        ).decode(RecoveryCodes)

    def end_second_factor(self, *, password: str, **options: Unpack[WriteOptions]) -> UserView:
        """Disable the caller's two-factor authentication.

        The caller's current password, for a change that a stolen session must not make.

        ``POST /api/v1/me/actions/end-second-factor``
        """
        return self._calls.send(
            "POST", "/api/v1/me/actions/end-second-factor", None, {"password": password}, **options
        ).decode(UserView)

    def add_login(
        self,
        *,
        provider: str,
        browser: bool | UnsetType = UNSET,
        hint: str | UnsetType | None = UNSET,
        password: str | UnsetType | None = UNSET,
        keep_password: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> SignOnView:
        """Start a sign-on that links a provider's login to the caller's account.

        A sign-on that links a provider's login to the caller's account. ``password`` is the
        current password, if the account has one. It is removed, unless ``keep_password``.

        ``POST /api/v1/me/actions/add-login``
        """
        return self._calls.send(
            "POST",
            "/api/v1/me/actions/add-login",
            None,
            {
                "provider": provider,
                "browser": browser,
                "hint": hint,
                "password": password,
                "keep_password": keep_password,
            },
            **options,
        ).decode(SignOnView)

    def get_provider_logout(self) -> ProviderLogOutView:
        """Get the logout URL of the caller's identity provider.

        ``GET /api/v1/me/provider-logout``
        """
        return self._calls.send("GET", "/api/v1/me/provider-logout").decode(ProviderLogOutView)
