"""Creates networks, and deletes unused ones."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, IMAGES_LEVEL, require_level
from shared.errors import StateConflict
from shared.records.networks import Network


class CreateNetwork(Struct, frozen=True, kw_only=True, tag="create_network"):
    """Returns the network's id. Raises NameTaken, UpgradeUnfinished.

    ``network`` is complete except for its id and its times, which the leader sets.
    """

    network: Network
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "networks")
        if self.network.dhcp6:
            require_level(transaction, HARDWARE_LEVEL, "a network with DHCPv6")
        return make_named(transaction, self.network, self.by)


class DeleteNetwork(Struct, frozen=True, kw_only=True, tag="delete_network"):
    """Returns the network's id. Raises NotFound; StateConflict while a VM has a NIC in it."""

    network_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        network = transaction.resource(Network, self.network_id)
        users = sorted(vm.name for vm in transaction.vms_in_network(network.key))
        if users:
            others = f" and {len(users) - 1} more" if len(users) > 1 else ""
            raise StateConflict(f"network {network.name!r} is used by VM {users[0]}{others}")
        return delete_named(transaction, network, self.by)
