"""Records a tenant's key that a node has, and a restored backup lacks or has in an older form."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.disk_keys import next_key_number
from controlplane.commands.transaction import Author, Transaction
from shared.records.encryption.tenant_keys import ServerStatus, TenantKey
from shared.records.identity import Tenant


class RecoverKey(Struct, frozen=True, kw_only=True):
    """A destroyed key stays so. The next backup of the control plane has the recovered one."""

    key: TenantKey
    by: Author

    def decide(self, transaction: Transaction) -> None:
        known = transaction.find(TenantKey, self.key.id)
        if is_news(self.key, known):
            found = replace(self.key, updated_at=transaction.now, status=ServerStatus())
            found = replace(found, tenant=(known or found).tenant, destruction=None)
            last = next_key_number(transaction)
            transaction.put(
                replace(found, number=known.number if known else last, last_number=last)
            )
            transaction.event(
                "tenant.key_recovered", found.tenant, self.by, tenant=found.tenant, key=found.id
            )


def claim_key(transaction: Transaction, key_id: str, tenant: str) -> str:
    """Return why a tenant cannot have recovered files with a key; empty if it can.

    A key whose tenant the backup lacks goes to the one that was created in its place.
    """
    key = transaction.find(TenantKey, key_id)
    if key is None or key.destroyed_at is not None:
        return f"is encrypted with {key_id}, which the control plane lacks (docs/encryption.md)"
    if key.tenant != tenant:
        if (owner := transaction.find(Tenant, key.tenant)) is not None:
            return f"is encrypted with the key of tenant {owner.name!r}: recover it there"
        transaction.put(replace(key, tenant=tenant, destruction=None))
    return ""


def is_news(offered: TenantKey, known: TenantKey | None) -> bool:
    return known is None or (known.destroyed_at is None and known.version < offered.version)
