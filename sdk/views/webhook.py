"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..secret import Secret


class DeadLetterView(Struct, frozen=True):
    id: str = ""
    kind: str | None = None
    object: str | None = None
    object_name: str | None = None
    at: datetime | None = None
    tries: int = 0
    why: str = ""
    status: int | None = None


class DeadLetterList(Struct, frozen=True):
    items: tuple[DeadLetterView, ...] = ()


class DeliveryView(Struct, frozen=True):
    phase: str = ""
    since: datetime | None = None
    why: str | None = None
    status: int | None = None
    behind_since: datetime | None = None
    refused: int = 0
    replays: int = 0
    quiet_until: datetime | None = None
    warnings: tuple[str, ...] = ()


class EventSinkView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    type: str = ""
    url: str = ""
    events: bool = False
    audit: bool = False
    kinds: tuple[str, ...] = ()
    objects: tuple[str, ...] = ()
    tenants: tuple[str, ...] = ()
    user: str | None = None
    stream: str | None = None
    subject: str | None = None
    max_bytes: int | None = None
    max_days: int | None = None
    delivery: DeliveryView = DeliveryView()


class WebhookView(Secret, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str | None = None
    created_at: datetime | None = None
    url: str = ""
    form: str = ""
    kinds: tuple[str, ...] = ()
    objects: tuple[str, ...] = ()
    delivery: DeliveryView = DeliveryView()
    dead_letters: int = 0
    earlier_secret_until: datetime | None = None
    secret: str | None = None
