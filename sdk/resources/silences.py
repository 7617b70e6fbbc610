"""Defines the methods of ``client.silences``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.alert import SilenceView
from ..views.plan import PlanView


class SilencesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[SilenceView, ...]:
        """List silences, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/silences``
        """
        return self._calls.collect(SilenceView, "/api/v1/silences", {}, limit)

    def get(self, silence: str) -> SilenceView:
        """Get one silence by id or name.

        ``GET /api/v1/silences/{silence}``
        """
        return self._calls.send("GET", f"/api/v1/silences/{segment(silence)}").decode(SilenceView)

    def delete(self, silence: str, **options: Unpack[WriteOptions]) -> SilenceView:
        """Remove a silence; matching alerts that are still firing are sent.

        ``DELETE /api/v1/silences/{silence}``
        """
        return self._calls.send("DELETE", f"/api/v1/silences/{segment(silence)}", **options).decode(
            SilenceView
        )

    def plan_delete(self, silence: str) -> SilenceView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/silences/{silence}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/silences/{segment(silence)}", {"dry_run": True}
        ).decode(SilenceView)

    def create(
        self,
        *,
        match: Mapping[str, str],
        lifetime_s: int,
        name: str | UnsetType | None = UNSET,
        comment: str | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> SilenceView:
        """Silence alerts for a while; they are still listed.

        Alerts that ``match`` are not sent for ``lifetime_s`` from now on. A silence without a
        name is named after what it matches.

        ``POST /api/v1/silences``
        """
        return self._calls.send(
            "POST",
            "/api/v1/silences",
            None,
            {"match": match, "lifetime_s": lifetime_s, "name": name, "comment": comment},
            **options,
        ).decode(SilenceView)

    def plan_create(
        self,
        *,
        match: Mapping[str, str],
        lifetime_s: int,
        name: str | UnsetType | None = UNSET,
        comment: str | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        Alerts that ``match`` are not sent for ``lifetime_s`` from now on. A silence without a
        name is named after what it matches.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/silences``
        """
        return self._calls.send(
            "POST",
            "/api/v1/silences",
            {"replaces": replaces, "dry_run": True},
            {"match": match, "lifetime_s": lifetime_s, "name": name, "comment": comment},
        ).decode(PlanView)
