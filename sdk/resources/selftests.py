"""Defines the methods of ``client.selftests``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import OperationOptions, Resource, segment
from ..views.operation import OperationView
from ..views.selftest import SelftestPlanView, SelftestView


class SelftestsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[SelftestView, ...]:
        """List the reports of self-tests, newest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/selftests``
        """
        return self._calls.collect(SelftestView, "/api/v1/selftests", {}, limit)

    def get(self, selftest: str) -> SelftestView:
        """Get the report of a self-test.

        ``GET /api/v1/selftests/{selftest}``
        """
        return self._calls.send("GET", f"/api/v1/selftests/{segment(selftest)}").decode(
            SelftestView
        )

    def create(
        self,
        *,
        nodes: Sequence[str] | UnsetType = UNSET,
        pools: Sequence[str] | UnsetType = UNSET,
        target: str | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Test nodes and pools with small VMs, which are deleted afterwards.

        ``nodes`` and ``pools`` limit the test; by default it covers every pool of every node.
        ``target`` stores the backups; by default the first usable backup target by name.

        ``POST /api/v1/selftests``
        """
        return self._calls.operate(
            "POST",
            "/api/v1/selftests",
            None,
            {"nodes": nodes, "pools": pools, "target": target},
            **options,
        )

    def plan_create(
        self,
        *,
        nodes: Sequence[str] | UnsetType = UNSET,
        pools: Sequence[str] | UnsetType = UNSET,
        target: str | UnsetType | None = UNSET,
    ) -> SelftestPlanView:
        """Return what ``create`` would do, and change nothing.

        ``nodes`` and ``pools`` limit the test; by default it covers every pool of every node.
        ``target`` stores the backups; by default the first usable backup target by name.

        ``POST /api/v1/selftests``
        """
        return self._calls.send(
            "POST",
            "/api/v1/selftests",
            {"dry_run": True},
            {"nodes": nodes, "pools": pools, "target": target},
        ).decode(SelftestPlanView)
