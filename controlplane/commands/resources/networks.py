"""Creates networks, makes old ones drop VLAN tags, and deletes unused ones."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.routing import outside_users, ranges_overlap
from controlplane.commands.operations import put_vm
from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    HARDWARE_LEVEL,
    IMAGES_LEVEL,
    REVIEW_LEVEL,
    has_level,
    require_level,
)
from shared.derived.vm_properties import ports_of
from shared.errors import FieldError, InUse, StateConflict, ValidationFailed
from shared.model import DEFAULT_TENANT, Vm
from shared.parts.attachments import Port
from shared.records.clouds import Cloud
from shared.records.identity import Share
from shared.records.networks import Network
from shared.records.vm_groups import GroupVersion, VmGroup

TRUNKS = "VLAN trunks"
DROPPING_TAGS = "networks that drop VLAN tags"
# A transaction is limited to 128 writes, and each VM also gets an audit record.
VMS_AT_ONCE = 50


class CreateNetwork(Struct, frozen=True, kw_only=True, tag="create_network"):
    """Returns the network's id. Raises NameTaken, UpgradeUnfinished, ValidationFailed.

    ``network`` is complete except for its id, its times and ``drops_tags``, which the leader sets.
    """

    network: Network
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "networks")
        if self.network.dhcp6:
            require_level(transaction, HARDWARE_LEVEL, "a network with DHCPv6")
        if self.network.trunk is not None:
            require_level(transaction, REVIEW_LEVEL, TRUNKS)
        if faults := tuple(reserved_range_faults(transaction.outside_networks(), self.network)):
            raise ValidationFailed(faults)
        # Agents of 0.7 lack the filter, so a guest with it could not migrate to their nodes.
        drops_tags = self.network.passes_all_tags and has_level(transaction, REVIEW_LEVEL)
        return make_named(transaction, replace(self.network, drops_tags=drops_tags), self.by)


class DropNetworkTags(Struct, frozen=True, kw_only=True, tag="drop_network_tags"):
    """Makes a network's NICs drop tags, and returns its id. A repetition continues with more VMs.

    Existing NICs of the tenant ``default`` stay: they may be those of the site's own firewall.
    Raises NotFound, UpgradeUnfinished, ValidationFailed.
    """

    network_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, DROPPING_TAGS)
        network = transaction.resource(Network, self.network_id)
        if not (network.passes_all_tags or network.drops_tags):
            message = f"network {network.name!r} does not pass all VLAN tags"
            raise ValidationFailed((FieldError("/drop_tags", "not_allowed", message),))
        vms = transaction.vms_in_network(network.key)
        due = [vm for vm in vms if vm.tenant != DEFAULT_TENANT and passes_tags(vm, network.key)]
        for vm in sorted(due, key=lambda vm: vm.id)[:VMS_AT_ONCE]:
            ports = tuple(
                replace(port, drops_tags=True) if _is_open(port, network.key) else port
                for port in ports_of(vm.id, vm.spec, vm.ports)
            )
            put_vm(transaction, replace(vm, ports=ports))
            transaction.audit("vm.set_nic", vm.id, self.by, vm.tenant)
        return change_named(transaction, "network", replace(network, drops_tags=True), self.by)


def passes_tags(vm: Vm, network_key: str) -> bool:
    """An adopted domain keeps its own definition, whatever its network says.

    A VM at a cloud, or one that has given up its NICs to a successor, is on no bridge.
    """
    if vm.adoption or vm.cloud or (vm.transit and vm.transit.given_up):
        return False
    return any(_is_open(port, network_key) for port in ports_of(vm.id, vm.spec, vm.ports))


def _is_open(port: Port, network_key: str) -> bool:
    return port.network_key == network_key and port.passes_all_tags


def reserved_range_faults(outside: Iterable[Network], new: Network) -> Iterator[FieldError]:
    """Yield a fault for each outside network whose addresses a new network would assign."""
    for other in outside:
        if ranges_overlap(new, other):
            message = (
                f"{new.first} to {new.last} includes addresses of network {other.name!r} "
                f"({other.first} to {other.last}): choose another first and last address"
            )
            yield FieldError("/first", "duplicate", message)


class DeleteNetwork(Struct, frozen=True, kw_only=True, tag="delete_network"):
    """Returns the network's id. Raises NotFound; StateConflict while a VM has a NIC in it; InUse
    while a router or a floating IP has an address in it, a VM group creates its members in it,
    or it restricts who may use a cloud's mapping.
    """

    network_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        network = transaction.resource(Network, self.network_id)
        users = sorted(vm.name for vm in transaction.vms_in_network(network.key))
        if users:
            others = f" and {len(users) - 1} more" if len(users) > 1 else ""
            raise StateConflict(f"network {network.name!r} is used by VM {users[0]}{others}")
        if network.outside is not None and (used := outside_users(transaction, network)):
            raise InUse(
                f"routers or floating IPs have {len(used)} addresses of network {network.name!r}, "
                f"such as {min(used)}: delete them first"
            )
        references = (network.name, network.id)
        if network.ovn and (group := release_from_groups(transaction, network.tenant, references)):
            raise InUse(
                f"the VM group {group.name!r} creates its members in network {network.name!r}: "
                "delete the group, or give it another template (novacron vm-group set)"
            )
        _check_not_mapped(transaction, network)
        return delete_named(transaction, network, self.by)


def _check_not_mapped(transaction: Transaction, network: Network) -> None:
    """Raise InUse if a cloud's mapping would be open to all tenants without a network.

    The mapping of an overlay network records its owner, and so stays closed.
    """
    is_restricted = network.trunk is not None or transaction.find(Share, network.id) is not None
    if network.tenant or not is_restricted:
        return
    key = f"network:{network.name}"
    for cloud in sorted(transaction.all_of(Cloud), key=lambda cloud: cloud.name):
        if network.name in cloud.networks and key not in cloud.owners:
            raise InUse(
                f"cloud {cloud.name} maps network {network.name!r}, and without that network all "
                "tenants could use the mapping: remove the mapping first (novacron cloud set "
                f"{cloud.name} --unmap {key})"
            )


def release_from_groups(
    transaction: Transaction, tenant: str, references: tuple[str, ...]
) -> VmGroup | None:
    """Prepare a tenant's VM groups for an overlay network that gets or gives up a name.

    The name then means a network that no admission rule has seen their members use. So earlier
    versions with it become unproven. Returns a group whose current version has it: the caller must
    refuse the change.
    """

    def uses(version: GroupVersion) -> bool:
        return any(nic.network in references for nic in version.spec.nics)

    for group in list(transaction.all_of(VmGroup)):
        if group.tenant != tenant or group.deleting or not any(map(uses, group.versions)):
            continue
        if uses(group.current):
            return group
        versions = (replace(old, proven=False) if uses(old) else old for old in group.versions)
        transaction.put(replace(group, versions=tuple(versions)))
    return None
