"""Tests the guest of self-tests; ``tests/system/features/test_selftest.py`` runs it."""

from __future__ import annotations

import subprocess
from itertools import combinations
from pathlib import Path

from shared.firmware.selftest_guest import BLOCKS, LISTING, checksum, disk_image


def test_the_boot_sector_is_what_its_assembly_says(tmp_path: Path) -> None:
    source, linked, binary = (tmp_path / name for name in ("guest.s", "guest.o", "guest.bin"))
    source.write_text("".join(f"{line.partition('|')[2]}\n" for line in LISTING.splitlines()))

    subprocess.run(["as", "--64", "-o", linked, source], check=True)
    link = ["ld", "-m", "elf_x86_64", "-e", "0", "-Ttext", "0x7c00", "--oformat", "binary"]
    subprocess.run([*link, "-o", binary, linked], check=True)

    assert disk_image()[:512] == binary.read_bytes().ljust(510, b"\0") + b"\x55\xaa"


def test_every_set_of_blocks_has_its_own_checksum() -> None:
    sets = [blocks for size in range(BLOCKS + 1) for blocks in combinations(range(BLOCKS), size)]

    assert len({checksum(blocks) for blocks in sets}) == 2**BLOCKS
