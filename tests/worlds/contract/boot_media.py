"""Writes disks that a guest's firmware can boot."""

from __future__ import annotations

import subprocess
from pathlib import Path

from shared.parts.spec_parts import Firmware
from shared.text.units import MIB
from tests.lab.guests.guest_image import KERNEL_NAME, ensure_guest_artefacts


def bootable_disk(raw: Path, firmware: Firmware, word: str = "booted") -> str:
    """Write a disk that boots; return a pattern of what the serial port then says."""
    if firmware is Firmware.BIOS:
        # mov dx, 0x3f8; mov al, WORD[n]; out dx, al; …; hlt; jmp back
        code = b"\xba\xf8\x03" + b"".join(b"\xb0" + bytes([c]) + b"\xee" for c in word.encode())
        raw.write_bytes((code + b"\xf4\xeb\xfd").ljust(510, b"\0") + b"\x55\xaa")
        return word
    with raw.open("wb") as file:
        file.truncate(64 * MIB)
    kernel = ensure_guest_artefacts() / KERNEL_NAME
    for tool, *words in (
        ("mformat", "::"),
        ("mmd", "::EFI", "::EFI/BOOT"),
        ("mcopy", kernel, "::EFI/BOOT/BOOTX64.EFI"),
    ):
        subprocess.run([tool, "-i", raw, *words], check=True)
    return r'starting Boot\d+ "UEFI QEMU '  # OVMF's versions number the entries differently.
