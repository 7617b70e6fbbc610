"""Defines the methods of ``client.event_sinks``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.webhook import EventSinkView


class EventSinksResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[EventSinkView, ...]:
        """List event sinks, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/event-sinks``
        """
        return self._calls.collect(EventSinkView, "/api/v1/event-sinks", {}, limit)

    def get(self, event_sink: str) -> EventSinkView:
        """Get one event sink by id or name.

        ``GET /api/v1/event-sinks/{event_sink}``
        """
        return self._calls.send("GET", f"/api/v1/event-sinks/{segment(event_sink)}").decode(
            EventSinkView
        )

    def delete(self, event_sink: str, **options: Unpack[WriteOptions]) -> EventSinkView:
        """Delete a sink; its NATS stream is kept.

        ``DELETE /api/v1/event-sinks/{event_sink}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/event-sinks/{segment(event_sink)}", **options
        ).decode(EventSinkView)

    def plan_delete(self, event_sink: str) -> EventSinkView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/event-sinks/{event_sink}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/event-sinks/{segment(event_sink)}", {"dry_run": True}
        ).decode(EventSinkView)

    def create(
        self,
        *,
        name: str,
        url: str,
        kinds: Sequence[str] | UnsetType = UNSET,
        objects: Sequence[str] | UnsetType = UNSET,
        tenants: Sequence[str] | UnsetType = UNSET,
        only: Literal["audit", "events"] | UnsetType | None = UNSET,
        user: str | UnsetType | None = UNSET,
        password: str | UnsetType | None = UNSET,
        stream: str | UnsetType | None = UNSET,
        max_bytes: int | UnsetType | None = UNSET,
        max_days: int | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> EventSinkView:
        """Create a sink, which forwards new history entries to syslog or NATS.

        Receives the cluster's history from now on. ``url`` is ``syslog://HOST:PORT`` or
        ``nats://HOST:PORT``, both with TLS; ``syslog+tcp`` and ``nats+tcp`` are unencrypted,
        for loopback only. A log server gets events and audit records, or ``only`` one of them;
        NATS gets events. ``kinds`` and ``objects`` filter as in ``GET /events``, and
        ``tenants`` are names or ids. The other fields are for NATS. The ``stream`` is by
        default ``novacron-CLUSTER-NAME``. If it is missing, it is created with the limits
        ``max_bytes`` (1 GiB) and ``max_days`` (7).

        ``POST /api/v1/event-sinks``
        """
        return self._calls.send(
            "POST",
            "/api/v1/event-sinks",
            None,
            {
                "name": name,
                "url": url,
                "kinds": kinds,
                "objects": objects,
                "tenants": tenants,
                "only": only,
                "user": user,
                "password": password,
                "stream": stream,
                "max_bytes": max_bytes,
                "max_days": max_days,
            },
            **options,
        ).decode(EventSinkView)

    def plan_create(
        self,
        *,
        name: str,
        url: str,
        kinds: Sequence[str] | UnsetType = UNSET,
        objects: Sequence[str] | UnsetType = UNSET,
        tenants: Sequence[str] | UnsetType = UNSET,
        only: Literal["audit", "events"] | UnsetType | None = UNSET,
        user: str | UnsetType | None = UNSET,
        password: str | UnsetType | None = UNSET,
        stream: str | UnsetType | None = UNSET,
        max_bytes: int | UnsetType | None = UNSET,
        max_days: int | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        Receives the cluster's history from now on. ``url`` is ``syslog://HOST:PORT`` or
        ``nats://HOST:PORT``, both with TLS; ``syslog+tcp`` and ``nats+tcp`` are unencrypted,
        for loopback only. A log server gets events and audit records, or ``only`` one of them;
        NATS gets events. ``kinds`` and ``objects`` filter as in ``GET /events``, and
        ``tenants`` are names or ids. The other fields are for NATS. The ``stream`` is by
        default ``novacron-CLUSTER-NAME``. If it is missing, it is created with the limits
        ``max_bytes`` (1 GiB) and ``max_days`` (7).

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/event-sinks``
        """
        return self._calls.send(
            "POST",
            "/api/v1/event-sinks",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "url": url,
                "kinds": kinds,
                "objects": objects,
                "tenants": tenants,
                "only": only,
                "user": user,
                "password": password,
                "stream": stream,
                "max_bytes": max_bytes,
                "max_days": max_days,
            },
        ).decode(PlanView)

    def test(self, event_sink: str, **options: Unpack[WriteOptions]) -> EventSinkView:
        """Test a syslog server or a NATS stream; on success, pending messages are sent.

        ``POST /api/v1/event-sinks/{event_sink}/actions/test``
        """
        return self._calls.send(
            "POST", f"/api/v1/event-sinks/{segment(event_sink)}/actions/test", None, {}, **options
        ).decode(EventSinkView)

    def replay(
        self,
        event_sink: str,
        *,
        since: datetime | UnsetType | None = UNSET,
        last_s: float | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> EventSinkView:
        """Resend all entries since a given time to a syslog server.

        Resends entries to a syslog server: specify either ``since`` or ``last_s`` seconds.

        ``POST /api/v1/event-sinks/{event_sink}/actions/replay``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/event-sinks/{segment(event_sink)}/actions/replay",
            None,
            {"since": since, "last_s": last_s},
            **options,
        ).decode(EventSinkView)
