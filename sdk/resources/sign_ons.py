"""Defines the methods of ``client.sign_ons``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from ..calls import Resource
from ..views.login import SignOnView


class SignOnsResource(Resource):
    def create(
        self,
        *,
        provider: str,
        browser: bool | UnsetType = UNSET,
        hint: str | UnsetType | None = UNSET,
    ) -> SignOnView:
        """Start single sign-on (SSO) at an identity provider; POST /sessions completes it.

        Starts a sign-on: in a ``browser``, or else by the device grant. ``hint`` is the user's
        name at the provider, if it is known.

        ``POST /api/v1/sign-ons``
        """
        return self._calls.send(
            "POST",
            "/api/v1/sign-ons",
            None,
            {"provider": provider, "browser": browser, "hint": hint},
        ).decode(SignOnView)
