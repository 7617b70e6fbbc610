"""The gates of a running disk's move to another pool.

``time``: from the request until the operation has ended, for 2 GiB of data, compared with
`qemu-img convert` of the same content into the same pool. ``standstill``: how long the guest is
paused in all. ``writes``: how much of 5 MiB a second it still writes meanwhile.
"""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path

from shared.model import DiskSpec
from shared.parts.spec_parts import DiskSource
from shared.text.units import GIB, MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.bench.rigs.qemu_convert import qemu_convert_s
from tests.bench.rigs.steady_writer import kept_share, start_writing, written
from tests.lab.guests.obeying_guest import DISK, obeying_vm
from tests.lab.observers.domain_events import DomainEvent, DomainEvents
from tests.lab.scenarios.backup_cell import BackupCell, backup_cell, succeeded
from tests.lab.scenarios.moving_disk import MovingDisk

DATA_BYTES = 2 * GIB
FACTOR_MAX, EXTRA_MAX_S = 2.0, 3.0
STANDSTILL_MAX_S = 1.0
KEPT_SHARE_MIN = 0.9
NAME, POOL = "bench", "shared"


def run() -> list[BenchResult]:
    """Measure one move, and hold it against the gates."""
    with backup_cell(nodes=1) as cell:
        disk = _full_disk(cell)
        convert_s = qemu_convert_s(*disk.files()["default"])
        guest = disk.guest
        start_writing(guest)
        with DomainEvents(cell.lab.nodes) as events:
            began, began_s = written(guest), time.monotonic()
            succeeded(cell.api.wait(disk.ask(POOL)))
            took_s = time.monotonic() - began_s
            ended = written(guest)
        still_s = _paused_s(events.of(disk.vm_id))
    return [
        figure("storage.move.qemu_img_convert", convert_s, "s"),
        at_most("storage.move.time", took_s, "s", round(FACTOR_MAX * convert_s + EXTRA_MAX_S, 1)),
        at_most("storage.move.standstill", still_s, "s", STANDSTILL_MAX_S),
        kept_share("storage.move.writes", began, ended, KEPT_SHARE_MIN),
    ]


def _full_disk(cell: BackupCell) -> MovingDisk:
    with tempfile.TemporaryDirectory(prefix="novacron-bench-", dir="/var/tmp") as folder:
        content = Path(folder, "content")
        with content.open("wb") as file:
            file.write(bytes(MIB))  # the guest counts its boots there
            for _ in range(DATA_BYTES // MIB):
                file.write(os.urandom(MIB))
        cell.api.add_image(NAME, content)
    spec = DiskSpec(name=DISK, size_gib=4, source=DiskSource(image=NAME, copy=True))
    succeeded(cell.api.wait(cell.api.create_vm(obeying_vm(NAME, spec))))
    disk = MovingDisk(cell, NAME)
    disk.guest.wait_for_agent()
    return disk


def _paused_s(events: list[DomainEvent]) -> float:
    paused = [each.at for each in events if each.kind == "suspended"]
    resumed = [each.at for each in events if each.kind == "resumed"]
    assert paused, "the guest is paused for its switch"
    return sum(end - begin for begin, end in zip(paused, resumed, strict=True))
