"""Defines the methods of ``client.login_links``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.login import LoginLinkView


class LoginLinksResource(Resource):
    def create(self) -> LoginLinkView:
        """Get a single-use link that logs a browser in as the caller.

        ``POST /api/v1/login-links``
        """
        return self._calls.send("POST", "/api/v1/login-links", None, {}).decode(LoginLinkView)
