"""Defines the methods of ``client.login_options``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.login import LoginOptions


class LoginOptionsResource(Resource):
    def get(self) -> LoginOptions:
        """List the providers for a login page.

        ``GET /api/v1/login-options``
        """
        return self._calls.send("GET", "/api/v1/login-options").decode(LoginOptions)
