"""Defines the methods of ``client.migrations``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Literal

from ..calls import Resource, segment
from ..views.migration import MigrationView


class MigrationsResource(Resource):
    def list(
        self,
        *,
        limit: int | None = None,
        state: Literal["pending", "running", "succeeded", "failed", "cancelling", "cancelled"]
        | None = None,
        vm: str | None = None,
    ) -> tuple[MigrationView, ...]:
        """List migrations, newest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/migrations``
        """
        return self._calls.collect(
            MigrationView, "/api/v1/migrations", {"state": state, "vm": vm}, limit
        )

    def get(self, operation: str) -> MigrationView:
        """Get a migration.

        ``GET /api/v1/migrations/{operation}``
        """
        return self._calls.send("GET", f"/api/v1/migrations/{segment(operation)}").decode(
            MigrationView
        )
