"""Tests when a missing top file is not created again, because a later file may have the data."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from agent.hypervisor.disk_plan import PoolVolumes, WantedDisk
from agent.storage.unfinished_overlays import check_no_later_file
from shared.errors import HypervisorError

ROOT, VOLUME = "vm-1-root", f"volume-{26 * '1'}"


@pytest.mark.parametrize(
    ("disk", "other", "floor", "is_refused"),
    [
        (VOLUME, f"{VOLUME}+9", 0, True),
        (ROOT, f"{ROOT}+9", 0, False),
        (ROOT, f"{ROOT}+9", 7000, True),
        (ROOT, f"{ROOT}+7001", 7000, False),
        (ROOT, f"{ROOT}+4", 7000, False),
        (ROOT, "vm-1-data+9", 7000, False),
    ],
)
def test_later_file_of_a_volume_or_from_before_a_restore_is_not_hidden(
    disk: str, other: str, floor: int, is_refused: bool
) -> None:
    files = (f"{disk}.qcow2", f"{disk}+5.qcow2")
    wanted = WantedDisk(name="root", pool="default", size_gib=1, files=files)
    pool = PoolVolumes(sizes_bytes={files[0]: 1, f"{other}.qcow2": 1}, allocated_bytes={}, below={})

    with pytest.raises(HypervisorError, match="is newer") if is_refused else nullcontext():
        check_no_later_file(wanted, pool, floor)
