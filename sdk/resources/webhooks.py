"""Defines the methods of ``client.webhooks``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..transport import Page
from ..views.plan import PlanView
from ..views.webhook import DeadLetterView, WebhookView


class WebhooksResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[WebhookView, ...]:
        """List webhooks, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/webhooks``
        """
        return self._calls.collect(WebhookView, "/api/v1/webhooks", {}, limit)

    def get(self, webhook: str) -> WebhookView:
        """Get one webhook by id or name.

        ``GET /api/v1/webhooks/{webhook}``
        """
        return self._calls.send("GET", f"/api/v1/webhooks/{segment(webhook)}").decode(WebhookView)

    def delete(self, webhook: str, **options: Unpack[WriteOptions]) -> WebhookView:
        """Delete a webhook and its dead letters.

        ``DELETE /api/v1/webhooks/{webhook}``
        """
        return self._calls.send("DELETE", f"/api/v1/webhooks/{segment(webhook)}", **options).decode(
            WebhookView
        )

    def plan_delete(self, webhook: str) -> WebhookView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/webhooks/{webhook}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/webhooks/{segment(webhook)}", {"dry_run": True}
        ).decode(WebhookView)

    def create(
        self,
        *,
        name: str,
        url: str,
        kinds: Sequence[str] | UnsetType = UNSET,
        objects: Sequence[str] | UnsetType = UNSET,
        cluster: bool | UnsetType = UNSET,
        form: Literal["standard", "chat", "teams"] | UnsetType = UNSET,
        secret: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> WebhookView:
        """Create a webhook, which receives matching events from now on.

        Receives the tenant's events from now on; with ``cluster``, all events of the cluster.
        ``kinds`` and ``objects`` filter as ``kind`` and ``object`` of ``GET /events``.
        ``secret`` signs the messages: ``whsec_`` and 24 to 64 bytes in base64. One is generated
        if none is given; a chat has none.

        ``POST /api/v1/webhooks``
        """
        return self._calls.send(
            "POST",
            "/api/v1/webhooks",
            None,
            {
                "name": name,
                "url": url,
                "kinds": kinds,
                "objects": objects,
                "cluster": cluster,
                "form": form,
                "secret": secret,
            },
            **options,
        ).decode(WebhookView)

    def plan_create(
        self,
        *,
        name: str,
        url: str,
        kinds: Sequence[str] | UnsetType = UNSET,
        objects: Sequence[str] | UnsetType = UNSET,
        cluster: bool | UnsetType = UNSET,
        form: Literal["standard", "chat", "teams"] | UnsetType = UNSET,
        secret: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        Receives the tenant's events from now on; with ``cluster``, all events of the cluster.
        ``kinds`` and ``objects`` filter as ``kind`` and ``object`` of ``GET /events``.
        ``secret`` signs the messages: ``whsec_`` and 24 to 64 bytes in base64. One is generated
        if none is given; a chat has none.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/webhooks``
        """
        return self._calls.send(
            "POST",
            "/api/v1/webhooks",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "url": url,
                "kinds": kinds,
                "objects": objects,
                "cluster": cluster,
                "form": form,
                "secret": secret,
            },
        ).decode(PlanView)

    def list_dead_letters(self, webhook: str) -> tuple[DeadLetterView, ...]:
        """List a webhook's dead letters (permanently rejected messages), oldest first.

        ``GET /api/v1/webhooks/{webhook}/dead-letters``
        """
        return (
            self._calls.send("GET", f"/api/v1/webhooks/{segment(webhook)}/dead-letters")
            .decode(Page[DeadLetterView])
            .items
        )

    def test(self, webhook: str, **options: Unpack[WriteOptions]) -> WebhookView:
        """Send a test message; on success, pending messages are sent.

        ``POST /api/v1/webhooks/{webhook}/actions/test``
        """
        return self._calls.send(
            "POST", f"/api/v1/webhooks/{segment(webhook)}/actions/test", None, {}, **options
        ).decode(WebhookView)

    def replay(
        self,
        webhook: str,
        *,
        since: datetime | UnsetType | None = UNSET,
        last_s: float | UnsetType | None = UNSET,
        events: Sequence[str] | UnsetType = UNSET,
        dead_letters: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> WebhookView:
        """Send events again: since a time, by id, or the dead letters.

        The events to resend, with the same ids; specify one of these. All events ``since`` a
        time or of the ``last_s`` seconds; some ``events`` by their ids, which may be dead
        letters; or all ``dead_letters``. A chat can only replay by time.

        ``POST /api/v1/webhooks/{webhook}/actions/replay``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/webhooks/{segment(webhook)}/actions/replay",
            None,
            {"since": since, "last_s": last_s, "events": events, "dead_letters": dead_letters},
            **options,
        ).decode(WebhookView)

    def rotate_secret(
        self,
        webhook: str,
        *,
        secret: str | UnsetType | None = UNSET,
        keep: Literal["present", "earlier", "none"] | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> WebhookView:
        """Rotate a webhook's secret; messages are signed with both secrets for a day.

        ``secret`` is the new one; one is generated if none is given. ``keep`` is ``present`` by
        default, but is required while two secrets are active.

        ``POST /api/v1/webhooks/{webhook}/actions/rotate-secret``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/webhooks/{segment(webhook)}/actions/rotate-secret",
            None,
            {"secret": secret, "keep": keep},
            **options,
        ).decode(WebhookView)
