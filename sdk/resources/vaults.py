"""Defines the methods of ``client.vaults``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from ..calls import Resource, WriteOptions, segment
from ..views.backup import VaultView


class VaultsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[VaultView, ...]:
        """List vaults, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/vaults``
        """
        return self._calls.collect(VaultView, "/api/v1/vaults", {}, limit)

    def get(self, vault: str) -> VaultView:
        """Get one vault by id or name.

        ``GET /api/v1/vaults/{vault}``
        """
        return self._calls.send("GET", f"/api/v1/vaults/{segment(vault)}").decode(VaultView)

    def delete(self, vault: str, **options: Unpack[WriteOptions]) -> VaultView:
        """Remove a vault without backup targets.

        ``DELETE /api/v1/vaults/{vault}``
        """
        return self._calls.send("DELETE", f"/api/v1/vaults/{segment(vault)}", **options).decode(
            VaultView
        )
