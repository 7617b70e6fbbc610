"""Compares a copy from a simulated ESXi host with one of the same disk from ``files://``."""

from __future__ import annotations

import os
import statistics
import tempfile
import time
from pathlib import Path

from shared.text.units import GIB, MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.lab.scenarios.vsphere_cell import VsphereCell, vsphere_cell

ROUNDS = 3
RATIO_MAX = 1.5
FILES = Path("/var/lib/exports")


def run() -> list[BenchResult]:
    with tempfile.TemporaryDirectory() as scratch, vsphere_cell(Path(scratch)) as lab:
        old = lab.cell.old
        old.node.inside(FILES).mkdir()
        old.become_source(lab.novacron, "nas", "files", str(FILES))
        lab.novacron("flavor", "create", "small", "--vcpus", "1", "--memory", "192MiB")
        disk = old.node.inside(FILES) / "web.raw"
        disk.touch()
        os.truncate(disk, GIB)
        lab.site.add_vm("web", disk)
        pairs = [[_copy_s(lab, source, disk) for source in ("nas", "vc")] for _ in range(ROUNDS)]
    files_s, vsphere_s = map(statistics.median, zip(*pairs, strict=True))
    return [
        figure("copy of 1 GiB from files", files_s, "s"),
        figure("copy of 1 GiB from vSphere", vsphere_s, "s"),
        at_most("copy from vSphere", vsphere_s / files_s, "× files", RATIO_MAX),
    ]


def _copy_s(lab: VsphereCell, source: str, disk: Path) -> float:
    """Each copy has new data, since the target would store none that it has."""
    with disk.open("r+b") as file:
        for _ in range(GIB // MIB):
            file.write(os.urandom(MIB))
    os.sync()
    began_s = time.monotonic()
    lab.novacron("import", "copy", source, "web", "--flavor", "small")
    took_s = time.monotonic() - began_s
    lab.novacron("import", "rm", "web")
    return took_s
