"""Extracts a disk's identity and counters from the JSON output of smartctl 7. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TypeVar

from shared.messages.hardware import (
    MEDIA_ERRORS,
    PENDING_SECTORS,
    REALLOCATED_SECTORS,
    SMART_FAILURES,
    UNCORRECTABLE_SECTORS,
    WEAR_PERCENT,
    PartReading,
    ReadState,
)
from shared.records.node_hardware import PartKind

Value = TypeVar("Value")

# Enough for every model and message that smartctl prints.
TEXT_MAX = 120
# NVMe counters have 128 bits; JavaScript's numbers are exact up to here.
COUNT_MAX = 2**53
# The year 9999 ends a little later.
TIME_MAX_S = 250 * 10**9
# The bit of an NVMe disk's critical warning that says only that it is too hot or too cold.
NVME_TEMPERATURE = 0x02
# The bits of smartctl's exit status for a wrong command line, and a device that does not answer.
EXIT_UNREADABLE = 0x03

# By SATA attribute: its counter, and how smartctl's names for that meaning begin. Some vendors use
# these numbers for other things, such as a pending sector that comes and goes on a Crucial MX500.
_SECTOR_ATTRIBUTES = {
    5: (REALLOCATED_SECTORS, ("Realloc", "Retired_Block")),
    187: (MEDIA_ERRORS, ("Reported_Uncorr", "Uncorrectable")),
    197: (PENDING_SECTORS, ("Current_Pending_Sector", "Pending_Sector", "Total_Pending")),
    198: (UNCORRECTABLE_SECTORS, ("Offline_Unc", "Total_Offl_Unc", "Uncorrectable")),
}
# SSD attributes whose normalized value counts down from 100. The number matters: Western Digital's
# attribute 230 is also called Media_Wearout_Indicator, and counts up.
_LIFE_ATTRIBUTES = (
    (177, "Wear_Leveling_Count"),
    (202, "Percent_Lifetime_Remain"),
    (231, "SSD_Life_Left"),
    (233, "Media_Wearout_Indicator"),
    (245, "Percent_Life_Remaining"),
)
# Here the raw value counts down, and the normalized one stays at 100.
_RAW_LIFE_ATTRIBUTE = (169, "Remaining_Lifetime_Perc")
_ERROR_COUNTERS = (MEDIA_ERRORS, PENDING_SECTORS, REALLOCATED_SECTORS, UNCORRECTABLE_SECTORS)
# The models that RAID controllers give their volumes. Some let the owner choose any name.
_RAID_VOLUME = re.compile(
    r"logical ?(volume|drv|drive)|virtual disk|\b(mega|serve)?raid\b|\bperc\b|\bmr9\d{3}"
    r"|\barc-1\d{3}|boss[ -](vd|n1)|\bmarvell vd\b|\bns204i",
    re.IGNORECASE,
)


def field(data: object, kind: type[Value], *path: str) -> Value | None:
    """Return a value in nested JSON objects; None if it is absent or of another type."""
    for key in path:
        data = data.get(key) if isinstance(data, dict) else None
    return data if type(data) is kind else None


def clean(text: str | None) -> str:
    """Return a device's text without padding and control characters."""
    return " ".join("".join(filter(str.isprintable, (text or "")[:TEXT_MAX])).split())


def time_at(data: object, *path: str) -> datetime | None:
    seconds = field(data, int, *path)
    return datetime.fromtimestamp(seconds, UTC) if seconds and 0 < seconds < TIME_MAX_S else None


def parse_disk(device: str, output: object) -> PartReading:
    """Return the reading in one output of ``smartctl -j -i -H -A``, which may be any JSON value."""
    counters = {
        name: min(count, COUNT_MAX)
        for name, count in _counters(output)
        if count is not None and count >= 0
    }
    model = clean(field(output, str, "model_name") or field(output, str, "scsi_model_name"))
    state, note = ReadState.READ, ""
    if SMART_FAILURES not in counters:
        state, note = _why_no_verdict(output, model)
    elif doubt := _why_verdict_is_void(output, model, counters):
        state, note = ReadState.UNSUPPORTED, doubt  # Its counters can still raise an alert.
    elif (field(output, int, "smart_status", "nvme", "value") or 0) & NVME_TEMPERATURE:
        note = "its temperature is out of range"
    return PartReading(
        kind=PartKind.DISK,
        id=clean(field(output, str, "serial_number")),
        device=device,
        model=model,
        size_bytes=min(max(field(output, int, "user_capacity", "bytes") or 0, 0), COUNT_MAX),
        state=state,
        note=note,
        counters=counters,
        as_of=time_at(output, "local_time", "time_t"),
    )


def _why_verdict_is_void(output: object, model: str, counters: dict[str, int]) -> str:
    """Return why a good verdict proves nothing; empty if it counts.

    A controller answers "OK" for its volume, whatever the state of the disks behind it.
    """
    if _RAID_VOLUME.search(model):
        return "a RAID volume: check the disks behind it with the controller's tool"
    protocol = field(output, str, "device", "protocol")
    is_scsi = protocol == "SCSI" if protocol else bool(field(output, str, "scsi_model_name"))
    if is_scsi and counters.keys().isdisjoint(_ERROR_COUNTERS):
        return "no error counters: probably a RAID volume, virtual disk or USB bridge"
    return ""


def _why_no_verdict(output: object, model: str) -> tuple[ReadState, str]:
    status = field(output, int, "smartctl", "exit_status")
    if field(output, bool, "smart_support", "available"):
        if field(output, bool, "smart_support", "enabled") is False:
            return ReadState.UNSUPPORTED, "SMART is disabled (smartctl -s on enables it)"
    elif model and status is not None and not status & EXIT_UNREADABLE:
        return ReadState.UNSUPPORTED, "no SMART data: a virtual disk, RAID volume or USB bridge"
    messages = field(output, list, "smartctl", "messages") or [None]
    return ReadState.FAILED, clean(field(messages[0], str, "string")) or "smartctl gave no verdict"


def _counters(output: object) -> Iterator[tuple[str, int | None]]:
    """Yield counters; a later value replaces an earlier one."""
    if (passed := field(output, bool, "smart_status", "passed")) is not None:
        yield SMART_FAILURES, int(not passed)
    if (warnings := field(output, int, "smart_status", "nvme", "value")) is not None:
        yield SMART_FAILURES, (warnings & ~NVME_TEMPERATURE).bit_count()
    nvme = field(output, dict, "nvme_smart_health_information_log")
    yield MEDIA_ERRORS, field(nvme, int, "media_errors")
    yield WEAR_PERCENT, field(nvme, int, "percentage_used")

    yield REALLOCATED_SECTORS, field(output, int, "scsi_grown_defect_list")
    yield WEAR_PERCENT, field(output, int, "scsi_percentage_used_endurance_indicator")
    if log := field(output, dict, "scsi_error_counter_log"):
        counts = (field(log, int, action, "total_uncorrected_errors") for action in log)
        yield MEDIA_ERRORS, sum(filter(None, counts))

    is_ssd = field(output, int, "rotation_rate") == 0
    for attribute in field(output, list, "ata_smart_attributes", "table") or ():
        number, name = field(attribute, int, "id") or 0, field(attribute, str, "name") or ""
        counter, prefixes = _SECTOR_ATTRIBUTES.get(number, ("", ()))
        if name.startswith(prefixes):
            yield counter, _raw_count(attribute)
        elif is_ssd and (number, name) in (*_LIFE_ATTRIBUTES, _RAW_LIFE_ATTRIBUTE):
            is_raw = (number, name) == _RAW_LIFE_ATTRIBUTE
            left = _raw_count(attribute) if is_raw else field(attribute, int, "value")
            yield WEAR_PERCENT, None if left is None else 100 - left


def _raw_count(attribute: object) -> int | None:
    """Return the first number of a raw value as smartctl prints it, such as ``8 (2000 0)``.

    Vendors pack other figures into its upper bytes.
    """
    first = clean(field(attribute, str, "raw", "string")).replace("/", " ").partition(" ")[0]
    return int(first) & 0xFFFFFFFF if first.isdecimal() else None
