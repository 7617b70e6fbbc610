"""A real guest is reverted to a snapshot in one command."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest

from shared.text.units import MIB
from tests.lab.cluster import Lab, LabPlan
from tests.lab.layout import LabError
from tests.lab.novacron import Novacron
from tests.lab.scenarios.clone_cell import NAME, Original

pytestmark = pytest.mark.lab


def test_writing_guest_is_reverted_and_restarted_unless_a_file_is_missing(tmp_path: Path) -> None:
    content = tmp_path / "image"
    content.write_bytes(os.urandom(MIB))
    with Lab(LabPlan(nodes=2, guest_agent=True)) as lab:
        vm, novacron = Original(lab, content), Novacron(lab.state())
        revert = ("vm", "snapshot", "revert", NAME, "then", "--restart", "--yes")
        with contextlib.closing(vm.api) as api:
            vm.blocks.stop(vm.guest())
            saved = vm.count_of(NAME)
            novacron("vm", "snapshot", "take", NAME, "then")
            vm.blocks.start(vm.guest())
            before = api.vm(NAME).status

            (lowest,) = (file for file in vm.files(vm.id) if file.name.endswith("-data.qcow2"))
            away = lowest.rename(lowest.with_name("away"))
            with pytest.raises(LabError, match="of disk 'data' is missing"):
                novacron(*revert)
            away.rename(lowest)
            vm.blocks.wait_for_more()

            assert "reverted to then and started" in novacron(*revert)
            assert vm.count_of(NAME) == saved < vm.blocks.written()
            after = api.vm(NAME).status
            assert (after.node, after.generation) == (before.node, before.generation + 1)
