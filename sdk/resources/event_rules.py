"""Defines the methods of ``client.event_rules``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.policy import EventRuleView


class EventRulesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[EventRuleView, ...]:
        """List event rules, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/event-rules``
        """
        return self._calls.collect(EventRuleView, "/api/v1/event-rules", {}, limit)

    def get(self, event_rule: str) -> EventRuleView:
        """Get one event rule by id or name.

        ``GET /api/v1/event-rules/{event_rule}``
        """
        return self._calls.send("GET", f"/api/v1/event-rules/{segment(event_rule)}").decode(
            EventRuleView
        )

    def delete(self, event_rule: str, **options: Unpack[WriteOptions]) -> EventRuleView:
        """Delete an event rule; the nodes that it has cordoned stay so.

        ``DELETE /api/v1/event-rules/{event_rule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/event-rules/{segment(event_rule)}", **options
        ).decode(EventRuleView)

    def plan_delete(self, event_rule: str) -> EventRuleView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/event-rules/{event_rule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/event-rules/{segment(event_rule)}", {"dry_run": True}
        ).decode(EventRuleView)

    def create(
        self,
        *,
        name: str,
        on: Sequence[str],
        condition: str | UnsetType = UNSET,
        action: Literal["cordon", "drain", "snapshot", "backup"],
        target: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> EventRuleView:
        """Create an event rule, which only logs until it is enabled.

        For each event of the kinds ``on`` for which ``condition``, in CEL, is true, the rule
        takes ``action`` on the event's node or VM. Until it is enabled, it only logs that.
        ``target`` is the backup target; by default that of the VM's plan, or the only one.

        ``POST /api/v1/event-rules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/event-rules",
            None,
            {"name": name, "on": on, "condition": condition, "action": action, "target": target},
            **options,
        ).decode(EventRuleView)

    def plan_create(
        self,
        *,
        name: str,
        on: Sequence[str],
        condition: str | UnsetType = UNSET,
        action: Literal["cordon", "drain", "snapshot", "backup"],
        target: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        For each event of the kinds ``on`` for which ``condition``, in CEL, is true, the rule
        takes ``action`` on the event's node or VM. Until it is enabled, it only logs that.
        ``target`` is the backup target; by default that of the VM's plan, or the only one.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/event-rules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/event-rules",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "on": on, "condition": condition, "action": action, "target": target},
        ).decode(PlanView)

    def update(
        self,
        event_rule: str,
        *,
        on: Sequence[str] | UnsetType | None = UNSET,
        condition: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> EventRuleView:
        """Change an event rule's events or condition.

        ``PATCH /api/v1/event-rules/{event_rule}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/event-rules/{segment(event_rule)}",
            None,
            {"on": on, "condition": condition},
            **options,
        ).decode(EventRuleView)

    def plan_update(
        self,
        event_rule: str,
        *,
        on: Sequence[str] | UnsetType | None = UNSET,
        condition: str | UnsetType | None = UNSET,
    ) -> EventRuleView:
        """Return what ``update`` would do, and change nothing.

        ``PATCH /api/v1/event-rules/{event_rule}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/event-rules/{segment(event_rule)}",
            {"dry_run": True},
            {"on": on, "condition": condition},
        ).decode(EventRuleView)

    def enable(self, event_rule: str, **options: Unpack[WriteOptions]) -> EventRuleView:
        """Let an event rule act.

        ``POST /api/v1/event-rules/{event_rule}/actions/enable``
        """
        return self._calls.send(
            "POST", f"/api/v1/event-rules/{segment(event_rule)}/actions/enable", None, {}, **options
        ).decode(EventRuleView)

    def disable(self, event_rule: str, **options: Unpack[WriteOptions]) -> EventRuleView:
        """Let an event rule only log what it would do.

        ``POST /api/v1/event-rules/{event_rule}/actions/disable``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/event-rules/{segment(event_rule)}/actions/disable",
            None,
            {},
            **options,
        ).decode(EventRuleView)
