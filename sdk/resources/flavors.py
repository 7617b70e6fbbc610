"""Defines the methods of ``client.flavors``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.resource import FlavorView


class FlavorsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[FlavorView, ...]:
        """List flavors, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/flavors``
        """
        return self._calls.collect(FlavorView, "/api/v1/flavors", {}, limit)

    def get(self, flavor: str) -> FlavorView:
        """Get one flavor by id or name.

        ``GET /api/v1/flavors/{flavor}``
        """
        return self._calls.send("GET", f"/api/v1/flavors/{segment(flavor)}").decode(FlavorView)

    def delete(self, flavor: str, **options: Unpack[WriteOptions]) -> FlavorView:
        """Delete a flavor; VMs that were created with it do not change.

        ``DELETE /api/v1/flavors/{flavor}``
        """
        return self._calls.send("DELETE", f"/api/v1/flavors/{segment(flavor)}", **options).decode(
            FlavorView
        )

    def plan_delete(self, flavor: str) -> FlavorView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/flavors/{flavor}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/flavors/{segment(flavor)}", {"dry_run": True}
        ).decode(FlavorView)

    def create(
        self,
        *,
        name: str,
        vcpus: int,
        memory_mib: int,
        root_gib: int | UnsetType | None = UNSET,
        description: str | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> FlavorView:
        """Create a flavor: a named VM size.

        A VM size to create; ``root_gib`` is the size of a VM's first disk.

        ``POST /api/v1/flavors``
        """
        return self._calls.send(
            "POST",
            "/api/v1/flavors",
            None,
            {
                "name": name,
                "vcpus": vcpus,
                "memory_mib": memory_mib,
                "root_gib": root_gib,
                "description": description,
            },
            **options,
        ).decode(FlavorView)

    def plan_create(
        self,
        *,
        name: str,
        vcpus: int,
        memory_mib: int,
        root_gib: int | UnsetType | None = UNSET,
        description: str | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A VM size to create; ``root_gib`` is the size of a VM's first disk.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/flavors``
        """
        return self._calls.send(
            "POST",
            "/api/v1/flavors",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "vcpus": vcpus,
                "memory_mib": memory_mib,
                "root_gib": root_gib,
                "description": description,
            },
        ).decode(PlanView)
