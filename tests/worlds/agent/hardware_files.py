"""Writes the files from which an agent reads hardware health, below a test's directory."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path

from agent.hardware.reader import EDAC_DIR, SMART_FILE, read_hardware
from shared.messages.hardware import HardwareReport

ATTRIBUTES = {
    "reallocated": (5, "Reallocated_Sector_Ct"),
    "reported": (187, "Reported_Uncorrect"),
    "pending": (197, "Current_Pending_Sector"),
    "offline": (198, "Offline_Uncorrectable"),
}


def attribute(number: int, name: str, raw: int | str = 0, value: int = 100) -> dict:
    return {"id": number, "name": name, "value": value, "raw": {"value": 2**40, "string": str(raw)}}


def sata(serial: str, *, passed: bool = True, size: int = 4 * 10**12, **counts: int) -> dict:
    table = [attribute(*known, counts.get(word, 0)) for word, known in ATTRIBUTES.items()]
    return {
        "smartctl": {"exit_status": 0 if passed else 8},
        "model_name": "ST4000",
        "serial_number": serial,
        "user_capacity": {"bytes": size},
        "smart_status": {"passed": passed},
        "ata_smart_attributes": {"table": table},
    }


def nvme(serial: str, warning: int = 0, media_errors: int = 0, used: int = 1) -> dict:
    log = {"media_errors": media_errors, "percentage_used": used}
    return {
        "model_name": "PM9A3",
        "serial_number": serial,
        "smart_status": {"passed": not warning, "nvme": {"value": warning}},
        "nvme_smart_health_information_log": log,
    }


class HardwareFiles:
    def __init__(self, root: Path) -> None:
        self.root, self.smart_file = root, root / SMART_FILE
        self.boot_id = "boot-1"

    def write(self, path: str, text: str) -> None:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        draft = file.with_suffix(".draft")
        draft.write_text(text)
        draft.replace(file)

    def disks(self, *outputs: dict | tuple[str, dict | None], age_s: int = 0) -> None:
        """Write the timer's file. A pair is a state other than "read", and the last output."""
        time = int(datetime.now(UTC).timestamp()) - age_s
        lines: list[dict] = [{"format": 1, "time": time, "scanned": True}]
        for letter, entry in zip("abcdefgh", outputs, strict=False):
            state, output = entry if isinstance(entry, tuple) else ("read", entry)
            dated = output and {"local_time": {"time_t": time}, **output}
            device = f"/dev/sd{letter}"
            lines.append({"device": device, "type": "scsi", "state": state, "smartctl": dated})
        self.write(SMART_FILE, "".join(f"{json.dumps(line)}\n" for line in (*lines, {"end": True})))

    def memory(self, uncorrectable: int = 0, corrected: int = 0) -> None:
        for name, count in (("ue_count", uncorrectable), ("ce_count", corrected)):
            self.write(f"{EDAC_DIR}/mc0/{name}", f"{count}\n")
            self.write(f"{EDAC_DIR}/mc0/dimm3/dimm_{name}", f"{count}\n")
        self.write(f"{EDAC_DIR}/mc0/dimm3/dimm_label", "DIMM_B1\n")

    def read(self, boot_id: str = "", now: datetime | None = None) -> HardwareReport:
        return read_hardware(self.root, self.boot_id, now or datetime.now(UTC))
