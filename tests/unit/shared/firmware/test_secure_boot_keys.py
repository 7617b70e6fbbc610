"""Reads and edits OVMF's variable store."""

from __future__ import annotations

import random
import struct
import zlib

import pytest
from cryptography import x509

from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.firmware.secure_boot_keys import (
    ALLOWED_SIGNERS,
    EXCHANGE_KEYS,
    REVOCATION_LIST,
    with_secure_boot,
)
from shared.firmware.variable_store import (
    PACKED_BYTES_MAX,
    PLATFORM_KEY,
    InvalidStore,
    UefiVariable,
    VariableKey,
    pack_store,
    read_variables,
    secure_boot_is_on,
    unpack_store,
    write_variables,
)


def variables_of(packed: bytes) -> dict[VariableKey, UefiVariable]:
    return read_variables(unpack_store(packed))


def store(*variables: UefiVariable) -> bytes:
    return write_variables(unpack_store(KNOWN_LOADERS), variables)


def subjects(lists: bytes) -> list[str]:
    if not lists:
        return []
    (size,) = struct.unpack_from("<I", lists, 16)
    subject = x509.load_der_x509_certificate(lists[44:size]).subject
    return [str(list(subject)[-1].value), *subjects(lists[size:])]


def test_enrolment_adds_the_certificates_of_2011_and_2023_and_keeps_boot_entries() -> None:
    enrolled = variables_of(with_secure_boot(KNOWN_LOADERS, True))
    assert len(variables_of(KNOWN_LOADERS).items() & enrolled.items()) == 15
    assert subjects(enrolled[PLATFORM_KEY].data) == ["Windows OEM Devices PK"]
    assert subjects(enrolled[EXCHANGE_KEYS].data) == [
        "Microsoft Corporation KEK CA 2011",
        "Microsoft Corporation KEK 2K CA 2023",
    ]
    assert subjects(enrolled[ALLOWED_SIGNERS].data) == [
        "Microsoft Windows Production PCA 2011",
        "Windows UEFI CA 2023",
        "Microsoft Corporation UEFI CA 2011",
        "Microsoft UEFI CA 2023",
        "Microsoft Option ROM UEFI CA 2023",
    ]


def test_own_keys_stay_when_secure_boot_is_turned_off_and_on() -> None:
    keys = [UefiVariable(key, 0x27, b"own") for key in (PLATFORM_KEY, ALLOWED_SIGNERS)]
    packed = pack_store(store(*keys))
    assert with_secure_boot(packed, True) == packed
    for enabled in (False, True):
        packed = with_secure_boot(packed, enabled)
        assert secure_boot_is_on(packed) is enabled
        assert list(variables_of(packed).values())[:-1] == keys


def test_a_deleted_platform_key_is_enrolled_again_without_duplicates() -> None:
    enrolled = variables_of(with_secure_boot(b"", True))
    packed = pack_store(store(*(enrolled[key] for key in enrolled if key != PLATFORM_KEY)))
    assert secure_boot_is_on(packed) is False
    assert variables_of(with_secure_boot(packed, True)) == enrolled


@pytest.mark.parametrize(
    ("states", "valid"), [((0x3C, 0x3F), 1), ((0x3E, 0x3F), 1), ((0x3E, 0x7F), 0)]
)
def test_only_the_valid_revocation_list_is_packed(states: tuple[int, int], valid: int) -> None:
    lists = [random.Random(seed).randbytes(30_000) for seed in (1, 2)]
    content = bytearray(store(*(UefiVariable(REVOCATION_LIST, 0x27, data) for data in lists)))
    content[102], content[102 + 60 + 8 + 30_000] = states
    packed = pack_store(bytes(content))
    assert len(packed) < PACKED_BYTES_MAX
    assert variables_of(packed)[REVOCATION_LIST].data == lists[valid]


@pytest.mark.parametrize("data", [bytes(260_000), random.Random(1).randbytes(45_000)], ids=len)
def test_enrolment_is_refused_if_the_keys_do_not_fit(data: bytes) -> None:
    with pytest.raises(InvalidStore):
        with_secure_boot(pack_store(store(UefiVariable(REVOCATION_LIST, 7, data))), True)


def test_keys_at_the_end_of_a_long_log_are_found() -> None:
    packed = pack_store(store(UefiVariable(REVOCATION_LIST, 7, b"\xff" * 200_000)))
    assert secure_boot_is_on(with_secure_boot(packed, True))


def test_damaged_variables_are_neither_judged_nor_overwritten() -> None:
    for packed in (b"not zlib", zlib.compress(unpack_store(KNOWN_LOADERS)[:1_000])):
        assert secure_boot_is_on(packed) is None
        with pytest.raises(InvalidStore):
            with_secure_boot(packed, True)
