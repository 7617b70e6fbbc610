"""Defines the methods of ``client.violations``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.policy import ViolationView


class ViolationsResource(Resource):
    def list(
        self, *, rule: str | None = None, vm: str | None = None, limit: int | None = None
    ) -> tuple[ViolationView, ...]:
        """List the VMs that violate admission rules.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/violations``
        """
        return self._calls.collect(
            ViolationView, "/api/v1/violations", {"rule": rule, "vm": vm}, limit
        )

    def get_export(self, *, rule: str | None = None, vm: str | None = None) -> bytes:
        """Download all violations as CSV.

        ``GET /api/v1/violations/export``
        """
        return self._calls.send("GET", "/api/v1/violations/export", {"rule": rule, "vm": vm}).body
