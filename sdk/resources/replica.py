"""Defines the methods of ``client.replica``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ..calls import Resource
from ..views.replica import PublicKeys, Readiness


class ReplicaResource(Resource):
    def check_health(self) -> dict[str, Any]:
        """Check that the process is alive.

        ``GET /healthz``
        """
        return self._calls.send("GET", "/healthz").decode(dict[str, Any])

    def check_readiness(self) -> Readiness:
        """Check whether this replica is ready, with the result of each check.

        ``GET /readyz``
        """
        return self._calls.send("GET", "/readyz").decode(Readiness)

    def export_metrics(self) -> Iterator[bytes]:
        """Scrape this replica's metrics (Prometheus text format).

        ``GET /metrics``
        """
        return self._calls.download("/metrics", {}, "text/plain")

    def get_public_keys(self) -> PublicKeys:
        """Get the public keys that verify access tokens.

        ``GET /jwks.json``
        """
        return self._calls.send("GET", "/jwks.json").decode(PublicKeys)
