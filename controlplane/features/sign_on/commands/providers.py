"""Creates, changes and deletes identity providers, and the rules that give their groups roles."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import asdict, replace

from controlplane.commands.identity.held_roles import grant_epoch, is_place
from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    TOPOLOGY_LEVEL,
    require_level,
    require_sign_on,
)
from shared.errors import Conflict, NotFound
from shared.records.identity import WHOLE_CLUSTER, Role
from shared.records.sign_on import Directory, GroupRole, IdentityProvider

# Each replica asks each of them once a minute.
PROVIDERS_MAX = 50
# Of one provider, whose record holds them; no tenant can take them all.
RULES_MAX = 2000
RULES_OF_TENANT_MAX = 100


class CreateProvider(Struct, frozen=True, kw_only=True, tag="create_provider"):
    """Returns the provider's id. Raises NameTaken, Conflict, UpgradeUnfinished.

    ``provider`` is complete except for its id and its times.
    """

    provider: IdentityProvider
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_sign_on(transaction)
        if transaction.count(IdentityProvider) >= PROVIDERS_MAX:
            raise Conflict(f"there are {PROVIDERS_MAX} identity providers: delete one first")
        return make_named(transaction, self.provider, self.by)


class ProviderChanges(Struct, frozen=True, kw_only=True):
    """New values for the fields of a provider that may change; None keeps one."""

    description: str | None = None
    issuer: str | None = None
    secret: bytes | None = None
    key_id: str | None = None
    ca: str | None = None
    keys: str | None = None
    groups_claim: str | None = None
    scopes: tuple[str, ...] | None = None
    directory: Directory | None = None

    def made_to(self, provider: IdentityProvider) -> IdentityProvider:
        given = {name: value for name, value in asdict(self).items() if value is not None}
        return replace(provider, **given)


class ChangeProvider(Struct, frozen=True, kw_only=True, tag="change_provider"):
    """Returns the provider's id. Raises NotFound, UpgradeUnfinished."""

    provider_id: str
    changes: ProviderChanges
    by: Author

    def decide(self, transaction: Transaction) -> str:
        provider = transaction.resource(IdentityProvider, self.provider_id)
        if self.changes.issuer is not None:
            require_level(transaction, TOPOLOGY_LEVEL, "changing the issuer of a provider")
        transaction.put(replace(self.changes.made_to(provider), updated_at=transaction.now))
        transaction.audit("identity_provider.change", provider.id, self.by)
        transaction.event("identity_provider.changed", provider.id, self.by, name=provider.name)
        return provider.id


class DeleteProvider(Struct, frozen=True, kw_only=True, tag="delete_provider"):
    """Returns the provider's id. Raises NotFound.

    Its sessions, roles and trusts end at once, since no other provider ever gets its id.
    """

    provider_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        provider = transaction.resource(IdentityProvider, self.provider_id)
        return delete_named(transaction, provider, self.by)


class SetGroupRole(Struct, frozen=True, kw_only=True, tag="set_group_role"):
    """Gives a group a role, or takes it away (None); returns the provider's id.

    ``tenant`` is the id of the one in which the role holds, or WHOLE_CLUSTER. Without a ``label``
    the rule keeps its own. Raises NotFound, Conflict.
    """

    provider_id: str
    group: str
    tenant: str
    role: Role | None
    label: str | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        provider = transaction.resource(IdentityProvider, self.provider_id)
        if not is_place(transaction, self.tenant):
            raise NotFound(f"there is no tenant {self.tenant}")
        key = provider.group_key
        rules = {
            (key(each.group), each.tenant): each
            for each in provider.rules
            if is_place(transaction, each.tenant)
        }
        known = rules.pop((key(self.group), self.tenant), None)
        if self.role is not None:
            self._check_limits(provider, list(rules.values()))
            label = ("" if known is None else known.label) if self.label is None else self.label
            rule = GroupRole(
                group=self.group,
                tenant=self.tenant,
                role=self.role,
                label=label,
                granted_in=grant_epoch(transaction),
            )
            rules[key(self.group), self.tenant] = rule
        elif known is None:
            # A mistyped group must not look like a right that has ended.
            raise NotFound(f"the group {self.group!r} of {provider.name} has no role there")
        transaction.put(replace(provider, rules=tuple(rules.values()), updated_at=transaction.now))
        verb, past = ("revoke", "revoked") if self.role is None else ("grant", "granted")
        transaction.audit(f"identity_provider.{verb}_role", provider.id, self.by)
        kind = f"identity_provider.role_{past}"
        transaction.event(kind, provider.id, self.by, name=provider.name, group=self.group)
        return provider.id

    def _check_limits(self, provider: IdentityProvider, others: list[GroupRole]) -> None:
        here = sum(each.tenant == self.tenant for each in others)
        if self.tenant != WHOLE_CLUSTER and here >= RULES_OF_TENANT_MAX:
            raise Conflict(f"{here} groups of {provider.name} have a role there: revoke some first")
        if len(others) >= RULES_MAX:
            raise Conflict(f"{provider.name} has {RULES_MAX} rules: revoke some first")
