"""Disks with real file systems, which an emulated guest writes with ``sample_disks.sh``.

The guest is a helper with another init, so this machine needs neither modules nor mkfs programs.
"""

from __future__ import annotations

import random
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from agent.containers.helper_initrd import packaged_programs
from agent.containers.initrds import FILE, PROGRAM, Files, cpio
from shared.parts.containers import CMDLINE, HELPER_INITRD, KERNEL
from shared.text.units import MIB
from tests.lab.guests.container_artefacts import container_artefacts
from tests.machine_cache import cached

# More than one frame, and partly compressible.
PAYLOAD = random.Random(1).randbytes(200_000) + b"compressible\n" * 20_000
_SCRIPT = Path(__file__).with_suffix(".sh")
_PACKAGES = ("e2fsprogs", "xfsprogs", "btrfs-progs", "dosfstools", "exfatprogs", "ntfs-3g", "mdadm")
_PROGRAMS = (
    *("mke2fs", "mkfs.xfs", "xfs_db", "mkfs.btrfs", "btrfs", "mkfs.fat", "mkfs.exfat"),
    *("mkntfs", "ntfsfix", "mdadm"),
)
# By the script's function: each disk's partition table, and its sizes in MiB. 0 is an extended one.
_LAYOUTS = {
    "common": (
        ("gpt", 32, 300, 128, 40, 32, 32),
        ("dos", 4, 4, 4, 0, 32, 4, 8, 128),
        ("", 96),
        ("", 128),
    ),
    "unusual": (
        ("gpt", 24, 300, 32, 24, 24, 8, 64, 16, 300, 128, 24, 12, 12, 12, 12),
        ("gpt", 24, 300, 32, 24, 24),
        ("gpt", 24, 12, 12, 12),
        ("gpt", 24, 128),
    ),
}
_GUEST_LIMIT_S = 900


def sample_disks(kind: str) -> list[Path]:
    def build(directory: Path) -> None:
        disks = [directory / f"{number}.raw" for number in range(len(_LAYOUTS[kind]))]
        for disk, (table, *sizes) in zip(disks, _LAYOUTS[kind], strict=True):
            partition(disk, table, sizes)
        with tempfile.TemporaryDirectory() as scratch:
            run_guest(kind, disks, packaged_programs(Path(scratch), _PACKAGES, _PROGRAMS))

    return sorted(cached(f"disks-{kind}", [Path(__file__), _SCRIPT], build).iterdir())


def partition(disk: Path, table: str, sizes: Sequence[int]) -> None:
    with disk.open("wb") as file:
        file.truncate((sum(sizes) + 2 * len(sizes) * bool(table)) * MIB)
    if table:
        lines = "".join(f",{size}M\n" if size else ",,E\n" for size in sizes)
        subprocess.run(["sfdisk", "-q", "-X", table, disk], input=lines.encode(), check=True)


def run_guest(function: str, disks: Sequence[Path], programs: Files, options: str = "") -> None:
    """Run a function of the script, and cut the guest off."""
    artefacts = container_artefacts()
    own = {"init": (PROGRAM, _SCRIPT.read_bytes()), "payload": (FILE, PAYLOAD)}
    drive = f"if=virtio,format=raw,cache=unsafe,discard=unmap,detect-zeroes=unmap{options}"
    with tempfile.NamedTemporaryFile() as initrd:
        # Not in /bin, where busybox has links with some of these names.
        tools = {name.replace("bin/", "tools/"): file for name, file in programs.items()}
        initrd.write((artefacts / HELPER_INITRD).read_bytes() + cpio(tools | own))
        initrd.flush()
        command = (
            *("qemu-system-x86_64", "-accel", "tcg", "-m", "512", "-nodefaults", "-no-reboot"),
            *("-display", "none", "-serial", "stdio", "-kernel", artefacts / KERNEL),
            *("-initrd", initrd.name, "-append", f"{CMDLINE} panic=-1 -- {function}"),
            *(word for disk in disks for word in ("-drive", f"file={disk},{drive}")),
        )
        console = subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=_GUEST_LIMIT_S)
    assert b"all is done" in console, console.partition(b"Kernel panic")[0].decode("latin-1")
