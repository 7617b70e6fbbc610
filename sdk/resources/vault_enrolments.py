"""Defines the methods of ``client.vault_enrolments``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.enrolment import VaultEnrolmentView


class VaultEnrolmentsResource(Resource):
    def create(self, *, token: str, name: str, address: str, request: str) -> VaultEnrolmentView:
        """Join as a vault, with a join token.

        A vault's request to join: its join token, name and address (``host:port``), and a
        request for its certificate.

        ``POST /api/v1/vault-enrolments``
        """
        return self._calls.send(
            "POST",
            "/api/v1/vault-enrolments",
            None,
            {"token": token, "name": name, "address": address, "request": request},
        ).decode(VaultEnrolmentView)
