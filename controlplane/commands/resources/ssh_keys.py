"""Adds and deletes SSH keys. VMs keep the keys that they were created with."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from shared.records.cloud_init import SshKey


class AddSshKey(Struct, frozen=True, kw_only=True, tag="add_ssh_key"):
    """Returns the key's id. Raises NameTaken, UpgradeUnfinished.

    ``key`` is complete except for its id and its time.
    """

    key: SshKey
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "SSH keys")
        return make_named(transaction, self.key, self.by)


class DeleteSshKey(Struct, frozen=True, kw_only=True, tag="delete_ssh_key"):
    """Returns the key's id. Raises NotFound. Guests that have it keep it."""

    key_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        key = transaction.resource(SshKey, self.key_id)
        return delete_named(transaction, key, self.by)
