"""Defines the methods of ``client.routers``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.router import RouterView


class RoutersResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[RouterView, ...]:
        """List routers, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/routers``
        """
        return self._calls.collect(RouterView, "/api/v1/routers", {}, limit)

    def get(self, router: str) -> RouterView:
        """Get one router by id or name.

        ``GET /api/v1/routers/{router}``
        """
        return self._calls.send("GET", f"/api/v1/routers/{segment(router)}").decode(RouterView)

    def delete(self, router: str, **options: Unpack[WriteOptions]) -> RouterView:
        """Delete a router without networks and load balancers.

        ``DELETE /api/v1/routers/{router}``
        """
        return self._calls.send("DELETE", f"/api/v1/routers/{segment(router)}", **options).decode(
            RouterView
        )

    def plan_delete(self, router: str) -> RouterView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/routers/{router}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/routers/{segment(router)}", {"dry_run": True}
        ).decode(RouterView)

    def create(
        self,
        *,
        name: str,
        outside: str | UnsetType | None = UNSET,
        address: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> RouterView:
        """Create a router for the tenant's overlay networks.

        With an ``outside`` network, VMs get out by SNAT at ``address``; by default a free one.

        ``POST /api/v1/routers``
        """
        return self._calls.send(
            "POST",
            "/api/v1/routers",
            None,
            {"name": name, "outside": outside, "address": address},
            **options,
        ).decode(RouterView)

    def plan_create(
        self,
        *,
        name: str,
        outside: str | UnsetType | None = UNSET,
        address: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        With an ``outside`` network, VMs get out by SNAT at ``address``; by default a free one.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/routers``
        """
        return self._calls.send(
            "POST",
            "/api/v1/routers",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "outside": outside, "address": address},
        ).decode(PlanView)

    def update(
        self,
        router: str,
        *,
        outside: str | UnsetType | None = UNSET,
        gateway: str | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> RouterView:
        """Change a router's outside network or gateway.

        ``outside``: another outside network, or null for none. ``gateway``: the node that is to
        carry its outside traffic now; it needs ``nodes:write``.

        ``PATCH /api/v1/routers/{router}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/routers/{segment(router)}",
            None,
            {"outside": outside, "gateway": gateway},
            **options,
        ).decode(RouterView)

    def plan_update(
        self,
        router: str,
        *,
        outside: str | UnsetType | None = UNSET,
        gateway: str | UnsetType = UNSET,
    ) -> RouterView:
        """Return what ``update`` would do, and change nothing.

        ``outside``: another outside network, or null for none. ``gateway``: the node that is to
        carry its outside traffic now; it needs ``nodes:write``.

        ``PATCH /api/v1/routers/{router}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/routers/{segment(router)}",
            {"dry_run": True},
            {"outside": outside, "gateway": gateway},
        ).decode(RouterView)
