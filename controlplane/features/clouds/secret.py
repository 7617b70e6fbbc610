"""Encrypts and decrypts a cloud's credentials, which are bound to its id."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.crypto.encryption import Ciphertext, Encryptor, available
from shared.parts.cloud_instance import Account
from shared.records.clouds import Cloud

_WHAT = "the credentials of clouds"


def with_key(encryptor: Encryptor | None, cloud: Cloud, key: str) -> Cloud:
    encrypted = available(encryptor, _WHAT).encrypt(key.encode(), cloud.id)
    return replace(cloud, key_id=encrypted.key_id, secret=encrypted.data)


def account_of(encryptor: Encryptor | None, cloud: Cloud) -> Account:
    """Return a cloud's account with its credentials. Raises Unavailable, RecordUnreadable."""
    key = available(encryptor, _WHAT).decrypt(Ciphertext(cloud.key_id, cloud.secret), cloud.id)
    return Account(
        url=cloud.url,
        region=cloud.region,
        endpoint=cloud.endpoint,
        id=cloud.account,
        key=key.decode(),
    )
