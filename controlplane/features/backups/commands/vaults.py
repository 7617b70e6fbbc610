"""Admits the machines that keep backups, and removes them."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.errors import Conflict, Forbidden, InUse, StateConflict, Unauthenticated
from shared.records.admission import JoinToken
from shared.records.backups import VAULTS_MAX, BackupTarget, Vault

NEW_TOKEN = "create a new one (novacron backup vault join-token NAME)"


class EnrolVault(Struct, frozen=True, kw_only=True, tag="enrol_vault"):
    """Admits a machine that has proven a token's secret as the vault that the token names.

    Returns the vault's id. If there is one of that name, the machine takes its place. ``serial`` is
    that of the certificate that is issued then. Raises Unauthenticated for a token that is over or
    was used by another machine, Forbidden for one that admits something else, Conflict for an
    address that another vault has.
    """

    token_id: str
    name: str
    address: str
    key_sha256: str
    serial: str
    expires_at: datetime

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "backups")
        by = Author(f"join:{self.token_id}")
        self._use_token(transaction)
        for other in transaction.all_of(Vault):
            if other.address.lower() == self.address.lower() and other.name != self.name:
                raise Conflict(
                    f"vault {other.name!r} already has the address {self.address}: if this machine "
                    f"replaces it, remove it first (novacron backup vault rm {other.name})"
                )
        known = transaction.by_name(Vault, self.name)
        if known is None:
            if sum(1 for _ in transaction.all_of(Vault)) >= VAULTS_MAX:
                raise StateConflict(f"the limit of {VAULTS_MAX} vaults is reached")
            vault = Vault(
                id="",
                name=self.name,
                created_at=transaction.now,
                address=self.address,
                serial=self.serial,
                expires_at=self.expires_at,
            )
            return make_named(transaction, vault, by)
        transaction.put(
            replace(
                known,
                address=self.address,
                serial=self.serial,
                expires_at=self.expires_at,
                problem="",
            )
        )
        transaction.audit("vault.join", known.id, by)
        transaction.event("vault.joined", known.id, by, name=self.name, address=self.address)
        return known.id

    def _use_token(self, transaction: Transaction) -> None:
        token = transaction.find(JoinToken, self.token_id)
        if token is None:
            raise Unauthenticated(f"the join token is unknown or was revoked: {NEW_TOKEN}")
        if not token.vault:
            raise Forbidden(f"the join token is for nodes, not vaults: {NEW_TOKEN}")
        if token.vault != self.name:
            raise Forbidden(f"the join token is for vault {token.vault!r}, not for {self.name!r}")
        # A machine that has lost the answer asks again.
        if token.used_by and token.used_key != self.key_sha256:
            raise Unauthenticated(f"another machine has used the join token: {NEW_TOKEN}")
        if token.expires_at < transaction.now:
            raise Unauthenticated(
                f"the join token expired at {token.expires_at:%Y-%m-%d %H:%M:%S} UTC: {NEW_TOKEN}"
            )
        transaction.put(replace(token, used_by=self.name, used_key=self.key_sha256))


class RemoveVault(Struct, frozen=True, kw_only=True, tag="remove_vault"):
    """Returns the vault's id. Raises NotFound, InUse."""

    vault_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vault = transaction.resource(Vault, self.vault_id)
        targets = [
            target.name for target in transaction.all_of(BackupTarget) if target.vault == vault.id
        ]
        if targets:
            raise InUse(
                f"vault {vault.name!r} has the backup targets {', '.join(sorted(targets))}: adopt "
                "them on another vault (novacron backup target adopt), or delete them"
            )
        return delete_named(transaction, vault, self.by)
