"""Samples of tenants' keys and of encrypted disks."""

from __future__ import annotations

from shared.messages.protocol import DesiredKeys
from shared.model import Term
from shared.parts.encryption.disk_keys import DesiredKey
from shared.records.encryption.tenant_keys import (
    Destruction,
    KeyServer,
    ServerState,
    ServerStatus,
    TenantKey,
)
from tests.worlds.samples.library import AT

ENCRYPTION = (
    TenantKey(
        id="disk-key-1",
        tenant="tenant-1",
        created_at=AT,
        updated_at=AT,
        version=2,
        number=2,
        last_number=3,
        fingerprint="5e1f",
        key_id="k1",
        secret=b"token",
        server=KeyServer(
            url="https://kms.test/v1/transit/keys/web", ca="ca", ciphertext="vault:v1:c2VhbGVk"
        ),
        status=ServerStatus(state=ServerState.REFUSED, reason="denied", since=AT, is_cached=False),
        was_local=True,
        without_backup=True,
        sent_to=("https://kms.test/v1/transit/keys/old",),
        destruction=Destruction(at=AT, epoch=2, by="admin"),
        destroyed_at=AT,
    ),
    DesiredKeys(
        term=Term(2, 7),
        keys=(DesiredKey(id="disk-key-1", passphrase="0f" * 32, record=b"record"),),
        forget=("disk-key-2",),
    ),
)
