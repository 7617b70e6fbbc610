"""Defines the methods of ``client.recommendations``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.recommendation import AppliedView, DismissedView, RecommendationView


class RecommendationsResource(Resource):
    def list(
        self,
        *,
        limit: int | None = None,
        kind: Literal["too_large", "too_small", "idle", "off", "unattached", "old_snapshots"]
        | None = None,
        object: str | None = None,
        dismissed: bool | None = None,
    ) -> tuple[RecommendationView, ...]:
        """List oversized, undersized and unused VMs and volumes.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/recommendations``
        """
        return self._calls.collect(
            RecommendationView,
            "/api/v1/recommendations",
            {"kind": kind, "object": object, "dismissed": dismissed},
            limit,
        )

    def get(self, recommendation: str) -> RecommendationView:
        """Get a recommendation with its metrics.

        ``GET /api/v1/recommendations/{recommendation}``
        """
        return self._calls.send("GET", f"/api/v1/recommendations/{segment(recommendation)}").decode(
            RecommendationView
        )

    def apply(
        self,
        recommendation: str,
        *,
        deadline_s: float | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> AppliedView:
        """Apply a recommendation: resize a VM at its next start, or shut down an idle VM.

        ``deadline_s``: an idle VM is stopped if its guest has not shut down after this time.

        ``POST /api/v1/recommendations/{recommendation}/actions/apply``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/recommendations/{segment(recommendation)}/actions/apply",
            None,
            {"deadline_s": deadline_s},
            **options,
        ).decode(AppliedView)

    def dismiss(
        self,
        recommendation: str,
        *,
        reason: str | UnsetType = UNSET,
        undo: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> DismissedView:
        """Dismiss a recommendation, or undo the dismissal.

        ``undo``: show the recommendation again.

        ``POST /api/v1/recommendations/{recommendation}/actions/dismiss``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/recommendations/{segment(recommendation)}/actions/dismiss",
            None,
            {"reason": reason, "undo": undo},
            **options,
        ).decode(DismissedView)
