"""Reads the file that ``systemd/novacron-hardware.sh`` writes, a line at a time."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import BinaryIO

import msgspec
from msgspec.structs import replace

from agent.hardware.smartctl import clean, field, parse_disk, time_at
from shared.messages.hardware import DISKS_MAX, PartReading, ReadState
from shared.records.node_hardware import PartKind

# A disk's line has 1 to 20 kB.
LINE_BYTES_MAX = 128 * 1024
FILE_BYTES_MAX = 8 * 1024 * 1024
# The timer runs hourly, and a run with hanging disks takes up to 50 minutes.
STALE_AFTER_H = 3


class UnusableFileError(Exception):
    """The message completes "the file ..."."""


def read_disks(path: Path, now: datetime) -> tuple[tuple[PartReading, ...], datetime | None, str]:
    """Return the disks, the file's time, and why the file is unusable; nothing if it is missing."""
    try:
        # O_NONBLOCK: opening a pipe would wait forever.
        with open(path, "rb", opener=lambda name, how: os.open(name, how | os.O_NONBLOCK)) as file:
            disks, as_of = _parse(file)
    except FileNotFoundError:
        return (), None, ""
    except OSError as error:
        return (), None, f"{path} cannot be read: {error.strerror}"
    except UnusableFileError as error:
        return (), None, f"{path} {error}"
    if abs(now - as_of) > timedelta(hours=STALE_AFTER_H):
        age = f"older than {STALE_AFTER_H} hours" if as_of < now else "dated in the future"
        return (), as_of, f"{path} is stale: it is {age}"
    return disks, as_of, ""


def _parse(file: BinaryIO) -> tuple[tuple[PartReading, ...], datetime]:
    status = os.fstat(file.fileno())
    if not stat.S_ISREG(status.st_mode):
        raise UnusableFileError("is not a regular file")
    if status.st_size > FILE_BYTES_MAX:
        raise UnusableFileError(f"is larger than {FILE_BYTES_MAX >> 20} MiB")
    lines = _lines(file)
    header = next(lines, None)
    as_of = time_at(header, "time")
    if field(header, int, "format") != 1 or as_of is None:
        raise UnusableFileError("is broken: its first line is not a header of format 1")
    if not field(header, bool, "scanned"):
        raise UnusableFileError("is incomplete: smartctl --scan failed")
    disks: list[PartReading] = []
    for line in lines:
        if field(line, bool, "end"):
            return _merge_paths(disks), as_of
        if len(disks) == DISKS_MAX:
            raise UnusableFileError(f"lists more than {DISKS_MAX} disks")
        disks.append(_disk(line))
    raise UnusableFileError("is broken: its end is missing")


def _lines(file: BinaryIO) -> Iterator[object]:
    """Yield the value of each line; None for a broken one, which hides no other disk."""
    while line := file.readline(LINE_BYTES_MAX + 1):
        if len(line) > LINE_BYTES_MAX:
            raise UnusableFileError(f"has a line of more than {LINE_BYTES_MAX >> 10} KiB")
        if not line.isspace():
            try:
                yield msgspec.json.decode(line.decode(errors="replace"))
            except (msgspec.DecodeError, RecursionError):
                yield None


def _disk(line: object) -> PartReading:
    device, access = clean(field(line, str, "device")), clean(field(line, str, "type"))
    if not device:
        note = "its line in the timer's file is broken"
        return PartReading(kind=PartKind.DISK, device="?", state=ReadState.FAILED, note=note)
    # All disks behind a RAID controller share its device.
    name = f"{device}:{access}" if "," in access else device
    disk = parse_disk(name, field(line, dict, "smartctl"))
    match field(line, str, "state"):
        case "read":
            return disk
        case "asleep" if disk.state is ReadState.UNSUPPORTED:
            return disk
        case "asleep":
            return replace(disk, state=ReadState.ASLEEP, note="asleep, and not woken")
    return replace(disk, state=ReadState.FAILED, note="smartctl timed out", counters={})


def _merge_paths(disks: Iterable[PartReading]) -> tuple[PartReading, ...]:
    """Return one reading for each serial number: multipath shows a disk several times.

    The highest counters win, so that disks with the same bogus serial number hide no fault.
    """
    merged: dict[str | int, PartReading] = {}
    for position, disk in enumerate(disks):
        other = merged.setdefault(disk.id or position, disk)
        if other is not disk:
            counters = dict(sorted((*other.counters.items(), *disk.counters.items())))
            best = disk if other.state is not ReadState.READ and disk.counters else other
            device = clean(f"{other.device} {disk.device}")
            merged[disk.id] = replace(best, device=device, counters=counters)
    return tuple(merged.values())
