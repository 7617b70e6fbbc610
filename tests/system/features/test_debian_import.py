"""A real Debian under UEFI comes over from a libvirt host unchanged, and goes back."""

from __future__ import annotations

import errno
import os
import socket
from pathlib import Path

import pytest

from shared.text.units import GIB
from tests.lab.commands import run
from tests.lab.guests.debian_guest import ADDRESS, BOOT_LIMIT_S
from tests.lab.guests.debian_image import ROOT_OFFSET, ensure_debian_image
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.link import wait_until
from tests.lab.scenarios.import_cell import WEB, OldBlocks, import_cell
from tests.lab.scenarios.old_host import MAC, UUID

pytestmark = [pytest.mark.lab, pytest.mark.long]

VARIABLE = f"/sys/firmware/efi/efivars/Kept-{UUID}"
# Its address hangs on the name of its NIC. The writer of blocks needs busybox's usleep.
SET_UP = f"""set -e
printf '[Match]\\nName=ens3\\n[Network]\\nAddress={ADDRESS}/24\\n' >/etc/systemd/network/old.network
systemctl enable --now systemd-networkd
printf '#!/bin/sh\\nsleep 0.05\\n' >/usr/bin/usleep; chmod +x /usr/bin/usleep
mountpoint -q /sys/firmware/efi/efivars || mount -t efivarfs none /sys/firmware/efi/efivars
printf '\\007\\0\\0\\0mine' >{VARIABLE}
head -c 20000000 /dev/urandom >/srv/data
"""
FACTS = f"""sha256sum /srv/data; cat /sys/class/dmi/id/product_uuid /sys/class/net/ens3/address
mountpoint -q /sys/firmware/efi/efivars || mount -t efivarfs none /sys/firmware/efi/efivars
tail -c 4 {VARIABLE}
"""


def wait_until_up(guest: ObeyingGuest) -> None:
    guest.wait_for_agent(BOOT_LIMIT_S)
    wait_until(is_reached, "the guest's old address", limit_s=BOOT_LIMIT_S)


def is_reached() -> bool:
    """Return whether the guest answers; without host keys, its sshd does not run."""
    with socket.socket() as probe:
        probe.settimeout(2)
        return probe.connect_ex((ADDRESS, 22)) in (0, errno.ECONNREFUSED)


def test_debian_keeps_its_data_address_and_firmware_variables(tmp_path: Path) -> None:
    root, data = tmp_path / "root", tmp_path / "data"
    run("qemu-img", "convert", "-O", "raw", str(ensure_debian_image()), str(root))
    data.touch()
    disable = f"write {data} /etc/cloud/cloud-init.disabled"
    run("debugfs", "-w", "-R", disable, f"{root}?offset={ROOT_OFFSET}")
    os.truncate(data, GIB)
    with import_cell() as cell:
        old = cell.old.define(WEB, root, data, memory_mib=512, uefi=True)
        old.wait_for_agent(BOOT_LIMIT_S)
        old.run(SET_UP)
        facts, blocks = old.run(FACTS), OldBlocks(cell, ("vdb",))
        assert facts.split()[2:] == [UUID, MAC, "mine"]
        blocks.start(old)
        cell.copy()
        blocks.wait_for_more()

        cell.novacron("import", "start", WEB)

        new = cell.guest(WEB)
        wait_until_up(new)
        assert new.run(FACTS) == facts
        blocks.check(new)
        new.run("rm /writes-blocks")  # Its writer was ended by the shutdown.
        written_here = NumberedBlocks(cell.lab, new.domain, ("vdb",))
        written_here.start(new)

        cell.novacron("import", "back", WEB)

        wait_until_up(old)
        blocks.check(old)
        assert NumberedBlocks.count(old, "vdb") < written_here.written()
        assert not cell.both.is_set()
