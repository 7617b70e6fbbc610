"""Makes this cluster a member of a hub, and ends that."""

from __future__ import annotations

from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.identity.accounts import has_administrator
from controlplane.commands.identity.held_roles import capped
from controlplane.commands.object_names import Records
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, require_level
from controlplane.features.federation.commands.labels import keep_labels
from controlplane.features.federation.copies import account_copy
from shared.errors import StateConflict, Unauthenticated
from shared.records.federation import (
    CELL_TOKEN,
    HUB_KEY,
    MEMBERSHIP,
    CellToken,
    HubCopy,
    HubKey,
    Membership,
)
from shared.records.identity import Role, Tenant

# Of the 126 writes that one transaction of etcd takes; the rest are for the request's own records.
WRITES_MAX = 110
NO_TOKEN = (
    "the join token is unknown, used, replaced or older than 15 minutes: create another one "
    "(novacron cell join-token)"
)


class CreateCellToken(Struct, frozen=True, kw_only=True, tag="create_cell_token"):
    """Stores the join token, which replaces any other. Raises StateConflict, UpgradeUnfinished."""

    token: CellToken
    by: Author

    def decide(self, transaction: Transaction) -> str:
        _check_may_join(transaction)
        transaction.put(self.token)
        transaction.audit("cluster.create_cell_token", _cluster_id(transaction), self.by)
        return self.token.id


class JoinHub(Struct, frozen=True, kw_only=True, tag="join_hub"):
    """Uses up the token whose digest is ``sha256``; the same join again changes nothing.

    Cap and shared tenants are the token's. Raises Unauthenticated, StateConflict.
    """

    sha256: str
    membership: Membership
    by: Author

    def decide(self, transaction: Transaction) -> str:
        known, new = transaction.find(Membership, MEMBERSHIP), self.membership
        if known and not known.leaving and (known.cell, known.public) == (new.cell, new.public):
            return MEMBERSHIP
        token = transaction.find(CellToken, CELL_TOKEN)
        if token is None or token.sha256 != self.sha256 or token.expires_at <= transaction.now:
            raise Unauthenticated(NO_TOKEN)
        _check_may_join(transaction)
        transaction.delete(CellToken, token.id)
        transaction.put(
            replace(new, at_most=token.at_most, same=token.same, created_at=transaction.now)
        )
        transaction.audit("cluster.join_hub", _cluster_id(transaction), self.by)
        transaction.event("cluster.hub_joined", _cluster_id(transaction), self.by, hub=new.hub_name)
        return MEMBERSHIP


class SetCap(Struct, frozen=True, kw_only=True, tag="set_cap"):
    """Changes the highest role of everybody from the hub, at once. Raises StateConflict."""

    at_most: Role
    by: Author

    def decide(self, transaction: Transaction) -> str:
        transaction.put(replace(membership_of(transaction), at_most=self.at_most))
        transaction.audit("cluster.set_cap", _cluster_id(transaction), self.by)
        return MEMBERSHIP


class NoteTrustedCas(Struct, frozen=True, kw_only=True, tag="note_trusted_cas"):
    """Records which CAs the hub trusts. Raises StateConflict, UpgradeUnfinished."""

    digest: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "replacing the CA of a cell")
        membership = membership_of(transaction)
        if membership.trusted_cas != self.digest:
            transaction.put(replace(membership, trusted_cas=self.digest))
        return MEMBERSHIP


class LeaveHub(Struct, frozen=True, kw_only=True, tag="leave_hub"):
    """Ends all rights from the hub, and releases the first copies. Raises StateConflict."""

    by: Author

    def decide(self, transaction: Transaction) -> str:
        membership = membership_of(transaction)
        if not membership.leaving:
            transaction.put(replace(membership, leaving=True))
            cluster_id = _cluster_id(transaction)
            transaction.audit("cluster.leave_hub", cluster_id, self.by)
            transaction.event("cluster.hub_left", cluster_id, self.by, hub=membership.hub_name)
        ReleaseCopies().decide(transaction)
        return MEMBERSHIP


class ReleaseCopies(Struct, frozen=True):
    """Makes some copies this cluster's own, accounts disabled; the last ends the membership."""

    def decide(self, transaction: Transaction) -> None:
        membership = transaction.find(Membership, MEMBERSHIP)
        if membership is None or not membership.leaving:
            return
        copies = list(islice(transaction.all_of(HubCopy), WRITES_MAX // 2))
        for copy in copies:
            transaction.delete(HubCopy, copy.id)
            if (tenant := transaction.find(Tenant, copy.local)) is not None:
                transaction.put(replace(tenant, hub_id=""))
            elif (account := account_copy(transaction, copy)) is not None:
                roles = capped(account.roles, membership.at_most)
                transaction.put(replace(account, hub_id="", disabled=True, roles=roles))
        if len(copies) < WRITES_MAX // 2:
            keep_labels(transaction, membership)
            transaction.delete(Membership, MEMBERSHIP)


def membership_of(records: Records) -> Membership:
    """Return this cluster's membership. Raises StateConflict."""
    membership = records.find(Membership, MEMBERSHIP)
    if membership is None:
        raise StateConflict("this cluster is not a member of a federation")
    return membership


def _check_may_join(transaction: Transaction) -> None:
    require_level(transaction, TOPOLOGY_LEVEL, "federation")
    if (membership := transaction.find(Membership, MEMBERSHIP)) is not None:
        raise StateConflict(
            f"this cluster is a member of the hub {membership.hub_name}, and can have only one: "
            "run novacron cell leave first"
        )
    if transaction.find(HubKey, HUB_KEY) is not None:
        raise StateConflict(
            "this cluster is a hub, so it cannot join another one: remove its cells and then "
            "itself first (novacron cell rm)"
        )
    if not has_administrator(transaction):
        raise StateConflict(
            "a cell needs an administrator of its own: first give a user with a password the role "
            "cluster-admin"
        )


def _cluster_id(transaction: Transaction) -> str:
    cluster = transaction.cluster()
    assert cluster is not None, "a request was authenticated"
    return cluster.id
