"""Defines the methods of ``client.placement_rules``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.resource import PlacementRuleAnswers, PlacementRuleView


class PlacementRulesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[PlacementRuleView, ...]:
        """List placement rules, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/placement-rules``
        """
        return self._calls.collect(PlacementRuleView, "/api/v1/placement-rules", {}, limit)

    def get(self, placement_rule: str) -> PlacementRuleView:
        """Get one placement rule by id or name.

        ``GET /api/v1/placement-rules/{placement_rule}``
        """
        return self._calls.send("GET", f"/api/v1/placement-rules/{segment(placement_rule)}").decode(
            PlacementRuleView
        )

    def delete(self, placement_rule: str, **options: Unpack[WriteOptions]) -> PlacementRuleView:
        """Delete a placement rule.

        ``DELETE /api/v1/placement-rules/{placement_rule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/placement-rules/{segment(placement_rule)}", **options
        ).decode(PlacementRuleView)

    def plan_delete(self, placement_rule: str) -> PlacementRuleView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/placement-rules/{placement_rule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/placement-rules/{segment(placement_rule)}", {"dry_run": True}
        ).decode(PlacementRuleView)

    def create(
        self, *, name: str, expression: str, message: str, **options: Unpack[WriteOptions]
    ) -> PlacementRuleView:
        """Add a placement rule: a condition on which nodes can host which VMs.

        A rule to add: a node can host a VM only if ``expression``, in CEL, is true for the
        pair. ``message`` tells users why a node was refused.

        ``POST /api/v1/placement-rules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/placement-rules",
            None,
            {"name": name, "expression": expression, "message": message},
            **options,
        ).decode(PlacementRuleView)

    def plan_create(
        self, *, name: str, expression: str, message: str, replaces: str | None = None
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A rule to add: a node can host a VM only if ``expression``, in CEL, is true for the
        pair. ``message`` tells users why a node was refused.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/placement-rules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/placement-rules",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "expression": expression, "message": message},
        ).decode(PlanView)

    def check(
        self, *, expression: str, vm: str, **options: Unpack[WriteOptions]
    ) -> PlacementRuleAnswers:
        """Test an expression against a VM and all nodes, without adding a rule.

        An expression to test against a VM, by id or name.

        ``POST /api/v1/placement-rules/actions/check``
        """
        return self._calls.send(
            "POST",
            "/api/v1/placement-rules/actions/check",
            None,
            {"expression": expression, "vm": vm},
            **options,
        ).decode(PlacementRuleAnswers)
