"""Decides what a member accepts of the hub's directory, and reports what it has. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from itertools import count

from msgspec import UNSET
from msgspec.structs import replace

from controlplane.commands.object_names import Records
from controlplane.features.federation.wire import STALE, DirectoryEntry
from controlplane.state.cluster_state import ClusterState
from shared.records.federation import HubCopy
from shared.records.identity import (
    ENABLED,
    RANKS,
    WHOLE_CLUSTER,
    Role,
    ServiceAccount,
    Tenant,
    User,
)
from shared.records.sign_on import IdentityProvider

NAME_MAX = 63
# Follows a place in ``HubCopy.ended_in``: the role ended because its tenant is no longer shared.
_WITH_TENANT = "/tenant"


def accept(records: Records, copy: HubCopy, entry: DirectoryEntry, epoch: int) -> HubCopy:
    """Return what a member knows after an entry of the hub's ``epoch``.

    What ended in an earlier epoch does not rise again unless it was granted in this one: a restored
    hub has forgotten the end. A role that is not certain stays, but does not rise.
    """
    roles, ended_in = {}, dict(copy.ended_in)
    for place in dict.fromkeys((*copy.roles, *entry.roles)):
        had, rank = _rank(copy.roles.get(place)), _rank(entry.roles.get(place))
        if _has_ended_before(records, ended_in, place, epoch):
            rank = min(rank, max(had, _rank(entry.regranted.get(place))))
        if entry.certain is not UNSET:
            rank = min(rank, max(had, _rank(entry.certain.get(place))))
        if rank < had:
            is_shared = local_place(records, place) is not None
            ended_in[place if is_shared else place + _WITH_TENANT] = epoch
        if rank >= 0:
            roles[place] = RANKS[rank]
    may_enable = copy.enabled or entry.reenabled or ended_in.get(ENABLED, epoch) == epoch
    if not entry.enabled and (copy.enabled or ENABLED not in ended_in):
        ended_in[ENABLED] = epoch
    enabled = entry.enabled and may_enable
    is_held = enabled != entry.enabled or _in_effect(records, roles) != entry.roles
    if enabled and not copy.enabled:
        copy = replace(copy, enabled_in=epoch)
    return replace(
        copy, digest=entry.digest, enabled=enabled, roles=roles, ended_in=ended_in, is_held=is_held
    )


def _has_ended_before(records: Records, ended_in: dict[str, int], place: str, epoch: int) -> bool:
    """Return whether a role ended before the hub's last restore.

    One that ended with its tenant returns if the tenant is shared again after the restore. If that
    happened before, without the role, then the role was revoked meanwhile.
    """
    tenant = records.find(HubCopy, place)
    was_shared = tenant is not None and tenant.enabled and tenant.enabled_in < epoch
    notes = (place, place + _WITH_TENANT) if was_shared else (place,)
    return any(ended_in.get(note, epoch) < epoch for note in notes)


def local_place(records: Records, place: str) -> str | None:
    """Return where a role in one of the hub's tenants counts here; None for nowhere."""
    if place == WHOLE_CLUSTER:
        return place
    copy = records.find(HubCopy, place)
    tenant = records.find(Tenant, copy.local) if copy is not None and copy.enabled else None
    return None if tenant is None else tenant.id


def local_roles(records: Records, copy: HubCopy) -> dict[str, Role]:
    translated = ((local_place(records, place), role) for place, role in copy.roles.items())
    return {place: role for place, role in translated if place is not None}


def account_copy(records: Records, copy: HubCopy) -> User | ServiceAccount | None:
    return records.find(User, copy.local) or records.find(ServiceAccount, copy.local)


def inventory(state: ClusterState) -> dict[str, str]:
    """Return the digest of each entry, marked STALE if its copy no longer follows from it."""
    providers = providers_digest(stored.record for stored in state.all_of(IdentityProvider))
    copies = (stored.record for stored in state.all_of(HubCopy))
    return {
        copy.id: copy.digest + (STALE if _is_stale(state, copy, providers) else "")
        for copy in copies
        if copy.digest
    }


def withheld(state: ClusterState) -> dict[str, dict[str, Role]]:
    """Return the roles in effect of the accounts that have less here than the hub grants."""
    copies = (stored.record for stored in state.all_of(HubCopy))
    return {
        copy.id: _in_effect(state, copy.roles) if copy.enabled and not copy.disabled_here else {}
        for copy in copies
        if copy.digest and (copy.is_held or copy.disabled_here)
    }


def provider_key(provider: IdentityProvider) -> str:
    """Return what is equal for providers in two cells at which a subject is the same person."""
    directory = provider.directory
    if directory is None:
        return f"{provider.issuer} {provider.subject_claim}"
    return f"ldap {directory.base.casefold()}"


def providers_digest(providers: Iterable[IdentityProvider]) -> str:
    known = sorted((provider.id, provider_key(provider)) for provider in providers)
    return hashlib.sha256(repr(known).encode()).hexdigest()[:16]


def copy_names(name: str, hub_name: str) -> Iterator[str]:
    """Yield the names that a copy may have, the best first: ada, ada.berlin, ada.berlin2, ..."""
    yield name
    for number in count(1):
        suffix = f".{hub_name[: NAME_MAX // 2].rstrip('.-')}{number if number > 1 else ''}"
        yield name[: NAME_MAX - len(suffix)].rstrip(".-") + suffix


def _is_stale(state: ClusterState, copy: HubCopy, providers: str) -> bool:
    if not copy.roles:
        # A tenant that was deleted here is created again.
        return copy.enabled and bool(copy.local) and state.find(Tenant, copy.local) is None
    account = account_copy(state, copy)
    roles = {} if account is None else account.roles
    return roles != local_roles(state, copy) or copy.providers not in ("", providers)


def _in_effect(records: Records, roles: dict[str, Role]) -> dict[str, Role]:
    return {place: role for place, role in roles.items() if local_place(records, place) is not None}


def _rank(role: Role | None) -> int:
    return RANKS.index(role) if role in RANKS else -1
