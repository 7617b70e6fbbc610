"""Encrypts secrets for the store, with keys from a file on each replica.

This is envelope encryption: each text has its own data key, which is encrypted with a
key-encryption key from the key file. Both use AES-256-GCM and are bound to the owner of the text:
an encrypted text copied into another record does not decrypt. The id of the key-encryption key is
recorded with the text, so that no keys are tried out.

A key file has one key a line, in base64. The first one encrypts, all of them decrypt.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct
from msgspec.structs import replace

from controlplane.crypto.tokens import random_bytes
from shared.errors import RecordUnreadable, Unavailable
from shared.parts.tpm import EncryptedFirmware, EncryptedTpm, FirmwareState, tpm_digest
from shared.records.cloud_init import SealedSeed, owner_of
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.pools import Pool
from shared.text.text_files import read_text

KEY_BYTES = 32
# Nonce of AES-GCM. A data key is used once; a key-encryption key may encrypt 2^32 texts before the
# chance of a repeated nonce exceeds 2^-32.
_NONCE_BYTES = 12
_WRAPPED_BYTES = _NONCE_BYTES + KEY_BYTES + 16
# Texts are encrypted here, so this bound only matters for a forged one.
OPENED_BYTES_MAX = 1024 * 1024


class Ciphertext(Struct, frozen=True):
    key_id: str
    data: bytes


class Encryptor(Protocol):
    """Encrypts and decrypts texts. ``owner`` is the record that a text belongs to."""

    @property
    def key_id(self) -> str:
        """The id of the key that encrypts at present."""
        ...

    def encrypt(self, text: bytes, owner: str) -> Ciphertext: ...

    def decrypt(self, encrypted: Ciphertext, owner: str) -> bytes:
        """Raises Unavailable without the key, RecordUnreadable for a text that was changed."""
        ...

    def derive(self, purpose: str) -> str:
        """Return a secret that is the same for the same purpose, until the key is rotated."""
        ...


def available(encryptor: Encryptor | None, what: str) -> Encryptor:
    """Return the encryptor for some secrets. Raises Unavailable on a replica without a key file."""
    if encryptor is None:
        raise Unavailable(
            f"this replica has no key for {what}: set [sealing] in its configuration to the file "
            "that novacron init creates (sealing.keys), and restart it"
        )
    return encryptor


def encrypt_tpm(encryptor: Encryptor | None, state: bytes) -> EncryptedTpm:
    """Encrypt a TPM's state. It is bound to no record, so that commands can copy it."""
    digest = tpm_digest(state)
    encrypted = available(encryptor, "TPM states").encrypt(state, f"tpm/{digest}")
    return EncryptedTpm(digest=digest, key_id=encrypted.key_id, secret=encrypted.data)


def decrypt_tpm(encryptor: Encryptor | None, state: EncryptedTpm) -> bytes:
    encrypted = Ciphertext(state.key_id, state.secret)
    return available(encryptor, "TPM states").decrypt(encrypted, f"tpm/{state.digest}")


def encrypt_firmware(encryptor: Encryptor | None, firmware: FirmwareState) -> EncryptedFirmware:
    tpm = encrypt_tpm(encryptor, firmware.tpm) if firmware.tpm else None
    return EncryptedFirmware(tpm=tpm, uefi_variables=firmware.uefi_variables)


def decrypt_firmware(encryptor: Encryptor | None, firmware: EncryptedFirmware) -> FirmwareState:
    tpm = b"" if firmware.tpm is None else decrypt_tpm(encryptor, firmware.tpm)
    return FirmwareState(tpm=tpm, uefi_variables=firmware.uefi_variables)


def reencrypt_seed(encryptor: Encryptor, seed: SealedSeed, tenant: str = "") -> SealedSeed:
    """Return a seed under the current key; with ``tenant``, as that tenant's."""
    text = encryptor.decrypt(Ciphertext(seed.key_id, seed.sealed), owner_of(seed.id, seed.tenant))
    tenant = tenant or seed.tenant
    encrypted = encryptor.encrypt(text, owner_of(seed.id, tenant))
    return replace(seed, tenant=tenant, key_id=encrypted.key_id, sealed=encrypted.data)


def with_pool_key(encryptor: Encryptor | None, pool: Pool, key: str) -> Pool:
    encrypted = available(encryptor, "Ceph keys").encrypt(key.encode(), pool.id)
    return replace(pool, key_id=encrypted.key_id, secret=encrypted.data)


def pool_key(encryptor: Encryptor | None, pool: Pool) -> str:
    """Return a pool's Ceph key; empty if it has none."""
    if not pool.secret:
        return ""
    encrypted = Ciphertext(pool.key_id, pool.secret)
    return available(encryptor, "Ceph keys").decrypt(encrypted, pool.id).decode()


def with_tenant_secret(encryptor: Encryptor | None, key: TenantKey, secret: str) -> TenantKey:
    encrypted = available(encryptor, "tenant keys").encrypt(secret.encode(), key.id)
    return replace(key, key_id=encrypted.key_id, secret=encrypted.data)


def tenant_secret(encryptor: Encryptor | None, key: TenantKey) -> str:
    """Return a key's passphrase, or the token for its key server."""
    encrypted = Ciphertext(key.key_id, key.secret)
    return available(encryptor, "tenant keys").decrypt(encrypted, key.id).decode()


class KeyRing:
    """Implements ``Encryptor`` with the keys of a key file."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        self._keys = {_id_of(key): key for key in keys}
        self.key_id = next(iter(self._keys))

    def encrypt(self, text: bytes, owner: str) -> Ciphertext:
        key = random_bytes(KEY_BYTES)
        wrapped = _encrypt(self._keys[self.key_id], key, owner)
        return Ciphertext(self.key_id, wrapped + _encrypt(key, zlib.compress(text), owner))

    def decrypt(self, encrypted: Ciphertext, owner: str) -> bytes:
        wrapping = self._keys.get(encrypted.key_id)
        if wrapping is None:
            raise Unavailable(
                f"this replica lacks the key {encrypted.key_id}, which encrypted a secret of "
                f"{owner}: give it the same key file as the others, and restart it"
            )
        wrapped, text = encrypted.data[:_WRAPPED_BYTES], encrypted.data[_WRAPPED_BYTES:]
        try:
            opened = _decrypt(_decrypt(wrapping, wrapped, owner), text, owner)
            return zlib.decompressobj().decompress(opened, OPENED_BYTES_MAX)
        except (InvalidTag, ValueError, zlib.error):
            raise RecordUnreadable(
                f"the encrypted secret of {owner} is damaged: it cannot be decrypted"
            ) from None

    def derive(self, purpose: str) -> str:
        key = hashlib.sha256(b"derived secrets" + self._keys[self.key_id]).digest()
        return hmac.digest(key, purpose.encode(), "sha256").hex()


def read_key_file(path: Path) -> KeyRing:
    """Return the keys of a file. Raises TextUnreadable; ValueError for another kind of file."""
    keys: list[bytes] = []
    for number, line in enumerate(read_text(path).split(), start=1):
        try:
            key = base64.b64decode(line, validate=True)
        except ValueError as error:
            raise ValueError(f"line {number} is not base64") from error
        if len(key) != KEY_BYTES:
            raise ValueError(f"the key in line {number} has {len(key)} bytes, not {KEY_BYTES}")
        keys.append(key)
    if not keys:
        raise ValueError("it contains no key")
    return KeyRing(keys)


def new_key_line() -> str:
    """Return a line for a key file, with a new key."""
    return base64.b64encode(random_bytes(KEY_BYTES)).decode() + "\n"


def _id_of(key: bytes) -> str:
    """Return a key's id, which reveals nothing of the key."""
    return hashlib.sha256(b"novacron key id" + key).hexdigest()[:16]


def _encrypt(key: bytes, text: bytes, owner: str) -> bytes:
    nonce = random_bytes(_NONCE_BYTES)
    return nonce + AESGCM(key).encrypt(nonce, text, owner.encode())


def _decrypt(key: bytes, data: bytes, owner: str) -> bytes:
    return AESGCM(key).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], owner.encode())
