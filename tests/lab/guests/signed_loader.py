"""A disk with only Debian's signed shim and GRUB, which prints whether Secure Boot is on."""

from __future__ import annotations

import re
from pathlib import Path

from tests.lab.commands import run
from tests.machine_cache import cached

# GRUB sets this variable only under Secure Boot.
_CONFIG = 'echo "GRUB lockdown=$lockdown."\nsleep 600\n'
ENFORCED, NOT_ENFORCED, DENIED = "GRUB lockdown=y.", "GRUB lockdown=.", "Access Denied"


def boot_outcomes(console_log: str) -> list[str]:
    return re.findall("|".join(map(re.escape, (ENFORCED, NOT_ENFORCED, DENIED))), console_log)


def loader_disk(*, modified: bool) -> Path:
    """Return a raw image; ``modified`` changes one letter of a message in shim."""
    return cached("signed-loader", [Path(__file__)], _build) / (
        "modified.raw" if modified else "signed.raw"
    )


def _build(directory: Path) -> None:
    run("env", "-C", str(directory), "apt-get", "download", "shim-signed", "grub-efi-amd64-signed")
    for package in directory.glob("*.deb"):
        run("dpkg-deb", "--extract", str(package), str(directory))
    signed = (directory / "usr/lib/shim/shimx64.efi.signed").read_bytes()
    modified = signed.replace("Failed".encode("utf-16le"), "failed".encode("utf-16le"), 1)
    (directory / "grub.cfg").write_text(_CONFIG)
    for name, shim in (("signed.raw", signed), ("modified.raw", modified)):
        (directory / "shim").write_bytes(shim)
        disk = ("-i", str(directory / name))
        run("mformat", "-C", *disk, "-T", "32768", "-h", "64", "-s", "32", "::")
        run("mmd", *disk, "::EFI", "::EFI/BOOT", "::EFI/debian")
        for source, target in (
            ("shim", "BOOT/BOOTX64.EFI"),
            ("usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed", "BOOT/grubx64.efi"),
            ("grub.cfg", "debian/grub.cfg"),
        ):
            run("mcopy", *disk, str(directory / source), f"::EFI/{target}")
