"""Records SSH keys and the cloud-init data that a guest gets at its first boot.

A seed may contain passwords and keys. It is stored encrypted, only the leader decrypts it, and a
node gets it only with a start permit or a migration claim. It never appears in a log: see
``Seed.__repr__``.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import DEFAULT_TENANT, Record


class SshKey(Record, frozen=True, kw_only=True):
    """A public key that VMs get by name, in the format of an ``authorized_keys`` file."""

    name: str
    tenant: str = DEFAULT_TENANT
    public_key: str
    fingerprint: str
    created_at: datetime


class Seed(Struct, frozen=True, kw_only=True, gc=False):
    """The cloud-init data that does not follow from the VM's record.

    Each text is unchanged user input; empty if there is none. ``env`` is a container's environment,
    or other secret values by name.
    """

    hostname: str
    ssh_keys: tuple[str, ...] = ()
    user_data: str = ""
    vendor_data: str = ""
    network_config: str = ""
    env: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"Seed(hostname={self.hostname!r}, …)"  # the rest stays out of logs


class SealedSeed(Record, frozen=True, kw_only=True):
    """A VM's seed as it is stored, encrypted with the key ``key_id``."""

    tenant: str = DEFAULT_TENANT
    key_id: str
    sealed: bytes
    created_at: datetime


def owner_of(seed_id: str, tenant: str) -> str:
    """Return the owner that encrypted cloud-init data is bound to: it decrypts for no other."""
    return f"{tenant}/{seed_id}"
