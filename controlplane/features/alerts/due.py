"""Decides which faults people have to know of. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.features.alerts.alert import NO_LEADER, UNRECORDED, alert_of, subject_of
from controlplane.features.alerts.evaluator import Fault
from controlplane.features.alerts.rules import RULE_BY_NAME, hiding
from controlplane.features.alerts.watch import Key
from shared.records.alerts import ALERTS_OF_RULE_MAX, Alert

# An open alert is written again when its value has grown or shrunk so much: "3 nodes are silent"
# must not stay when there are 300, and a value that wavers must not be written all the time.
VALUE_FACTOR = 2.0


class LeaderTimes(Struct, frozen=True):
    """When this leader took over, and when the agents had connected; None: not yet."""

    began: float
    agents_connected: float | None


def alerts_due(
    cell: str,
    faults: Mapping[Key, Fault],
    alerts: Iterable[Alert],
    leader: LeaderTimes,
    now: datetime,
) -> list[Alert]:
    """Return the alerts to record: new ones, the oldest first, and those with another value.

    ``alerts`` are the recorded ones.
    """
    recorded = {
        (alert.rule, subject_of(alert)): alert for alert in alerts if alert.resolved_at is None
    }
    due = {key for key, fault in faults.items() if _is_due(fault, leader, now.timestamp())}
    counts = Counter(alert.rule for alert in recorded.values())
    found: list[Alert] = []
    for key in sorted(due - recorded.keys(), key=lambda key: (faults[key].since, key)):
        rule, subject = key
        hider = hiding(RULE_BY_NAME[rule], subject)
        is_hidden = hider in due or (hider in faults and hider in recorded)
        if rule not in UNRECORDED and not is_hidden and counts[rule] < ALERTS_OF_RULE_MAX:
            counts[rule] += 1
            found.append(alert_of(cell, faults[key]))
    for key in faults.keys() & recorded.keys():
        known, value = recorded[key], faults[key].value
        if _differs(known.value, value):
            found.append(replace(known, value=value, summary=alert_of(cell, faults[key]).summary))
    return found


def _is_due(fault: Fault, leader: LeaderTimes, now: float) -> bool:
    """Return whether a fault has lasted for long enough.

    After a takeover agents need a moment to connect: what has begun since then counts only from
    when they have.
    """
    if fault.rule == NO_LEADER or leader.agents_connected is None:
        return False
    since = fault.since if fault.since < leader.began else max(fault.since, leader.agents_connected)
    return now - since >= RULE_BY_NAME[fault.rule].for_s


def _differs(before: float, now: float) -> bool:
    low, high = sorted((abs(before), abs(now)))
    return high >= VALUE_FACTOR * low and high > 0
