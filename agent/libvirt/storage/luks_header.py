"""Writes the LUKS1 header of an encrypted qcow2 file. Pure, except that it draws the data key.

QEMU would spend seconds on calibrating PBKDF2 for each new file, which only protects passphrases
that people choose. Ours have 256 random bits. The format is that of the "LUKS1 On-Disk Format
Specification", with QEMU's defaults: AES-256 in XTS mode, and SHA-256.
"""

from __future__ import annotations

import hashlib
import os
import struct

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

_SECTOR_BYTES = 512
_KEY_BYTES = 64
_SALT_BYTES = 32
_DIGEST_BYTES = 20
_HASH_BYTES = 32
_ITERATIONS = 1000  # the least that the specification allows
_STRIPES = 4000
_SLOTS = 8
# The key material of each slot begins at a multiple of 4 KiB.
_FIRST_SECTOR = 8
_SLOT_SECTORS = 504
_ENABLED, _DISABLED = 0x00AC71F3, 0x0000DEAD
# Magic, version, cipher, mode, hash, payload offset, key length; digest, salt and iterations of the
# data key; UUID.
_HEADER = struct.Struct(">6sH32s32s32sII20s32sI40s")
# State, iterations, salt, offset of the key material, stripes.
_SLOT = struct.Struct(">II32sII")


def luks_header(key: str, passphrase: str) -> bytes:
    """Return a header with a new data key in its first slot, and the id ``key`` as its UUID."""
    data_key, salt, slot_salt = map(os.urandom, (_KEY_BYTES, _SALT_BYTES, _SALT_BYTES))
    starts = [_FIRST_SECTOR + slot * _SLOT_SECTORS for slot in range(_SLOTS + 1)]
    digest = _derive(data_key, salt, _DIGEST_BYTES)
    header = _HEADER.pack(
        *(b"LUKS\xba\xbe", 1, b"aes", b"xts-plain64", b"sha256", starts[-1], _KEY_BYTES),
        *(digest, salt, _ITERATIONS, key.encode()),
    )
    header += _SLOT.pack(_ENABLED, _ITERATIONS, slot_salt, starts[0], _STRIPES)
    header += b"".join(_SLOT.pack(_DISABLED, 0, b"", start, _STRIPES) for start in starts[1:-1])
    material = _encrypt(_derive(passphrase.encode(), slot_salt, _KEY_BYTES), _split(data_key))
    written = header.ljust(starts[0] * _SECTOR_BYTES, b"\0") + material
    return written.ljust(starts[-1] * _SECTOR_BYTES, b"\0")


def _derive(secret: bytes, salt: bytes, length: int) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", secret, salt, _ITERATIONS, length)


def _split(data_key: bytes) -> bytes:
    """Return the specification's anti-forensic split: the key needs every one of its stripes."""
    stripes, mixed = os.urandom(_KEY_BYTES * (_STRIPES - 1)), bytes(_KEY_BYTES)
    for begin in range(0, len(stripes), _KEY_BYTES):
        mixed = _xor(mixed, stripes[begin : begin + _KEY_BYTES])
        first, second = b"\0\0\0\0" + mixed[:_HASH_BYTES], b"\0\0\0\1" + mixed[_HASH_BYTES:]
        mixed = hashlib.sha256(first).digest() + hashlib.sha256(second).digest()
    return stripes + _xor(mixed, data_key)


def _xor(one: bytes, other: bytes) -> bytes:
    return (int.from_bytes(one) ^ int.from_bytes(other)).to_bytes(_KEY_BYTES)


def _encrypt(slot_key: bytes, material: bytes) -> bytes:
    cipher = algorithms.AES(slot_key)
    return b"".join(
        Cipher(cipher, modes.XTS(sector.to_bytes(16, "little")))
        .encryptor()
        .update(material[sector * _SECTOR_BYTES : (sector + 1) * _SECTOR_BYTES])
        for sector in range(len(material) // _SECTOR_BYTES)
    )
