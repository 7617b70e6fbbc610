"""Runs the timer's script with a stand-in for smartctl, for disks that QEMU cannot emulate."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.release.parts import REPOSITORY
from tests.worlds.agent.hardware_files import HardwareFiles, sata

# Like smartctl, it leaves a disk asleep only when it is asked to.
SMARTCTL = """#!/bin/sh
case "$*" in
    --scan) echo "/dev/one -d scsi # /dev/one, SCSI device
/dev/bus/0 -d megaraid,4 # /dev/bus/0 [megaraid_disk_04], SCSI device" ;;
    *"-n standby,3"*"-d sat,auto"*/dev/one) eval "$ONE" ;;
    *"-d megaraid,4"*) echo '{"serial_number":"R4","smart_status":{"passed":false}}'; exit 8 ;;
esac
"""


@pytest.mark.parametrize(
    ("behaviour", "state"),
    [
        ("echo {}; exit 3", "asleep"),
        ("printf '{\"half'; kill -KILL $$", "failed"),
        pytest.param("sleep 600", "failed", marks=pytest.mark.long),
    ],
)
def test_disk_that_sleeps_or_hangs_keeps_its_identity(
    tmp_path: Path, behaviour: str, state: str
) -> None:
    files = HardwareFiles(tmp_path)
    files.write("smartctl", SMARTCTL)
    (tmp_path / "smartctl").chmod(0o755)
    files.smart_file.parent.mkdir(parents=True)
    environ = {"PATH": f"{tmp_path}:{os.defpath}", "RUNTIME_DIRECTORY": files.smart_file.parent}
    for first_disk in (f"echo '{json.dumps(sata('A'))}'", behaviour):
        script = REPOSITORY / "systemd/novacron-hardware.sh"
        subprocess.run(["sh", script], env={**environ, "ONE": first_disk}, check=True, timeout=90)

    first, second, *_ = files.read().parts

    assert (first.id, first.state, bool(first.counters)) == ("A", state, state == "asleep")
    assert (second.device, second.counters) == ("/dev/bus/0:megaraid,4", {"smart_failures": 1})
