"""Real guests go to moto and home. Nothing there can boot them, so QEMU does that."""

from __future__ import annotations

import subprocess
import time

import pytest

from shared.text.units import MIB
from tests.lab.guests.boot_disk import make_boot_disk
from tests.lab.guests.debian_guest import BOOT_LIMIT_S
from tests.lab.guests.debian_image import ensure_debian_image
from tests.lab.link import wait_until
from tests.lab.scenarios.cloud_cell import moto_cell
from tests.system.cloud_moves.round_trip import round_trip

pytestmark = [pytest.mark.lab, pytest.mark.long]


def test_a_guest_goes_out_and_home_with_an_equal_checksum(tmp_path):
    with moto_cell(tmp_path) as (cell, _, witness):
        guest = cell.create_from(make_boot_disk(tmp_path / "disk", 64 * MIB), memory_mib=192)
        guest.run("dd if=/dev/urandom of=/dev/vda bs=1M seek=900 count=3 conv=fsync 2>/dev/null")

        def at_cloud(instance_id, said):
            assert (witness.instances(), witness.qemus()) == ([instance_id], set())

        read = "dd if=/dev/vda bs=1M skip=898 count=8 2>/dev/null; head -c 8000000 /dev/vda"
        round_trip(cell, f"({read}) | sha256sum", at_cloud)

        assert witness.both == []


def test_debian_boots_from_its_uploaded_disk_as_nvme_and_comes_home(tmp_path):
    image, disk, log = ensure_debian_image(), tmp_path / "volume", tmp_path / "serial"
    with moto_cell(tmp_path) as (cell, site, witness):
        guest = cell.create_from(image, memory_mib=512, size_gib=2)
        guest.run("head -c 20000000 /dev/urandom >/srv/data; sync")

        def at_cloud(instance_id, said):
            site.ebs.read_volume(instance_id, disk)
            boot_from_nvme(disk, log)
            site.ebs.write_volume(instance_id, disk)

        round_trip(cell, "sha256sum /srv/data", at_cloud)

        assert witness.both == []


def boot_from_nvme(disk, log):
    """Boot a raw disk until its login prompt, and press the power button."""
    command = (
        *("qemu-system-x86_64", "-machine", "q35", "-m", "512", "-nodefaults", "-display", "none"),
        *("-drive", f"file={disk},format=raw,if=none,id=root", "-serial", f"file:{log}"),
        *("-device", "nvme,drive=root,serial=root", "-monitor", "stdio"),
    )

    def has_prompt():
        time.sleep(1)
        return log.exists() and b"login:" in log.read_bytes()

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as qemu:
        try:
            wait_until(has_prompt, "Debian's login prompt", limit_s=BOOT_LIMIT_S)
            qemu.stdin.write(b"system_powerdown\n")
            qemu.stdin.flush()
            qemu.wait(BOOT_LIMIT_S)
        finally:
            qemu.kill()
    assert b"nvme0n1" in log.read_bytes()
