"""The builder of the kernel and the initrds, with this machine's mirror."""

from __future__ import annotations

import subprocess
import sys

import pytest

from agent.containers import helper_initrd
from agent.containers.__main__ import build
from agent.containers.initrds import BuildFailed
from shared.parts.containers import HELPER_INITRD, INITRD, KERNEL

pytestmark = [pytest.mark.libvirt, pytest.mark.long]


def test_a_missing_package_spares_container_vms_and_a_whole_build_stays(tmp_path, monkeypatch):
    monkeypatch.setattr(helper_initrd, "PACKAGES", ("lvm2", "not-on-the-mirror"))
    with pytest.raises(BuildFailed, match="not-on-the-mirror"):
        build(tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == {KERNEL, INITRD}

    command = (sys.executable, "-m", "agent.containers", tmp_path)
    outputs = [subprocess.check_output(command, text=True) for _ in range(2)]
    assert outputs == ["changed\n", "unchanged\n"]
    assert (tmp_path / HELPER_INITRD).exists()
