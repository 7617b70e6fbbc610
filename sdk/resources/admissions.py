"""Defines the methods of ``client.admissions``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.node import AdmissionView


class AdmissionsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[AdmissionView, ...]:
        """List nodes that are admitted, pending approval or revoked.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/admissions``
        """
        return self._calls.collect(AdmissionView, "/api/v1/admissions", {}, limit)

    def approve(self, name: str, **options: Unpack[WriteOptions]) -> AdmissionView:
        """Approve a node's pending join request.

        ``POST /api/v1/admissions/{name}/actions/approve``
        """
        return self._calls.send(
            "POST", f"/api/v1/admissions/{segment(name)}/actions/approve", None, {}, **options
        ).decode(AdmissionView)

    def revoke(
        self, name: str, *, reason: str | UnsetType = UNSET, **options: Unpack[WriteOptions]
    ) -> AdmissionView:
        """Revoke a node's certificates.

        ``POST /api/v1/admissions/{name}/actions/revoke``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/admissions/{segment(name)}/actions/revoke",
            None,
            {"reason": reason},
            **options,
        ).decode(AdmissionView)
