"""The gates of a merge while the guest runs.

``time``: from the request to delete a snapshot until the space of 1 GiB has returned, compared with
`qemu-img commit` of copies of the same files. ``writes``: how much of 5 MiB a second the guest
still writes meanwhile.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

from controlplane.cli.core.client import path_of
from shared.derived.vm_properties import change_of_file
from shared.model import DiskSpec
from shared.text.units import GIB, MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.bench.rigs.steady_writer import kept_share, start_writing, written
from tests.lab import commands
from tests.lab.guests.obeying_guest import DISK, obeying_vm
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import backup_cell, succeeded
from tests.lab.scenarios.moving_disk import MovingDisk

DATA_MIB = GIB // MIB
FACTOR_MAX, EXTRA_MAX_S = 2.0, 3.0
KEPT_SHARE_MIN = 0.9
LIMIT_S = 600.0
NAME = "bench"
# An emulated guest is too slow to make that much random data, so it repeats a piece.
_PIECE_MIB = 16
_FILL = f"""
dd if=/dev/urandom of=/data bs=1M count={_PIECE_MIB}
for n in $(seq {DATA_MIB // _PIECE_MIB}); do
    dd if=/data of=/dev/vda bs=1M seek=$((n * {_PIECE_MIB})) conv=notrunc oflag=direct || exit
done
rm /data
"""


def run() -> list[BenchResult]:
    """Measure one merge, and hold it against the gates."""
    with backup_cell(nodes=1) as cell:
        novacron = Novacron(cell.lab.state())
        spec = DiskSpec(name=DISK, size_gib=2)
        succeeded(cell.api.wait(cell.api.create_vm(obeying_vm(NAME, spec))))
        disk = MovingDisk(cell, NAME)
        guest = disk.guest
        guest.wait_for_agent()
        novacron("vm", "snapshot", "take", NAME, "old")
        guest.run(_FILL, LIMIT_S)
        novacron("vm", "snapshot", "take", NAME, "new")
        lower, upper, _ = sorted(disk.files()["default"], key=lambda f: change_of_file(f.name))
        commit_s = _qemu_commit_s(lower, upper)
        start_writing(guest)
        began, began_s = written(guest), time.monotonic()
        cell.api.client.delete(path_of("vms", NAME, "snapshots", "old"))
        wait_until(lambda: not upper.exists(), "the merge", limit_s=LIMIT_S)
        took_s = time.monotonic() - began_s
        ended = written(guest)
    return [
        figure("storage.merge.qemu_img_commit", commit_s, "s"),
        at_most("storage.merge.time", took_s, "s", round(FACTOR_MAX * commit_s + EXTRA_MAX_S, 1)),
        kept_share("storage.merge.writes", began, ended, KEPT_SHARE_MIN),
    ]


def _qemu_commit_s(lower: Path, upper: Path) -> float:
    """Return how long it takes until a copy of ``upper`` is merged, and flushed."""
    base, top = lower.with_name("baseline-lower"), lower.with_name("baseline-upper")
    for original, copy in ((lower, base), (upper, top)):
        commands.run("cp", str(original), str(copy))
    commands.run("qemu-img", "rebase", "-u", "-F", "qcow2", "-b", str(base), str(top))
    os.sync()
    began_s = time.monotonic()
    commands.run("qemu-img", "commit", "-f", "qcow2", "-t", "writeback", "-d", str(top))
    took_s = time.monotonic() - began_s
    for copy in (base, top):
        copy.unlink()
    os.sync()
    return took_s
