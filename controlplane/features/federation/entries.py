"""Makes the directory that the hub sends to one member."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from controlplane.commands.guard.holds import restore_hold
from controlplane.commands.identity.held_roles import roles_of, rules_of, strongest
from controlplane.features.federation.copies import provider_key
from controlplane.features.federation.directory import granted_in_cell, within_cell
from controlplane.features.federation.wire import DirectoryEntry, EntryKind, EntryLogin
from controlplane.state.cluster_state import ClusterState
from shared.records.federation import Cell
from shared.records.identity import ENABLED, WHOLE_CLUSTER, Role, ServiceAccount, Tenant, User
from shared.records.sign_on import GroupRole, IdentityProvider

Source = Tenant | User | ServiceAccount
# 96 bits: the digests tell versions apart, and prove nothing.
_DIGEST_LENGTH = 24


def entry_of(state: ClusterState, cell: Cell, source: Source, epoch: int) -> DirectoryEntry | None:
    """Return an entry without the secret of its second factor; None if the cell gets none."""
    entry = DirectoryEntry(
        id=source.id, kind=EntryKind.TENANT, name=source.name, description=source.description
    )
    if isinstance(source, Tenant):
        if cell.id not in source.cells:
            return None
        return _with_digest(replace(entry, reenabled=source.cells[cell.id] == epoch))
    roles = granted_in_cell(state, source, cell)
    if not roles:
        return None
    entry = replace(
        entry,
        enabled=not source.disabled,
        reenabled=source.granted_in.get(ENABLED) == epoch,
        roles=roles,
        regranted=within_cell(state, cell, _granted_in(state, source, epoch)),
    )
    if isinstance(source, ServiceAccount):
        tenant = source.tenant if source.tenant in roles else ""
        return _with_digest(replace(entry, kind=EntryKind.SERVICE_ACCOUNT, tenant=tenant))
    entry, factor = replace(entry, kind=EntryKind.USER), source.second_factor
    if restore_hold(state.cluster()):
        certain = within_cell(state, cell, strongest(source.roles, _rules_in(state, source, epoch)))
        entry = entry if certain == roles else replace(entry, certain=certain)
    if not shares_secrets(state, source):
        # A login without the second factor would be weaker than at the hub.
        return _with_digest(entry if factor else replace(entry, logins=_logins(state, source)))
    entry = replace(entry, password=source.password, logins=_logins(state, source))
    return _with_digest(entry, b"" if factor is None else factor.secret)


def shares_secrets(state: ClusterState, user: User) -> bool:
    """Return whether members get a user's password hash and second factor."""
    return roles_of(state, user).get(WHOLE_CLUSTER) is not Role.CLUSTER_ADMIN


def _granted_in(state: ClusterState, account: User | ServiceAccount, epoch: int) -> dict[str, Role]:
    """Return the roles that were granted in an epoch, directly or to a group."""
    roles = {
        place: role
        for place, role in account.roles.items()
        if account.granted_in.get(place) == epoch
    }
    return strongest(roles, _rules_in(state, account, epoch) if isinstance(account, User) else ())


def _rules_in(state: ClusterState, user: User, epoch: int) -> Iterator[GroupRole]:
    return (rule for _, rule in rules_of(state, user) if rule.granted_in == epoch)


def _logins(state: ClusterState, user: User) -> tuple[EntryLogin, ...]:
    return tuple(
        EntryLogin(provider=provider_key(provider), subject=login.subject)
        for login in user.logins
        if (provider := state.find(IdentityProvider, login.provider)) is not None
    )


def _with_digest(entry: DirectoryEntry, factor: bytes = b"") -> DirectoryEntry:
    content = msgspec.msgpack.encode(entry, order="deterministic") + factor
    return replace(entry, digest=hashlib.sha256(content).hexdigest()[:_DIGEST_LENGTH])
