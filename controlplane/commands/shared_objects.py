"""Finds the objects that a name means for a tenant: its own first, then those shared with it.

The current state and a transaction over it are searched alike. What a tenant may not use does not
exist for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol, TypeVar

from controlplane.state.cluster_state import name_of
from shared.derived.sharing import is_pool, may_use, pool_id
from shared.model import DEFAULT_TENANT, Node, Record
from shared.records.identity import Share
from shared.records.images import Image
from shared.records.networks import Network

R = TypeVar("R", bound=Record)


class Records(Protocol):
    """Source of records: the current state, or a transaction over it."""

    def find(self, kind: type[R], record_id: str) -> R | None: ...

    def named(self, kind: type[R], reference: str, tenant: str = "") -> R | None:
        """Return the record with a name or an id; cluster-scoped records have no tenant."""
        ...

    def shares(self) -> Iterable[Share]: ...


def usable(records: Records, kind: type[R], reference: str, tenant: str) -> R | None:
    """Return the record that a name or an id means for a tenant, if it may use one.

    Of several shared ones with the name, that of the tenant ``default`` comes first, then the
    oldest. ``kind`` is one that can be shared.
    """
    if is_of_cell(kind):
        return _if_usable(records, own_or_common(records, kind, reference, tenant), tenant)
    own = records.named(kind, reference, tenant)
    if own is not None:
        return own
    by_id = _if_usable(records, records.find(kind, reference), tenant)
    return by_id or next(_shared(records, kind, reference, tenant), None)


def is_of_cell(kind: type[Record]) -> bool:
    """Return whether a kind is cluster-scoped; networks are, except for overlay networks."""
    return kind is Network or "tenant" not in kind.__struct_fields__


def own_or_common(records: Records, kind: type[R], reference: str, tenant: str) -> R | None:
    """Return a tenant's record by name or id, or else a cluster-scoped one; ignore shares."""
    own = records.named(kind, reference, tenant)
    return records.named(kind, reference) if own is None and is_of_cell(kind) else own


def is_open_to(record: Record, tenant: str, share: Share | None) -> bool:
    """Return whether a tenant may use a record.

    Overlay networks and private images are for their owner alone. A trunk bypasses the shares and
    the anti-spoofing of the networks in its VLANs, so it is not open to all tenants by default.
    """
    owner = name_of(record)[1]
    if (owner and isinstance(record, Network)) or (isinstance(record, Image) and record.is_private):
        return owner == tenant
    if share is None and isinstance(record, Network) and record.trunk is not None:
        return tenant == DEFAULT_TENANT
    return may_use(tenant, owner, share)


def may_use_pool(records: Records, name: str, tenant: str) -> bool:
    return may_use(tenant, "", records.find(Share, pool_id(name)))


def _shared(records: Records, kind: type[R], name: str, tenant: str) -> Iterator[R]:
    """Yield the records of other tenants with a name that a tenant may use."""
    common = _if_usable(records, records.named(kind, name, DEFAULT_TENANT), tenant)
    if common is not None:
        yield common
    shared = (records.find(kind, share.id) for share in records.shares() if tenant in share.tenants)
    named = [record for record in shared if record is not None and name_of(record)[2] == name]
    # Oldest first. An updated image keeps its rank, or the name would pass to another tenant's.
    yield from sorted(named, key=lambda record: getattr(record, "first_build", "") or record.id)


def _if_usable(records: Records, record: R | None, tenant: str) -> R | None:
    if record is None:
        return None
    return record if is_open_to(record, tenant, records.find(Share, record.id)) else None


def placement_shares(records: Records) -> dict[str, Share]:
    """Return the shares of nodes and storage pools by their ids; the scheduler keeps to them."""
    return {
        share.id: share
        for share in records.shares()
        if is_pool(share.id) or records.find(Node, share.id) is not None
    }
