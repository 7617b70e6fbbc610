"""Finds the roles that an account has: those given by hand, and those of a provider's groups.

The latter are derived whenever rights are read, so a rule ends for all its people at once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

from controlplane.commands.object_names import Records
from controlplane.commands.transaction import Transaction
from shared.errors import StateConflict
from shared.model import DEFAULT_TENANT
from shared.parts.cluster.settings import SignOnSettings
from shared.records.federation import HUB_KEY, MEMBERSHIP, Cell, HubKey, Membership
from shared.records.identity import (
    ALL_CELLS,
    RANKS,
    WHOLE_CLUSTER,
    Account,
    ProviderLogin,
    Role,
    Tenant,
    User,
)
from shared.records.sign_on import GroupRole, IdentityProvider


def roles_of(records: Records, account: Account) -> dict[str, Role]:
    """Return an account's strongest role in each tenant, and in the whole cluster.

    At a hub, also those in other cells. In a member, a copy's roles are cut to the cap.
    """
    roles = account.roles
    if isinstance(account, User) and account.logins:
        roles = strongest(roles, (rule for _, rule in rules_of(records, account)))
    if _rank(roles.get(ALL_CELLS)) > _rank(roles.get(WHOLE_CLUSTER)):
        roles = {**roles, WHOLE_CLUSTER: roles[ALL_CELLS]}
    if not account.hub_id:
        return roles
    membership = records.find(Membership, MEMBERSHIP)
    return {} if membership is None or membership.leaving else capped(roles, membership.at_most)


def capped(roles: dict[str, Role], at_most: Role) -> dict[str, Role]:
    """Return roles of which none is above a cap."""
    return {place: min(role, at_most, key=_rank) for place, role in roles.items()}


def check_not_copy(account: Account) -> None:
    """Raise StateConflict for a copy of a hub's account, which only the hub changes."""
    if account.hub_id:
        raise StateConflict(
            f"{account.name} is a copy of an account of the hub: change it there. Here it can "
            "only be disabled"
        )


def is_cell_place(place: str) -> bool:
    """Return whether the key of a role stands for cells of a federation."""
    return place == ALL_CELLS or place.startswith("cell-")


def grant_epoch(records: Transaction) -> int:
    """Return the epoch to note with a grant; 0 unless this is a hub that has been restored."""
    cluster = records.cluster()
    is_restored = cluster is not None and cluster.epoch > 1
    return cluster.epoch if cluster and is_restored and records.find(HubKey, HUB_KEY) else 0


def strongest(roles: dict[str, Role], rules: Iterable[GroupRole]) -> dict[str, Role]:
    """Return roles by tenant, with those of rules where they are stronger."""
    found = dict(roles)
    for rule in rules:
        if _rank(rule.role) > _rank(found.get(rule.tenant)):
            found[rule.tenant] = rule.role
    return found


def rules_of(records: Records, user: User) -> Iterator[tuple[IdentityProvider, GroupRole]]:
    """Yield the rules that give a user a role."""
    for login in user.logins:
        provider = records.find(IdentityProvider, login.provider)
        if provider is not None and login.groups:
            groups = frozenset(login.groups)
            for rule in provider.rules:
                if provider.group_key(rule.group) in groups and is_place(records, rule.tenant):
                    yield provider, rule


def is_place(records: Records, tenant: str) -> bool:
    """Return whether a role in a tenant, a cell or the whole cluster can still be held."""
    if is_cell_place(tenant):
        return tenant == ALL_CELLS or records.find(Cell, tenant) is not None
    return tenant in (WHOLE_CLUSTER, DEFAULT_TENANT) or records.find(Tenant, tenant) is not None


def needs_provider(account: Account) -> bool:
    """Return whether an account is that of a person who has only providers to log in with."""
    return isinstance(account, User) and bool(account.logins) and not account.password


def keys_stop_at(records: Records, account: Account, settings: SignOnSettings) -> datetime | None:
    """Return when an account's API keys stop, unless its person signs on again; None for never.

    A sign-on at a provider that was deleted counts for nothing.
    """
    if not isinstance(account, User) or not needs_provider(account):
        return None
    ends = (
        believed_until(login, settings)
        for login in account.logins
        if records.find(IdentityProvider, login.provider) is not None
    )
    return max(filter(None, ends), default=account.created_at)


def believed_until(login: ProviderLogin, settings: SignOnSettings) -> datetime | None:
    """Return until when a sign-on shows that a person is still with the company."""
    at = login.signed_on_at
    return None if at is None else at + timedelta(days=settings.key_days)


def _rank(role: Role | None) -> int:
    return RANKS.index(role) if role in RANKS else -1
