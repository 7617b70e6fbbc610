"""Defines what hub and member send each other to join, and to copy the directory."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Mapping
from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from controlplane.outbound.cells.port import CellId
from shared.model import DEFAULT_TENANT
from shared.records.federation import DirectoryNumber
from shared.records.identity import Role
from shared.text.names import Labels, Name, OneLine

Id = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,63}$")]
Release = Annotated[str, Meta(pattern=r"^[0-9]{1,4}\.[0-9]{1,4}\.[0-9a-z.+-]{1,20}$")]
Secret = Annotated[str, Meta(min_length=1, max_length=80)]
# A bundle has two certificates of less than 1 KiB.
CaBundle = Annotated[str, Meta(max_length=16 * 1024)]
# An entry takes four writes, and an etcd transaction allows at most 126.
ENTRIES_MAX = 25
# Enough to recognize the VMs in a message.
STRANDED_NAMES_MAX = 10
# Follows a digest in an inventory: the entry is current, but the cell must apply it again.
STALE = "~"


class Cap(enum.StrEnum):
    """The highest role that anybody from the hub has in a cell."""

    VIEWER = "viewer"
    OPERATOR = "operator"
    CLUSTER_ADMIN = "cluster-admin"


class EntryKind(enum.StrEnum):
    TENANT = "tenant"
    USER = "user"
    SERVICE_ACCOUNT = "service-account"


class EntryLogin(Struct, frozen=True, kw_only=True):
    """A user's ``subject`` at a provider, which ``provider`` describes alike in every cell."""

    provider: str
    subject: str


class DirectoryEntry(Struct, frozen=True, kw_only=True):
    """A tenant or account of the hub. ``roles`` are by tenant id, or "" for the whole cell.

    ``regranted`` and ``reenabled`` were given since the hub's last restore. ``tenant`` manages a
    service account. ``password`` is a hash, and ``secret`` that of the second factor.

    ``certain`` are the roles without the group rules of a restored backup that awaits its review.
    A member lets no role rise above them.
    """

    id: Id
    kind: EntryKind
    name: Name
    description: str = ""
    digest: str = ""
    enabled: bool = True
    reenabled: bool = False
    roles: dict[str, Role] = {}
    regranted: dict[str, Role] = {}
    tenant: str = ""
    password: str = ""
    secret: str = ""
    logins: tuple[EntryLogin, ...] = ()
    certain: dict[str, Role] | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"DirectoryEntry({self.id!r}, ...)"  # secrets stay out of logs


class DirectoryBatch(Struct, frozen=True, kw_only=True):
    """A part of the directory with a ``number``; ``withdrawn`` are ids that it no longer has."""

    number: DirectoryNumber
    name: Name
    hub_name: Name
    labels: Labels = {}
    withdrawn: Annotated[tuple[Id, ...], Meta(max_length=ENTRIES_MAX)] = ()
    entries: Annotated[tuple[DirectoryEntry, ...], Meta(max_length=ENTRIES_MAX)] = ()


class BatchResult(Struct, frozen=True, kw_only=True):
    """``applied``: how many of the withdrawn ids, then entries, fitted into one transaction.

    An empty batch gets the ``inventory``: the digest of each entry that the cell has.
    ``takes_certain``: all its replicas know that field of an entry, which release 0.7 refuses.
    """

    applied: int
    inventory: dict[str, str]
    takes_certain: bool = False


class MembershipView(Struct, frozen=True, kw_only=True):
    """This cluster as a member. ``digest`` identifies the directory that it has.

    ``withheld`` has, by the hub's account ids, the accepted roles where the hub grants more.
    ``ca`` has this cluster's CA certificates (PEM). ``ca_pending``: it has a new CA, and the hub
    has not confirmed that it trusts both.
    """

    name: Name
    hub_name: Name
    hub_cell_id: CellId
    labels: Labels
    at_most: Cap
    created_at: datetime
    leaving: bool
    release: Release
    digest: str
    withheld: dict[str, dict[str, Role]]
    ca: CaBundle = ""
    ca_pending: bool = False


class TrustedCas(Struct, frozen=True, kw_only=True):
    """The CA certificates (PEM) that the hub has stored for a cell."""

    ca: CaBundle


class TenantMap(Struct, frozen=True, kw_only=True):
    """The hub's id of each tenant that it shares with this cell, by the tenant's id here.

    ``names`` has the names of all tenants here, for the hub's lists. ``owned`` has the kinds of
    objects that the tenant in ``owned_by`` has here, such as ``vm``; null if none was asked about.
    """

    tenants: dict[str, str]
    names: dict[str, str] = {}
    owned: tuple[str, ...] | None = None


class CellLabels(Struct, frozen=True, kw_only=True):
    """What rules read as ``cell``. ``name`` is empty if the cluster was never in a federation."""

    name: Annotated[str, Meta(max_length=63)]
    labels: Labels


class StrandedVms(Struct, frozen=True, kw_only=True):
    """The VMs to which a placement rule would refuse every node; ``names`` has the first ones."""

    count: int
    names: Annotated[tuple[OneLine, ...], Meta(max_length=STRANDED_NAMES_MAX)]


class OfferRequest(Struct, frozen=True, kw_only=True):
    """The ``secret`` of a cell's join token."""

    secret: Secret

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"  # the secret stays out of logs


class JoinRequest(OfferRequest, frozen=True, kw_only=True):
    """``cell`` is the id of the cell's record at the hub, and ``public`` the hub's key in hex."""

    cell: Id
    name: Name
    labels: Labels = {}
    hub_cell_id: CellId
    hub_name: Name
    public: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}$")]


class JoinResult(Struct, frozen=True, kw_only=True):
    release: Release


class Offer(JoinResult, frozen=True, kw_only=True):
    """What a join token offers, and the names that are taken in its cell.

    ``needed_labels`` are the cell's own labels, if some of its VMs get no node without them.
    """

    cell_id: CellId
    at_most: Cap
    same: tuple[Name, ...]
    tenants: tuple[OneLine, ...]
    users: tuple[OneLine, ...]
    needed_labels: Labels = {}


def is_tenant_id(hub_id: str) -> bool:
    return hub_id == DEFAULT_TENANT or hub_id.startswith(f"{EntryKind.TENANT}-")


def directory_digest(digests: Mapping[str, str], batch: DirectoryBatch | MembershipView) -> str:
    """Return what identifies a whole directory, given its entries' digests by id."""
    names = (batch.name, batch.hub_name, sorted(batch.labels.items()))
    return hashlib.sha256(repr((names, sorted(digests.values()))).encode()).hexdigest()
