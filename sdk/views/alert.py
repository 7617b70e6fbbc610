"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..secret import Secret


class AlertRouteView(Secret, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    match: dict[str, str] = {}
    mail: tuple[str, ...] = ()
    webhook: str | None = None
    form: str = ""
    undelivered: str | None = None
    secret: str | None = None


class AlertView(Struct, frozen=True):
    id: str = ""
    rule: str = ""
    severity: str = ""
    summary: str = ""
    labels: dict[str, str] = {}
    value: float | None = None
    began_at: datetime | None = None
    resolved_at: datetime | None = None
    runbook: str = ""
    silenced_until: datetime | None = None
    silences: tuple[str, ...] = ()


class SilenceView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    until: datetime | None = None
    match: dict[str, str] = {}
    comment: str = ""
    by: str = ""
