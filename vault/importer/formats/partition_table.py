"""Tells from the first bytes of a VM's disks which firmware and system its guest has."""

import struct
from typing import NamedTuple, Sequence, Set

from vault.importer.formats.described import Unfit
from vault.importer.formats.disk_files import START_BYTES, Disk
from vault.importer.formats.source_file import SECTOR, guid_bytes

_EFI_SYSTEM = guid_bytes("c12a7328-f81f-11d2-ba4b-00a0c93ec93b")
_BIOS_BOOT = guid_bytes("21686148-6449-6e6f-744e-656564454649")
_MICROSOFT_RESERVED = guid_bytes("e3c9e316-0b5c-4db8-817d-f92df00215ae")
_ACTIVE, _NTFS, _GPT = 0x80, 0x07, 0xEE


class Guess(NamedTuple):
    boots: bool = False
    uefi: bool = False
    windows: bool = False


def guess_system(starts: Sequence[bytes]) -> Guess:
    """Go by the first disk that has a partition to boot from, or else by the first disk."""
    guesses = [_guess(start) for start in starts] or [Guess()]
    return next((guess for guess in guesses if guess.boots), guesses[0])


def _guess(start: bytes) -> Guess:
    kinds: Set[bytes] = set()
    if start.startswith(b"EFI PART", SECTOR):
        kinds = {start[at : at + 16] for at in range(2 * SECTOR, len(start), 128)}
    entries = [start[at : at + 5] for at in range(446, min(510, len(start) - 4), 16)]
    active = {entry[4] for entry in entries if entry[0] == _ACTIVE}
    return Guess(
        boots=bool(active or kinds & {_EFI_SYSTEM, _BIOS_BOOT}),
        # Installers under BIOS may make both partitions; those under UEFI make only the first.
        uefi=_EFI_SYSTEM in kinds and _BIOS_BOOT not in kinds,
        windows=_MICROSOFT_RESERVED in kinds or _NTFS in active,
    )


def check_partitions_fit(path: str, disk: Disk) -> None:
    """A raw file has no header, so only its partitions show that it is cut off."""
    start, end = disk.start.ljust(START_BYTES, b"\0"), 0
    entries = list(struct.iter_unpack("<B3xB3xII", start[446:510]))
    if start.startswith(b"EFI PART", SECTOR):
        end = struct.unpack_from("<Q", start, SECTOR + 32)[0] + 1
    elif start[510:512] == b"\x55\xaa" and all(entry[0] in (0, _ACTIVE) for entry in entries):
        end = max(
            first + count if kind not in (0, _GPT) else 0 for _, kind, first, count in entries
        )
    if end * SECTOR > disk.image.size_bytes:
        raise Unfit(
            "cut_off",
            f"{path} is truncated (it has {disk.image.size_bytes} bytes, and its partition table "
            f"needs {end * SECTOR}): copy it again",
        )
