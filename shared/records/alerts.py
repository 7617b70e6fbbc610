"""Defines the records of alerts, silences and notification routes."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from datetime import UTC, datetime

import msgspec

from shared.model import Record
from shared.records.webhooks import Form
from shared.runtime.ids import UNIQUE_LENGTH, base32hex
from shared.text.names import OneLine
from shared.text.open_enum import OpenEnum

# A storm has an alert of its own; others of the same rule are counted and not recorded.
ALERTS_OF_RULE_MAX = 100
SILENCES_MAX = 200
ROUTES_MAX = 32
# In ``Alert.notified``: the route was not told, since its receiver took no message.
GIVEN_UP = datetime(1970, 1, 1, tzinfo=UTC)


class Severity(OpenEnum):
    """CRITICAL: VMs are down or will be; act now. WARNING: act within days."""

    CRITICAL = "critical"
    WARNING = "warning"
    UNKNOWN = "unknown"


class Alert(Record, frozen=True, kw_only=True):
    """A broken rule and its object, from the moment that people have to know of it.

    The id is derived from cell id, rule and object. ``labels`` name the object. ``notified``: when
    each route, by its id, was told of the present state; ``values``: with which value, as far as
    noted. A resolved alert stays for those in ``to_notify``, the routes that were told only that it
    fired.
    """

    rule: str
    severity: Severity
    summary: str
    began_at: datetime
    value: float = 0.0
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    resolved_at: datetime | None = None
    notified: dict[str, datetime] = msgspec.field(default_factory=dict)
    to_notify: tuple[str, ...] = ()
    values: dict[str, float] = msgspec.field(default_factory=dict)


class Silence(Record, frozen=True, kw_only=True):
    """Keeps matching alerts from being sent until a date; they are still listed.

    ``match`` compares labels, and the labels ``rule`` and ``severity``, with exact values.
    """

    name: str
    created_at: datetime
    until: datetime
    match: dict[str, str]
    comment: OneLine = ""
    by: str = ""


class AlertRoute(Record, frozen=True, kw_only=True):
    """Sends matching alerts to addresses or to a webhook; ``match`` is as in a silence.

    ``secret`` signs the webhook's messages; it is encrypted with the key ``key_id``. For a chat,
    which ``form`` says, it is the whole URL instead, and ``webhook`` is what people see of that.

    ``undelivered`` says why messages do not arrive; None once one has. ``is_gone``: the webhook
    wants no more messages, and gets none until a test has reached it. ``is_reached``: the last one
    has arrived, at least at some of the addresses.
    """

    name: str
    created_at: datetime
    match: dict[str, str] = msgspec.field(default_factory=dict)
    mail: tuple[str, ...] = ()
    webhook: str = ""
    key_id: str = ""
    secret: bytes = b""
    undelivered: str | None = None
    is_gone: bool = False
    is_reached: bool = False
    form: Form = Form.STANDARD


def alert_id(cell: str, rule: str, labels: Mapping[str, str]) -> str:
    """Return the id of a rule's alert about an object: the same on every replica of a cluster."""
    named = "\0".join((rule, *(f"{key}={labels[key]}" for key in sorted(labels))))
    digest = int.from_bytes(hashlib.sha256(named.encode()).digest(), "big")
    return f"alert-{cell}{base32hex(digest % 32**UNIQUE_LENGTH, UNIQUE_LENGTH)}"


def is_matched(match: Mapping[str, str], alert: Alert) -> bool:
    """Return whether a silence or a route with ``match`` is about an alert; an empty one is."""
    return match.items() <= known_labels(alert).items()


def known_labels(alert: Alert) -> dict[str, str]:
    """Return what a silence or a route can match of an alert."""
    return {**alert.labels, "rule": alert.rule, "severity": alert.severity.value}
