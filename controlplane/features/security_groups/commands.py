"""Creates, changes and deletes security groups."""

from __future__ import annotations

from collections.abc import Iterator
from difflib import get_close_matches

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.nic_groups import (
    SECURITY_GROUPS,
    ensure_default_group,
    group_named,
    unknown_group,
)
from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.shared_objects import Records
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, require_level
from shared.derived.problems import named
from shared.derived.vm_properties import ports_of
from shared.errors import FieldError, InUse, NotFound, ValidationFailed
from shared.model import DEFAULT_TENANT
from shared.parts.audit import FieldChange
from shared.parts.firewall import DEFAULT_GROUP, RULES_MAX, FirewallRule, IpProtocol
from shared.records.identity import Tenant
from shared.records.network.security_groups import CHANGED_RULES, SecurityGroup

Rules = tuple[FirewallRule, ...]


class RuleChange(Struct, frozen=True, kw_only=True):
    """A change of one direction's rules; ``replaced`` is None to begin with the present ones."""

    replaced: Rules | None = None
    removed: Rules = ()
    added: Rules = ()

    def applied_to(self, rules: Rules) -> Rules:
        kept = (rule for rule in self._first(rules) if rule not in self.removed)
        return tuple(dict.fromkeys((*kept, *self.added)))

    def faults(self, rules: Rules, pointer: str) -> Iterator[FieldError]:
        """Yield a fault for each rule to remove that is not there: its port may still be open."""
        present = [str(rule) for rule in self._first(rules)]
        for index, text in enumerate(map(str, self.removed)):
            if text not in present:
                near = "".join(f": did you mean {t}?" for t in get_close_matches(text, present, 1))
                message = f"the group has no rule {text}{near}"
                yield FieldError(f"{pointer}/{index}", "not_found", message)

    def _first(self, rules: Rules) -> Rules:
        return rules if self.replaced is None else self.replaced


class CreateSecurityGroup(Struct, frozen=True, kw_only=True, tag="create_security_group"):
    """Returns the group's id. Raises NameTaken, NotFound, UpgradeUnfinished, ValidationFailed.

    ``group`` is complete except for its id and its times.
    """

    group: SecurityGroup
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, SECURITY_GROUPS)
        if self.group.tenant != DEFAULT_TENANT:
            transaction.resource(Tenant, self.group.tenant)
        _check_protocols(transaction, self.group)
        if faults := tuple(rule_faults(transaction, self.group)):
            raise ValidationFailed(faults)
        group_id = make_named(transaction, self.group, self.by)
        _ensure_peers(transaction, self.group, self.by)
        return group_id


class ChangeSecurityGroup(Struct, frozen=True, kw_only=True, tag="change_security_group"):
    """Changes the tenant's group with a ``name``, and returns its id; ``default`` always exists.

    Raises NotFound, UpgradeUnfinished, ValidationFailed.
    """

    tenant: str
    name: str
    description: str | None = None
    inbound: RuleChange = RuleChange()
    outbound: RuleChange = RuleChange()
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, SECURITY_GROUPS)
        if self.tenant != DEFAULT_TENANT:
            transaction.resource(Tenant, self.tenant)
        if self.name == DEFAULT_GROUP:
            ensure_default_group(transaction, self.tenant, self.by)
        group = transaction.by_name(SecurityGroup, self.name, self.tenant)
        if group is None:
            raise NotFound(f"there is no security group {self.name!r}")
        changed = self.applied_to(group)
        _check_protocols(transaction, changed)
        faults = (
            *self.inbound.faults(group.inbound, "/remove"),
            *self.outbound.faults(group.outbound, "/remove_out"),
            *rule_faults(transaction, changed),
            *_bridge_faults(transaction, changed),
        )
        if faults:
            raise ValidationFailed(faults)
        change_named(
            transaction, "security_group", changed, self.by, tuple(_changed_rules(group, changed))
        )
        _ensure_peers(transaction, changed, self.by)
        return group.id

    def applied_to(self, group: SecurityGroup) -> SecurityGroup:
        return replace(
            group,
            description=group.description if self.description is None else self.description,
            inbound=self.inbound.applied_to(group.inbound),
            outbound=self.outbound.applied_to(group.outbound),
        )


class DeleteSecurityGroup(Struct, frozen=True, kw_only=True, tag="delete_security_group"):
    """Returns the group's id. Raises NotFound; InUse while a NIC or another group refers to it."""

    group_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        group = transaction.resource(SecurityGroup, self.group_id)
        users = {
            "VMs": [vm.name for vm in transaction.vms_in_group(group.tenant, group.name)],
            "other groups": [
                other.name
                for other in transaction.all_of(SecurityGroup)
                if other.tenant == group.tenant and other.id != group.id
                if group.name in _peers(other)
            ],
        }
        if used := " and ".join(named(kind, names) for kind, names in users.items() if names):
            raise InUse(
                f"security group {group.name!r} is used by {used}: remove it there first "
                "(novacron vm nic set, novacron security-group set)"
            )
        return delete_named(transaction, group, self.by)


def rule_faults(records: Records, group: SecurityGroup) -> Iterator[FieldError]:
    """Yield the faults of a group's rules taken together, and of their peers."""
    if (count := len(group.inbound) + len(group.outbound)) > RULES_MAX:
        message = f"a group can have {RULES_MAX} rules, not {count}: use ranges or a second group"
        yield FieldError("/allow", "too_many", message)
    for pointer, rules in (("/allow", group.inbound), ("/allow_out", group.outbound)):
        for peer in dict.fromkeys(rule.group for rule in rules):
            is_known = peer in ("", DEFAULT_GROUP, group.name)
            if not is_known and group_named(records, group.tenant, peer) is None:
                yield FieldError(pointer, "not_found", unknown_group(peer))


def _changed_rules(before: SecurityGroup, after: SecurityGroup) -> Iterator[FieldChange]:
    """Yield the removed and added rules for a restore: the audited lists are cut after a few."""
    for direction, old, new in (
        ("inbound", before.inbound, after.inbound),
        ("outbound", before.outbound, after.outbound),
    ):
        if old != new:
            yield FieldChange(
                object=before.id,
                field=direction + CHANGED_RULES,
                before=[str(rule) for rule in old if rule not in new],
                after=[str(rule) for rule in new if rule not in old],
            )


def _check_protocols(transaction: Transaction, group: SecurityGroup) -> None:
    """Raise UpgradeUnfinished for a rule that release 0.7 would not enforce, and then lose."""
    for rule in (*group.inbound, *group.outbound):
        if rule.protocol in (IpProtocol.VRRP, IpProtocol.ESP):
            require_level(transaction, REVIEW_LEVEL, f"the protocol {rule.protocol.value}")


def _bridge_faults(transaction: Transaction, group: SecurityGroup) -> Iterator[FieldError]:
    """Yield a fault if a group has groups as peers, and NICs outside overlay networks."""
    vms = transaction.vms_in_group(group.tenant, group.name) if _peers(group) else ()
    names = {
        vm.name
        for vm in vms
        for nic, port in zip(vm.spec.nics, ports_of(vm.id, vm.spec, vm.ports), strict=True)
        if group.name in nic.groups and port.ovn is None
    }
    if names:
        verb = "has" if len(names) == 1 else "have"
        message = (
            f"a group can be a peer only in overlay networks, but {named('VMs', names)} {verb} "
            f"{group.name!r} on a bridge or NAT network: specify a subnet instead"
        )
        is_inbound = any(rule.group for rule in group.inbound)
        yield FieldError("/allow" if is_inbound else "/allow_out", "not_allowed", message)


def _peers(group: SecurityGroup) -> set[str]:
    return {rule.group for rule in (*group.inbound, *group.outbound) if rule.group}


def _ensure_peers(transaction: Transaction, group: SecurityGroup, by: Author) -> None:
    if DEFAULT_GROUP in _peers(group):
        ensure_default_group(transaction, group.tenant, by)
