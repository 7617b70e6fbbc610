"""Runs the hardware timer's script with Debian's smartctl, in an emulated machine.

The machine has an NVMe, a SATA and a SCSI disk. Its cloud kernel has drivers for all three.
"""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab.guests.guest_image import QUICK_BOOT
from tests.machine_cache import cached
from tests.release.parts import REPOSITORY

LIMIT_S = 300
_MODULES = "ata_piix sd_mod virtio_pci virtio_scsi"
# Runs the script whenever the test sends a line, and prints its file.
_INIT = f"""#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
mkdir -p /proc /sys /dev /run/novacron-hardware
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
echo 1 >/proc/sys/kernel/printk
depmod; modprobe -a {_MODULES}
until [ -e /dev/sdb ] && [ -e /dev/nvme0n1 ]; do usleep 100000; done
stty -echo
echo READY
while read -r _; do
    sh /novacron-hardware.sh && cat /run/novacron-hardware/smart.jsonl
    echo READY
done
"""


def _run(command: str, cwd: Path) -> str:
    return subprocess.run(
        ["sh", "-ec", command], cwd=cwd, capture_output=True, text=True, timeout=LIMIT_S, check=True
    ).stdout


def _build(entry: Path) -> None:
    """Leave a kernel and a root file system in a directory, from downloaded packages."""
    depends = _run("apt-cache depends linux-image-cloud-amd64", entry)
    kernel = re.findall(r"Depends: (linux-image\S+)", depends)[0]
    _run(
        f"""
        apt-get -q -o APT::Sandbox::User=root download {kernel} smartmontools busybox-static
        for package in *.deb; do dpkg -x $package all; rm $package; done
        mkdir -p root/bin
        cp all/boot/vmlinuz-* kernel
        cp $(find all -type f -path '*bin/*' -name busybox -o -type f -name smartctl) root/bin
        cp --parents $(ldd root/bin/smartctl | grep -o '/[^ ]*') root
        cd $(dirname $(find all -type d -path '*lib/modules'))/..
        find lib/modules | grep -E '/(ata|scsi|virtio|block|lib|crypto)/[^/]*ko(.xz)?$' |
            xargs cp --parents -t {entry}/root
        find {entry}/root -name '*.ko.xz' -exec xz -d {{}} +
        """,
        entry,
    )
    shutil.rmtree(entry / "all")


class SmartGuest:
    def __init__(self, console: socket.socket, monitor: socket.socket) -> None:
        self._console, self._monitor = console.makefile("rw"), monitor.makefile("rw")
        self._monitor.readline()
        self._order("qmp_capabilities")
        self._until_ready()

    def set_critical_warning(self, bits: int) -> None:
        self._order(
            "qom-set",
            path="/machine/peripheral/nvme",
            property="smart_critical_warning",
            value=bits,
        )

    def run_timer(self) -> str:
        """Run the script once, and return the file that it wrote."""
        print(file=self._console, flush=True)
        return self._until_ready()

    def _until_ready(self) -> str:
        text = ""
        while (line := self._console.readline()) != "READY\n":
            assert line, f"the guest has ended: {text}"
            text += line
        return text

    def _order(self, command: str, **arguments: object) -> None:
        print(
            json.dumps({"execute": command, "arguments": arguments}), file=self._monitor, flush=True
        )
        while "event" in (answer := json.loads(self._monitor.readline())):
            pass
        assert "return" in answer, answer


@contextmanager
def smart_guest(directory: Path, nvme_serial: str) -> Iterator[SmartGuest]:
    built = cached("smart-guest", [_MODULES], _build)
    root = shutil.copytree(built / "root", directory / "root", dirs_exist_ok=True)
    shutil.copy(REPOSITORY / "systemd/novacron-hardware.sh", root)
    (root / "init").write_text(_INIT)
    (root / "init").chmod(0o755)
    _run("find . | cpio --create --format=newc --quiet >../initrd", root)
    (console, their_console), (monitor, their_monitor) = socket.socketpair(), socket.socketpair()
    descriptors = (their_console.fileno(), their_monitor.fileno())
    drives = "".join(f" -blockdev null-co,node-name=d{n},read-zeroes=on" for n in range(3))
    options = f"""
        -accel tcg -m 256 -nodefaults -display none -no-reboot -kernel {built}/kernel -initrd initrd
        -chardev socket,id=console,fd={descriptors[0]} -serial chardev:console
        -chardev socket,id=monitor,fd={descriptors[1]} -mon monitor,mode=control {drives}
        -device nvme,drive=d0,id=nvme,serial={nvme_serial} -device ide-hd,drive=d1,serial=SATA1
        -device virtio-scsi-pci -device scsi-hd,drive=d2
    """
    command = ["qemu-system-x86_64", *options.split(), "-append", f"{QUICK_BOOT} panic=-1"]
    with console, monitor, subprocess.Popen(command, cwd=directory, pass_fds=descriptors) as qemu:
        their_console.close()
        their_monitor.close()
        console.settimeout(LIMIT_S)
        monitor.settimeout(LIMIT_S)
        try:
            yield SmartGuest(console, monitor)
        finally:
            qemu.kill()
