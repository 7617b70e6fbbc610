"""Makes a disk from which the tiny guest with its agent boots by itself, under a BIOS.

Its first 32 MiB are a FAT file system with SYSLINUX, kernel and initrd. The rest is for tests.
"""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

from shared.text.units import GIB, KIB
from tests.lab.commands import COMMAND_LIMIT_S, run
from tests.lab.guests.guest_image import INITRD_NAME, KERNEL_NAME
from tests.lab.guests.numbered_blocks import FIRST_MIB
from tests.lab.guests.obeying_guest import CMDLINE
from tests.lab.layout import STATE_DIR
from tests.machine_cache import cached

_CONFIG = (
    f"DEFAULT guest\nLABEL guest\nKERNEL kernel\nINITRD initrd\nAPPEND {CMDLINE} nova.no_count\n"
)


def make_boot_disk(
    path: Path, size_bytes: int = GIB, artefacts: Path = STATE_DIR / "artefacts"
) -> Path:
    """Write a raw disk with the guest in ``artefacts``, by default a lab's with ``guest_agent``."""
    with path.open("wb") as disk:
        disk.truncate(size_bytes)
    run("mformat", "-i", str(path), "-T", FIRST_MIB * 2 * KIB, "-h", 16, "-s", 63, "::")
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        (scratch / "config").write_text(_CONFIG)
        for source, target in (
            (artefacts / KERNEL_NAME, "kernel"),
            (artefacts / INITRD_NAME, "initrd"),
            (scratch / "config", "syslinux.cfg"),
        ):
            run("mcopy", "-i", str(path), str(source), f"::{target}")
        run("dpkg", "-x", str(download_syslinux()), name)
        run(str(scratch / "usr/bin/syslinux"), "--install", str(path))
    return path


def download_syslinux() -> Path:
    """Cache the boot loader's package, so that a disk can be made without a network."""

    def download(entry: Path) -> None:
        command = ("apt-get", "-q", "-o", "APT::Sandbox::User=root", "download", "syslinux")
        subprocess.run(command, cwd=entry, capture_output=True, timeout=COMMAND_LIMIT_S, check=True)

    (package,) = cached("syslinux", ["syslinux"], download).glob("syslinux_*.deb")
    return package
