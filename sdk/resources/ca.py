"""Defines the methods of ``client.ca``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource


class CaResource(Resource):
    def get(self) -> bytes:
        """Get the cluster's CA certificate, which a joining node verifies by its fingerprint.

        ``GET /api/v1/ca``
        """
        return self._calls.send("GET", "/api/v1/ca").body
