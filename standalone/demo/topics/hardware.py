"""Gives each node disks, memory and a RAID array. One SSD of n2 wears out."""

from __future__ import annotations

from datetime import datetime

from shared.messages import hardware as names
from shared.messages.hardware import HardwareReport, PartReading
from shared.records.node_hardware import PartKind

WORN_NODE = "n2"
WORN_PERCENT = 93
DAYS_PER_PERCENT = 6


def sample_hardware(node: str, present: datetime, boot_id: str, now: datetime) -> HardwareReport:
    """Return a node's report at ``now``, which is before ``present`` while the past is replayed."""
    as_of = now.replace(minute=0, second=0, microsecond=0)
    worn = WORN_PERCENT - max(0, (present - now).days) // DAYS_PER_PERCENT
    disks = [
        PartReading(
            kind=PartKind.DISK,
            id=f"SIM{node.upper()}00{number}",
            device=f"/dev/nvme{number}",
            model="Simulated NVMe 4TB",
            size_bytes=4 * 10**12,
            counters={names.SMART_FAILURES: 0, names.MEDIA_ERRORS: 0, names.WEAR_PERCENT: wear},
            as_of=as_of,
        )
        for number, wear in enumerate((12, worn if node == WORN_NODE else 14))
    ]
    errors = {names.UNCORRECTABLE_ERRORS: 0, names.CORRECTED_ERRORS: 0}
    memory = PartReading(
        kind=PartKind.MEMORY, id="mc0", device="mc0", model="Simulated ECC", counters=errors
    )
    members = {names.MISSING_MEMBERS: 0}
    array = PartReading(
        kind=PartKind.ARRAY, id="md0", device="/dev/md0", model="raid1", counters=members
    )
    return HardwareReport(boot_id=boot_id, parts=(*disks, memory, array), smart_as_of=as_of)
