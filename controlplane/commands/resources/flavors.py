"""Creates and deletes flavors. VMs keep the size that they were created with."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from shared.records.flavors import Flavor


class CreateFlavor(Struct, frozen=True, kw_only=True, tag="create_flavor"):
    """Returns the flavor's id. Raises NameTaken, UpgradeUnfinished.

    ``flavor`` is complete except for its id and its time.
    """

    flavor: Flavor
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "flavors")
        return make_named(transaction, self.flavor, self.by)


class DeleteFlavor(Struct, frozen=True, kw_only=True, tag="delete_flavor"):
    """Returns the flavor's id. Raises NotFound."""

    flavor_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        flavor = transaction.resource(Flavor, self.flavor_id)
        return delete_named(transaction, flavor, self.by)
