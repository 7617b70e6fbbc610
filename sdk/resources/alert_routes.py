"""Defines the methods of ``client.alert_routes``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.alert import AlertRouteView
from ..views.plan import PlanView


class AlertRoutesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[AlertRouteView, ...]:
        """List alert routes, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/alert-routes``
        """
        return self._calls.collect(AlertRouteView, "/api/v1/alert-routes", {}, limit)

    def get(self, alert_route: str) -> AlertRouteView:
        """Get one alert route by id or name.

        ``GET /api/v1/alert-routes/{alert_route}``
        """
        return self._calls.send("GET", f"/api/v1/alert-routes/{segment(alert_route)}").decode(
            AlertRouteView
        )

    def delete(self, alert_route: str, **options: Unpack[WriteOptions]) -> AlertRouteView:
        """Delete an alert route.

        ``DELETE /api/v1/alert-routes/{alert_route}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/alert-routes/{segment(alert_route)}", **options
        ).decode(AlertRouteView)

    def plan_delete(self, alert_route: str) -> AlertRouteView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/alert-routes/{alert_route}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/alert-routes/{segment(alert_route)}", {"dry_run": True}
        ).decode(AlertRouteView)

    def create(
        self,
        *,
        name: str,
        match: Mapping[str, str] | UnsetType = UNSET,
        mail: Sequence[str] | UnsetType = UNSET,
        webhook: str | UnsetType | None = UNSET,
        secret: str | UnsetType | None = UNSET,
        form: Literal["chat", "standard", "teams"] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> AlertRouteView:
        """Create an alert route, which sends matching alerts by email or webhook.

        Alerts that ``match``, by default all, are sent to email addresses or to a webhook.
        ``secret`` signs the messages to the webhook: ``whsec_`` and 24 to 64 bytes in base64.
        One is generated if none is given. With the ``form`` ``chat`` (Slack, Mattermost,
        Rocket.Chat, Google Chat) or ``teams``, messages are readable text and are not signed:
        the URL itself is the secret.

        ``POST /api/v1/alert-routes``
        """
        return self._calls.send(
            "POST",
            "/api/v1/alert-routes",
            None,
            {
                "name": name,
                "match": match,
                "mail": mail,
                "webhook": webhook,
                "secret": secret,
                "form": form,
            },
            **options,
        ).decode(AlertRouteView)

    def plan_create(
        self,
        *,
        name: str,
        match: Mapping[str, str] | UnsetType = UNSET,
        mail: Sequence[str] | UnsetType = UNSET,
        webhook: str | UnsetType | None = UNSET,
        secret: str | UnsetType | None = UNSET,
        form: Literal["chat", "standard", "teams"] | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        Alerts that ``match``, by default all, are sent to email addresses or to a webhook.
        ``secret`` signs the messages to the webhook: ``whsec_`` and 24 to 64 bytes in base64.
        One is generated if none is given. With the ``form`` ``chat`` (Slack, Mattermost,
        Rocket.Chat, Google Chat) or ``teams``, messages are readable text and are not signed:
        the URL itself is the secret.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/alert-routes``
        """
        return self._calls.send(
            "POST",
            "/api/v1/alert-routes",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "match": match,
                "mail": mail,
                "webhook": webhook,
                "secret": secret,
                "form": form,
            },
        ).decode(PlanView)

    def test(self, alert_route: str, **options: Unpack[WriteOptions]) -> AlertRouteView:
        """Send a test message to a route's email addresses or webhook.

        ``POST /api/v1/alert-routes/{alert_route}/actions/test``
        """
        return self._calls.send(
            "POST", f"/api/v1/alert-routes/{segment(alert_route)}/actions/test", None, {}, **options
        ).decode(AlertRouteView)
