"""Defines the methods of ``client.templates``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.resource import TemplateView


class TemplatesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[TemplateView, ...]:
        """List templates, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/templates``
        """
        return self._calls.collect(TemplateView, "/api/v1/templates", {}, limit)

    def get(self, template: str) -> TemplateView:
        """Get one template by id or name.

        ``GET /api/v1/templates/{template}``
        """
        return self._calls.send("GET", f"/api/v1/templates/{segment(template)}").decode(
            TemplateView
        )

    def delete(self, template: str, **options: Unpack[WriteOptions]) -> TemplateView:
        """Delete a template; VMs that were created from it do not change.

        ``DELETE /api/v1/templates/{template}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/templates/{segment(template)}", **options
        ).decode(TemplateView)

    def plan_delete(self, template: str) -> TemplateView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/templates/{template}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/templates/{segment(template)}", {"dry_run": True}
        ).decode(TemplateView)

    def create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        flavor: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType = UNSET,
        os: Literal["windows"] | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> TemplateView:
        """Create a template: defaults for new VMs.

        Defaults for new VMs: any part of a VM's description except cloud-init data.

        ``POST /api/v1/templates``
        """
        return self._calls.send(
            "POST",
            "/api/v1/templates",
            None,
            {
                "name": name,
                "description": description,
                "labels": labels,
                "flavor": flavor,
                "spec": spec,
                "os": os,
            },
            **options,
        ).decode(TemplateView)

    def plan_create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        flavor: str | UnsetType | None = UNSET,
        spec: inputs.SpecParts | UnsetType = UNSET,
        os: Literal["windows"] | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        Defaults for new VMs: any part of a VM's description except cloud-init data.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/templates``
        """
        return self._calls.send(
            "POST",
            "/api/v1/templates",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "description": description,
                "labels": labels,
                "flavor": flavor,
                "spec": spec,
                "os": os,
            },
        ).decode(PlanView)
