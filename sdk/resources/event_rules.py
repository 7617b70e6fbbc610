"""Defines the methods of ``client.event_rules``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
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
