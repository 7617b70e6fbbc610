"""Builds a node's hardware report from the timer's file, EDAC's counters and ``/proc/mdstat``."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime
from itertools import islice
from pathlib import Path

from agent.hardware.smartctl import clean
from agent.hardware.timer_file import read_disks
from shared.messages.hardware import (
    CORRECTED_ERRORS,
    MISSING_MEMBERS,
    UNCORRECTABLE_ERRORS,
    HardwareReport,
    PartReading,
    ReadState,
)
from shared.records.node_hardware import PartKind

SMART_FILE = "run/novacron-hardware/smart.jsonl"
EDAC_DIR = "sys/devices/system/edac/mc"
# Of memory controllers, and of arrays. A machine with eight sockets has 32 controllers.
PARTS_MAX = 64
# An array takes 200 bytes of /proc/mdstat.
KERNEL_FILE_MAX = 64 * 1024


def read_hardware(root: Path, boot_id: str, now: datetime) -> HardwareReport:
    """Read everything below ``root``. Blocks; what cannot be read is reported, not raised."""
    disks, as_of, error = read_disks(root / SMART_FILE, now)
    uptime_s = _text(f"{root}/proc/uptime").partition(".")[0]
    return HardwareReport(
        boot_id=boot_id,
        uptime_h=int(uptime_s) // 3600 if uptime_s.isdecimal() else 0,
        parts=(*disks, *islice(_memory(root), PARTS_MAX), *islice(_arrays(root), PARTS_MAX)),
        smart_as_of=as_of,
        smart_error=error,
    )


def _text(path: str) -> str:
    """Return the content of a kernel's file; empty if it cannot be read."""
    try:
        with Path(path).open("rb") as file:
            return file.read(KERNEL_FILE_MAX).decode("ascii", "replace").strip()
    except OSError:
        return ""


def _entries(directory: str, prefixes: tuple[str, ...]) -> list[str]:
    try:
        names = [entry.name for entry in Path(directory).iterdir()]
    except OSError:
        return []
    return sorted(name for name in names if name.rstrip("0123456789") in prefixes)


def _memory(root: Path) -> Iterator[PartReading]:
    for name in _entries(f"{root}/{EDAC_DIR}", ("mc",)):
        controller = f"{root}/{EDAC_DIR}/{name}"
        texts = {
            UNCORRECTABLE_ERRORS: _text(f"{controller}/ue_count"),
            CORRECTED_ERRORS: _text(f"{controller}/ce_count"),
        }
        counters = {counter: int(text) for counter, text in texts.items() if text.isdecimal()}
        is_read = len(counters) == len(texts)
        yield PartReading(
            kind=PartKind.MEMORY,
            id=name,
            device=name,
            model=clean(_text(f"{controller}/mc_name")),
            state=ReadState.READ if is_read else ReadState.FAILED,
            note=_modules_with_errors(controller) if is_read else "its counters cannot be read",
            counters=counters,
        )


def _modules_with_errors(controller: str) -> str:
    labels = [
        _text(f"{controller}/{module}/dimm_label") or module
        for module in _entries(controller, ("dimm", "rank"))
        if any(
            _text(f"{controller}/{module}/dimm_{kind}_count").strip("0") for kind in ("ue", "ce")
        )
    ]
    return clean(f"errors in {', '.join(labels)}") if labels else ""


def _arrays(root: Path) -> Iterator[PartReading]:
    mdstat = _text(f"{root}/proc/mdstat")
    for name, head, rest in re.findall(r"(?m)^(md\S+) : (.*)((?:\n[ \t]+\S.*)*)", mdstat):
        is_inactive = head.startswith("inactive")
        # The containers of firmware RAID are always inactive; their arrays are listed separately.
        if is_inactive and re.search(r"super external:\w", rest):
            continue
        # RAID 0 has no such numbers. A check or a first resync lacks no member.
        if members := re.search(r"\[(\d+)/(\d+)\]", rest):
            missing = int(members[1]) - int(members[2])
        else:
            missing = head.count("(F)") or int(head.startswith("broken"))
        level = re.search(r"\b(raid\d+|linear)\b", head)
        work = re.search(r"recovery|resync|reshape|check", rest)
        yield PartReading(
            kind=PartKind.ARRAY,
            id=clean(_text(f"{root}/sys/block/{name}/md/uuid")) or name,
            device=f"/dev/{name}",
            model=level[1] if level else "",
            state=ReadState.FAILED if is_inactive else ReadState.READ,
            note="inactive" if is_inactive else f"{work[0]} in progress" if work else "",
            counters={} if is_inactive else {MISSING_MEMBERS: missing},
        )
