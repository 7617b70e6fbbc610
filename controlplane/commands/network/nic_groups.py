"""Finds and checks the security groups of NICs, and creates a tenant's default group."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from msgspec.structs import replace

from controlplane.commands.shared_objects import Records
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level
from shared.errors import FieldError
from shared.model import NicSpec
from shared.parts.attachments import Port
from shared.parts.firewall import ALLOW_ALL, DEFAULT_GROUP, FirewallRule, IpProtocol
from shared.records.network.security_groups import SecurityGroup

SECURITY_GROUPS = "security groups"
_DEFAULT_INBOUND = (
    FirewallRule(protocol=IpProtocol.PING),
    FirewallRule(protocol=IpProtocol.ANY, group=DEFAULT_GROUP),
)


def group_named(records: Records, tenant: str, name: str) -> SecurityGroup | None:
    """Return a tenant's group by its name, never by its id."""
    group = records.named(SecurityGroup, name, tenant)
    return group if group is not None and group.name == name else None


def rules_of(
    records: Records, tenant: str, names: Sequence[str], *, inbound: bool
) -> tuple[FirewallRule, ...]:
    """Return the rules of some groups for one direction, each rule once."""
    groups = filter(None, (group_named(records, tenant, name) for name in names))
    rules = (rule for group in groups for rule in (group.inbound if inbound else group.outbound))
    return tuple(dict.fromkeys(rules))


def group_faults(
    records: Records, tenant: str, nic: NicSpec, pointer: str, *, is_overlay: bool, is_trunk: bool
) -> Iterator[FieldError]:
    """Yield a fault for each group that a NIC cannot have."""
    if nic.unfiltered and nic.groups:
        yield FieldError(f"{pointer}/unfiltered", "not_allowed", "cannot be combined with groups")
    if is_trunk and nic.groups:
        message = (
            f"network {nic.network!r} is a trunk, and security groups drop all tagged frames: "
            "filter in the guest, or use a network for each VLAN"
        )
        yield FieldError(f"{pointer}/groups", "not_allowed", message)
        return
    for index, name in enumerate(nic.groups):
        group, at = group_named(records, tenant, name), f"{pointer}/groups/{index}"
        rules = _DEFAULT_INBOUND if group is None else (*group.inbound, *group.outbound)
        if name in nic.groups[:index]:
            yield FieldError(at, "duplicate", "is listed twice")
        elif group is None and name != DEFAULT_GROUP:
            yield FieldError(at, "not_found", unknown_group(name))
        elif not is_overlay and (rule := next((rule for rule in rules if rule.group), None)):
            message = (
                f"security group {name!r} has the rule {rule}, but a group can be a peer only in "
                f"overlay networks: for network {nic.network!r}, use a group with subnets"
            )
            yield FieldError(at, "not_allowed", message)


def unknown_group(name: str) -> str:
    return f"there is no security group {name!r}: create it (novacron security-group create {name})"


def with_default_group(
    transaction: Transaction, tenant: str, nic: NicSpec, port: Port, by: Author
) -> NicSpec:
    """Return a NIC with the groups that it gets, and create the default group if it is one."""
    if not has_level(transaction, TOPOLOGY_LEVEL):
        return replace(nic, unfiltered=False)  # every NIC is, and release 0.6 lacks the field
    nic = replace(nic, groups=effective_groups(nic, port))
    if DEFAULT_GROUP in nic.groups:
        ensure_default_group(transaction, tenant, by)
    return nic


def effective_groups(nic: NicSpec, port: Port) -> tuple[str, ...]:
    """Return the groups that a NIC gets when it is created or its groups are set."""
    gets_default = port.ovn is not None and port.guarded and not (nic.groups or nic.unfiltered)
    return (DEFAULT_GROUP,) if gets_default else nic.groups


def default_group(tenant: str, now: datetime) -> SecurityGroup:
    """Return the group ``default`` as a tenant first gets it, without an id."""
    return SecurityGroup(
        id="",
        name=DEFAULT_GROUP,
        tenant=tenant,
        created_at=now,
        updated_at=now,
        description="For NICs in overlay networks that were given no group",
        inbound=_DEFAULT_INBOUND,
        outbound=(ALLOW_ALL,),
    )


def ensure_default_group(transaction: Transaction, tenant: str, by: Author) -> SecurityGroup:
    """Return a tenant's default group. Creating it is a side effect, without an audit record."""
    group = transaction.by_name(SecurityGroup, DEFAULT_GROUP, tenant)
    if group is None:
        group_id = transaction.new_id("security-group")
        group = replace(default_group(tenant, transaction.now), id=group_id)
        transaction.put(group)
        transaction.event("security_group.created", group.id, by, tenant=tenant, name=group.name)
    return group
