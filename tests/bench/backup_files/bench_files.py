"""The gates of single files from backups. All times are those of a client of the API.

``first_listing``: a directory in a file system, with no helper running; against the start of a
stopped container VM, until that operation has succeeded. ``later_listing``: another directory.

``download``: a file of 1 GiB, from the running helper into a local file; against the restore of
its disk as a volume. The disk has little else.
"""

from __future__ import annotations

import hashlib
import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from controlplane.cli.core.client import path_of
from shared.text.units import GIB, MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.lab.scenarios.files_cell import DIRECTORIES, SMALL_FILES, TOP, FilesCell, files_cell
from tests.worlds.core.container_images import Layout, busybox_layer

ROUNDS = 3
# What is measured, its baseline, and the limit of their ratio.
GATES = (
    ("first_listing", "container_start", 2.0),
    ("later_listing", "container_start", 0.2),
    ("download", "restore", 2.0),
)


def run() -> list[BenchResult]:
    """Measure all sides in turn; the gates hold for the median of the rounds' ratios."""
    times_s: dict[str, list[float]] = defaultdict(list)

    @contextmanager
    def timed(name: str) -> Iterator[None]:
        os.sync()
        began_s = time.monotonic()
        yield
        times_s[name].append(time.monotonic() - began_s)

    with files_cell() as cell, tempfile.TemporaryDirectory(dir="/var/tmp") as scratch:
        checksum = cell.add_disk_image("disk", GIB // MIB)
        cell.create_stopped("original", "disk", 2 * GIB)
        backup = cell.back_up("original")
        _create_container(cell, Path(scratch, "image"))
        for number in range(ROUNDS):
            with timed("container_start"):
                cell.send("vms", "container", "actions", "start")
            cell.send("vms", "container", "actions", "stop")
            with timed("restore"):
                cell.restore(backup, into="volume", name=f"restored-{number}", disk="root")
            cell.api.client.delete(path_of("volumes", f"restored-{number}"), (("purge", "true"),))
            assert not cell.helper_pids()
            for name, directory in zip(("first", "later"), DIRECTORIES, strict=False):
                with timed(f"{name}_listing"):
                    assert len(cell.names(backup.id, f"{TOP}/{directory}")) == SMALL_FILES
            with tempfile.TemporaryFile(dir=scratch) as file:
                with timed("download"), cell.download(backup.id) as pieces:
                    file.writelines(pieces)
                file.seek(0)
                assert hashlib.file_digest(file, "sha256").hexdigest() == checksum
            cell.end_helpers()
    results = [figure(f"files.{name}", statistics.median(s), "s") for name, s in times_s.items()]
    for name, baseline, limit in GATES:
        ratios = (o / t for o, t in zip(times_s[name], times_s[baseline], strict=True))
        results.append(at_most(f"files.{name}.ratio", statistics.median(ratios), "x", limit))
    return results


def _create_container(cell: FilesCell, archive: Path) -> None:
    archive.write_bytes(Layout(busybox_layer("sleep"), Cmd=["/bin/sleep", "3600"]).archive())
    cell.api.add_image("container", archive)
    root = {"name": "root", "size_gib": 1, "source": {"image": "container"}}
    spec = {"vcpus": 1, "memory_mib": 128, "disks": [root], "container": {}}
    cell.send("vms", name="container", spec=spec)
    cell.send("vms", "container", "actions", "stop")
