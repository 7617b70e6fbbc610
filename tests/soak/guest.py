"""Builds the soak guest: the lab's tiny guest with its agent, and the program `guest.c`."""

from __future__ import annotations

import gzip
import subprocess
import tempfile
from pathlib import Path

from sdk import inputs
from tests.lab.commands import run
from tests.lab.guests.guest_image import INITRD_NAME, KERNEL_NAME
from tests.lab.guests.talking_guest import talking

SUBNET = "10.0.0.0/27"
# The guests' security group always allows the first port, and never the last.
OPEN_PORT, SWITCHED_PORT, CLOSED_PORT = 7000, 7001, 7002
NETWORK, SECURITY_GROUP, DISK = "talk", "probes", "root"

_CMDLINE = f"{talking(dhcp='eth0')} nova.pulse=3600 rdinit=/soak-init"
_INIT = """#!/bin/sh
mount -t devtmpfs dev /dev
/soak >/dev/ttyS0 2>&1 &
exec /agent-init
"""


def add_program(artefacts: Path) -> None:
    """Append the program to the initrd, as a further archive."""
    with tempfile.TemporaryDirectory() as root:
        source = Path(__file__).with_suffix(".c")
        run("gcc", "-O2", "-fno-strict-aliasing", "-static", "-o", f"{root}/soak", str(source))
        init = Path(root, "soak-init")
        init.write_text(_INIT)
        init.chmod(0o755)
        archive = subprocess.run(
            ("cpio", "--create", "--format=newc", "--quiet"),
            cwd=root,
            input=b"soak\nsoak-init\n",
            capture_output=True,
            check=True,
        ).stdout
    with (artefacts / INITRD_NAME).open("ab") as initrd:
        initrd.write(bytes(-initrd.tell() % 4) + gzip.compress(archive))


def spec(pool: str) -> inputs.SpecParts:
    return inputs.SpecParts(
        vcpus=1,
        memory_mib=160,
        boot=inputs.BootPatch(kernel=KERNEL_NAME, initrd=INITRD_NAME, cmdline=_CMDLINE),
        disks=[inputs.NewDisk(name=DISK, size_gib=1, pool=pool)],
        nics=[inputs.NicSpec(network=NETWORK, groups=[SECURITY_GROUP])],
        hot_plug_ports=2,
    )
