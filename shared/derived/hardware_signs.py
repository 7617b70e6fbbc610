"""Decides which changes of a part's counters are warning signs, and when a sign ends. Pure.

A sign stays until its part is replaced or its fault is accepted. Only an array recovers by itself.
What could not be read neither raises nor ends a sign.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from msgspec.structs import replace

from shared.messages.hardware import (
    CORRECTED_ERRORS,
    MEDIA_ERRORS,
    MISSING_MEMBERS,
    PENDING_SECTORS,
    REALLOCATED_SECTORS,
    SMART_FAILURES,
    UNCORRECTABLE_ERRORS,
    UNCORRECTABLE_SECTORS,
    WEAR_PERCENT,
    HardwareReport,
    PartReading,
    ReadState,
)
from shared.records.node_hardware import KnownPart, NodeHardware, PartKind, WarningSign

# The counters whose growth means that a part is failing, and those that mean that it is worn.
FAILING = {
    SMART_FAILURES: "failed SMART health checks",
    PENDING_SECTORS: "pending sectors",
    UNCORRECTABLE_SECTORS: "uncorrectable sectors",
    MEDIA_ERRORS: "media errors",
    UNCORRECTABLE_ERRORS: "uncorrectable memory errors",
}
WORN = {
    REALLOCATED_SECTORS: "reallocated sectors",
    WEAR_PERCENT: "wear percentage",
    CORRECTED_ERRORS: "corrected memory errors",
    MISSING_MEMBERS: "missing array members",
}
WORDS = FAILING | WORN
# A disk counts these over its whole life, so its first reading is only the baseline.
_LIFETIME = (PENDING_SECTORS, UNCORRECTABLE_SECTORS, MEDIA_ERRORS, REALLOCATED_SECTORS)
# Leaves months to order another SSD.
WEAR_WARNING_PERCENT = 90
# Healthy memory corrects a flipped bit now and then. From this many in one boot on, the counter is
# recorded each time it doubles, so that a storm of errors causes few writes.
CORRECTED_ERRORS_MIN = 100
# Disks of one nominal size differ by some percent; a much smaller one replaces nothing.
REPLACEMENT_SIZE_SHARE = 0.9


def is_failing(part: KnownPart) -> bool:
    return any(sign.counter in FAILING for sign in part.signs)


def describe(sign: WarningSign) -> str:
    return f"{WORDS.get(sign.counter, sign.counter)} rose from {sign.before} to {sign.now}"


def part_id(reading: PartReading) -> str:
    """Return a part's id; a disk that has counters but no serial number goes by its device."""
    return reading.id or (reading.device if reading.counters else "")


def judge(known: NodeHardware, report: HardwareReport, now: datetime) -> NodeHardware:
    """Return the record after a report; it is equal to ``known`` unless something has changed."""
    parts = {part.id: part for part in known.parts}
    if report.boot_id != known.boot_id:
        for part in known.parts:
            if part.kind is PartKind.MEMORY:
                zeros = dict.fromkeys(part.counters, 0)
                parts[part.id] = replace(part, counters=zeros, baseline=zeros)
    readings = {part_id(reading): reading for reading in report.parts if part_id(reading)}
    added = [reading for key, reading in readings.items() if key not in parts and reading.counters]
    for key, reading in readings.items():
        if key in parts or reading.counters:
            parts[key] = _judge_part(parts.get(key), reading, now)
    # A disk is absent only if every disk of the node has identified itself.
    lists_all_disks = (report.smart_as_of is not None and not report.smart_error) and all(
        part_id(reading) or reading.state is ReadState.UNSUPPORTED for reading in report.parts
    )
    absent = [
        parts.pop(part.id)
        for part in known.parts
        if part.id not in readings and (part.kind is not PartKind.DISK or lists_all_disks)
    ]
    parts |= {part.id: replace(part, missing=True) for part in _not_replaced(absent, added)}
    has_memory = any(part.kind is PartKind.MEMORY for part in parts.values())
    return replace(
        known,
        boot_id=report.boot_id if has_memory else "",
        parts=tuple(part for _, part in sorted(parts.items())),
        unreadable=tuple(_unreadable(report, parts.values())),
    )


def _judge_part(known: KnownPart | None, reading: PartReading, now: datetime) -> KnownPart:
    as_of = reading.as_of or now
    part = known or KnownPart(kind=reading.kind, id=part_id(reading), device="", as_of=as_of)
    counters, baseline = dict(part.counters), dict(part.baseline)
    signs = {sign.counter: sign for sign in part.signs}
    for counter, count in reading.counters.items():
        last = counters.get(counter, 0)
        if counter not in WORDS:
            continue
        if counter == CORRECTED_ERRORS and last <= count < max(CORRECTED_ERRORS_MIN, 2 * last):
            counters[counter] = last
            continue
        counters[counter] = count
        # A counter that falls, by a reset or a repair, counts from there.
        before = min(count, baseline.get(counter, count if counter in _LIFETIME else 0))
        if counter == WEAR_PERCENT and count < WEAR_WARNING_PERCENT:
            before = count
        baseline[counter] = before
        sign = signs.get(counter)
        if count > before:
            sign = sign or WarningSign(counter=counter, before=before, now=count, since=now)
            signs[counter] = replace(sign, now=max(sign.now, count))
        elif counter == MISSING_MEMBERS:
            signs.pop(counter, None)
    return replace(
        part,
        device=reading.device,
        model=reading.model or part.model,
        size_bytes=reading.size_bytes or part.size_bytes,
        as_of=part.as_of if counters == part.counters else as_of,
        counters=counters,
        baseline=baseline,
        signs=tuple(signs.values()),
        missing=False,
    )


def _not_replaced(absent: list[KnownPart], added: list[PartReading]) -> Iterator[KnownPart]:
    """Yield the absent parts whose signs stay: a disk that drops off the bus is not repaired.

    Each new disk replaces one absent disk. Those without signs go first, since swapping a healthy
    disk by mistake repairs nothing.
    """
    sizes = sorted(reading.size_bytes for reading in added if reading.kind is PartKind.DISK)
    for part in sorted(absent, key=lambda part: (is_failing(part), bool(part.signs))):
        fitting = [size for size in sizes if size >= REPLACEMENT_SIZE_SHARE * part.size_bytes]
        if part.kind is PartKind.DISK and fitting:
            sizes.remove(fitting[0])
        elif part.signs:
            yield part


def _unreadable(report: HardwareReport, parts: Iterable[KnownPart]) -> Iterator[str]:
    had_timer = any(part.kind is PartKind.DISK for part in parts)
    if report.smart_error:
        yield report.smart_error
    # The file does not survive a reboot, so it may be missing in the first hour.
    elif report.smart_as_of is None and report.uptime_h and had_timer:
        yield "the timer has written no SMART data since the boot"
    for reading in report.parts:
        if reading.state is ReadState.FAILED:
            yield f"{reading.device}: {reading.note}"
