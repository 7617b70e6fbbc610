"""Composes messages about alerts: a mail, a line for a chat, and the JSON for a webhook. Pure."""

from __future__ import annotations

import enum
import hashlib
import re
from collections.abc import Iterable, Iterator
from datetime import datetime

import msgspec
from msgspec import Struct

from controlplane.features.alerts.alert import UNRECORDED
from controlplane.features.alerts.chat import cut
from controlplane.features.alerts.rules import RULE_BY_NAME
from shared.records.alerts import Alert, Severity
from shared.runtime.codec import to_json
from shared.text.manual_pages import address_of

# Standard Webhooks: many receivers refuse larger messages. The rest is for what is around alerts.
BODY_BYTES_MAX = 20_000
ALERTS_BYTES_MAX = BODY_BYTES_MAX - 1_000
# Nobody reads more in a mail.
MAIL_ALERTS_MAX = 50
SUBJECT_MAX = 200
CHAT_ALERTS_MAX = 3
_SEVERITIES = tuple(Severity)
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]+")


class MessageType(enum.StrEnum):
    FIRING = "alert.firing"
    RESOLVED = "alert.resolved"
    TEST = "alert.test"


class Message(Struct, frozen=True, kw_only=True):
    """What one route is sent: all new alerts that fire, or all that were resolved.

    ``id`` follows from ``route`` and content, so that retries, and other replicas, have the same.
    ``console`` is the cluster's public URL, or that of a replica.
    """

    id: str
    type: MessageType
    at: datetime
    cell: str
    console: str
    route: str
    alerts: tuple[Alert, ...] = ()


class _AlertData(Struct, frozen=True, kw_only=True):
    """An alert, as receivers of webhooks get it; ``docs/api.md`` explains the fields."""

    id: str
    rule: str
    severity: str
    summary: str
    labels: dict[str, str]
    value: float
    began_at: datetime
    resolved_at: datetime | None
    runbook: str
    runbook_url: str


class _Data(Struct, frozen=True, kw_only=True):
    cell: str
    route: str
    console: str
    alerts: tuple[msgspec.Raw, ...]
    left_out: int


class _Body(Struct, frozen=True, kw_only=True):
    type: str
    timestamp: datetime
    data: _Data


def message_id(route_id: str, kind: MessageType, news: Iterable[str]) -> str:
    """Return the id of a message; each text of ``news`` names an alert and its state."""
    content = "\0".join((route_id, kind.value, *sorted(news)))
    return f"msg_{hashlib.sha256(content.encode()).hexdigest()[:32]}"


def worst_first(alerts: Iterable[Alert]) -> tuple[Alert, ...]:
    """Return alerts by severity; of equal ones, the oldest first."""
    return tuple(sorted(alerts, key=lambda a: (_SEVERITIES.index(a.severity), a.began_at, a.id)))


def webhook_body(message: Message) -> bytes:
    """Return a message as JSON, with as many of its alerts as fit."""
    parts: list[msgspec.Raw] = []
    size = 0
    for alert in message.alerts:
        part = to_json(_alert_data(alert, message.console))
        size += len(part) + 1
        if size > ALERTS_BYTES_MAX:
            break
        parts.append(msgspec.Raw(part))
    data = _Data(
        cell=message.cell,
        route=message.route,
        console=message.console,
        alerts=tuple(parts),
        left_out=len(message.alerts) - len(parts),
    )
    return to_json(_Body(type=message.type.value, timestamp=message.at, data=data))


def chat_line(message: Message) -> tuple[str, str]:
    """Return the text for a chat, with the worst alerts and the number of others, and its link."""
    if not message.alerts:
        text = f"This is a test of the alert route {message.route}: its alerts will be sent here"
        return text, message.console
    is_over = message.type is MessageType.RESOLVED
    parts = [
        f"{'Resolved' if is_over else alert.severity.value.title()}: "
        f"{cut(alert.summary, SUBJECT_MAX).rstrip('.')}"
        for alert in message.alerts[:CHAT_ALERTS_MAX]
    ]
    if (others := len(message.alerts) - CHAT_ALERTS_MAX) > 0:
        parts.append(f"And {others:,} more")
    return ". ".join(parts), message.console


def mail_subject(message: Message) -> str:
    """Return the subject of a message's mail: the worst alert, and the number of the others."""
    if not message.alerts:
        return f"[NovaCron] test of alert route {message.route}"
    first, others = message.alerts[0], len(message.alerts) - 1
    state = "resolved" if message.type is MessageType.RESOLVED else first.severity.value
    more = f", and {others} more" if others else ""
    return f"[NovaCron] {state}: {_one_line(first.summary)[:SUBJECT_MAX]}{more}"


def mail_text(message: Message) -> str:
    """Return the text of a message's mail."""
    return "\n".join((*_mail_lines(message), ""))


def _mail_lines(message: Message) -> Iterator[str]:
    if not message.alerts:
        yield f"This is a test of the alert route {message.route}. Its alerts will be sent here."
        yield ""
    for alert in message.alerts[:MAIL_ALERTS_MAX]:
        yield from _alert_lines(alert, message.console)
        yield ""
    left_out = len(message.alerts) - MAIL_ALERTS_MAX
    if left_out > 0:
        yield f"{left_out} more are not shown: novacron alert ls"
        yield ""
    yield f"Cluster {message.cell}, {message.console}"


def _alert_lines(alert: Alert, console: str) -> Iterator[str]:
    summary = _one_line(alert.summary)
    if alert.resolved_at is not None:
        yield f"RESOLVED: {summary}"
        yield f"  From {_minute(alert.began_at)} to {_minute(alert.resolved_at)}"
        return
    yield f"{alert.severity.value.upper()}: {summary}"
    yield f"  Since {_minute(alert.began_at)}"
    if runbook := _runbook(alert):
        yield f"  What to do: {runbook}"
        yield f"  {address_of(runbook, console)}"
    if alert.rule not in UNRECORDED:  # nor can new silences be
        yield f"  To silence it: novacron alert silence {alert.id}"


def _alert_data(alert: Alert, console: str) -> _AlertData:
    runbook = _runbook(alert)
    return _AlertData(
        id=alert.id,
        rule=alert.rule,
        severity=alert.severity.value,
        summary=alert.summary,
        labels=alert.labels,
        value=alert.value,
        began_at=alert.began_at,
        resolved_at=alert.resolved_at,
        runbook=runbook,
        runbook_url=address_of(runbook, console) if runbook else "",
    )


def _runbook(alert: Alert) -> str:
    """Return the page about an alert; empty for a rule of a newer release."""
    rule = RULE_BY_NAME.get(alert.rule)
    return "" if rule is None else f"docs/{rule.runbook}"


def _one_line(text: str) -> str:
    """Return text without anything that could begin a line, or a header, of its own."""
    return _CONTROL.sub(" ", text).strip()


def _minute(at: datetime) -> str:
    return at.strftime("%Y-%m-%d %H:%M UTC")
