"""With disk leases, the files of a real guest's deleted snapshots go once it is stopped."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest

from shared.text.units import MIB
from tests.lab.cluster import Lab, LabPlan
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.clone_cell import DISKS, END_LIMIT_S, NAME, Original

pytestmark = pytest.mark.lab


def test_stop_and_start_merge_the_files_that_leases_have_left(tmp_path: Path) -> None:
    content = tmp_path / "image"
    content.write_bytes(os.urandom(MIB))
    with Lab(LabPlan(nodes=2, guest_agent=True)) as lab:
        vm, novacron = Original(lab, content), Novacron(lab.state())
        with contextlib.closing(vm.api) as api:
            for name in ("s1", "s2", "s3"):
                novacron("vm", "snapshot", "take", NAME, name)
                vm.blocks.wait_for_more()
            for name in ("s1", "s2"):
                novacron("vm", "snapshot", "rm", NAME, name, "--yes")
            wait_until(
                lambda: "disk leases" in str(api.vm(NAME).status.fault),
                "the second merges to be refused",
                limit_s=END_LIMIT_S,
            )
            assert len(vm.files(vm.id)) == 3 * len(DISKS)
            vm.blocks.stop(vm.guest())
            for action in ("stop", "start"):
                succeeded(api.wait(api.act(NAME, action)))
            assert len(vm.files(vm.id)) == 2 * len(DISKS)
            assert api.vm(NAME).status.fault is None
            vm.blocks.check(vm.guest())
