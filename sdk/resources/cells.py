"""Defines the methods of ``client.cells``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.cell import CellTenantView, CellView, JoinPlan


class CellsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[CellView, ...]:
        """List cells, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/cells``
        """
        return self._calls.collect(CellView, "/api/v1/cells", {}, limit)

    def get(self, cell: str) -> CellView:
        """Get one cell by id or name.

        ``GET /api/v1/cells/{cell}``
        """
        return self._calls.send("GET", f"/api/v1/cells/{segment(cell)}").decode(CellView)

    def delete(self, cell: str, **options: Unpack[WriteOptions]) -> CellView:
        """Remove a cell from the federation; it stays listed until it has been told.

        ``DELETE /api/v1/cells/{cell}``
        """
        return self._calls.send("DELETE", f"/api/v1/cells/{segment(cell)}", **options).decode(
            CellView
        )

    def join(
        self,
        *,
        name: str,
        token: str,
        labels: Mapping[str, str] | UnsetType = UNSET,
        hub_name: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> CellView:
        """Join a cell to this hub, with the cell's join token.

        ``token`` is from the cell itself. ``hub_name`` names this cluster, at its first join.

        ``POST /api/v1/cells``
        """
        return self._calls.send(
            "POST",
            "/api/v1/cells",
            None,
            {"name": name, "token": token, "labels": labels, "hub_name": hub_name},
            **options,
        ).decode(CellView)

    def plan_join(
        self,
        *,
        name: str,
        token: str,
        labels: Mapping[str, str] | UnsetType = UNSET,
        hub_name: str | UnsetType | None = UNSET,
    ) -> JoinPlan:
        """Return what ``join`` would do, and change nothing.

        ``token`` is from the cell itself. ``hub_name`` names this cluster, at its first join.

        ``POST /api/v1/cells``
        """
        return self._calls.send(
            "POST",
            "/api/v1/cells",
            {"dry_run": True},
            {"name": name, "token": token, "labels": labels, "hub_name": hub_name},
        ).decode(JoinPlan)

    def update(
        self,
        cell: str,
        *,
        name: str | UnsetType | None = UNSET,
        labels: Mapping[str, str] | UnsetType | None = UNSET,
        endpoints: Sequence[str] | UnsetType | None = UNSET,
        ca: str | UnsetType | None = UNSET,
        force: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> CellView:
        """Change a cell's name, labels, endpoints or CA.

        ``labels``, ``endpoints`` and ``ca`` (PEM) replace all earlier ones. ``force``: change
        the name or labels also if VMs then get no node, or the cell cannot be asked.

        ``PATCH /api/v1/cells/{cell}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/cells/{segment(cell)}",
            None,
            {"name": name, "labels": labels, "endpoints": endpoints, "ca": ca, "force": force},
            **options,
        ).decode(CellView)

    def forget(self, cell: str, **options: Unpack[WriteOptions]) -> CellView:
        """Remove an unreachable cell without telling it.

        ``POST /api/v1/cells/{cell}/actions/forget``
        """
        return self._calls.send(
            "POST", f"/api/v1/cells/{segment(cell)}/actions/forget", None, {}, **options
        ).decode(CellView)

    def get_tenant(self, cell: str, tenant: str) -> CellTenantView:
        """Ask a cell for its name of one of the hub's tenants, and what that owns there.

        ``GET /api/v1/cells/{cell}/tenants/{tenant}``
        """
        return self._calls.send(
            "GET", f"/api/v1/cells/{segment(cell)}/tenants/{segment(tenant)}"
        ).decode(CellTenantView)
