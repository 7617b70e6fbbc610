"""Finds the shares, caps and memberships of cells that were withdrawn since a backup. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from controlplane.cluster_backup.lookups import (
    ABRIDGED,
    Items,
    changes_of,
    has_action,
    lower_role,
    records_in,
)
from controlplane.commands.shared_objects import is_open_to
from shared.derived.sharing import is_pool, may_use, pool_of
from shared.model import DEFAULT_TENANT, Node, Record
from shared.records.cluster import Cluster
from shared.records.federation import MEMBERSHIP, Cell, CellState, Membership
from shared.records.flavors import Flavor
from shared.records.history_entries import AuditRecord
from shared.records.identity import Share, Tenant
from shared.records.images import Image
from shared.records.networks import Network
from shared.records.templates import Template

_Audited = Mapping[str, Sequence[AuditRecord]]

# VMs may find no place to restart until a person repeats the grants of these.
_OF_PLACEMENT = ("node.share", "pool.share")
_SHARES = ("flavor.share", "image.share", "network.share", "template.share", *_OF_PLACEMENT)
ACTIONS = (*_SHARES, "cluster.set_cap", "cluster.leave_hub", "cell.change", "cell.delete")
# Stands for the tenants that are created later, to which an object without a share may be open.
_ANY_TENANT = "*"
_WIDENED = "it lacks newer tenants, whose VMs may find no place to restart: share it again"
_CELL_REMOVED = "it was removed: run novacron cell leave there if it is still a member"


class Withdrawal(Struct, frozen=True):
    """A record to write or a key to delete, and in ``doubt`` what is left to a person.

    ``newer_node`` is written too: without a record, it would join with a new id and no share.
    """

    name: str
    record: Record | None = None
    deleted_key: str = ""
    doubt: str = ""
    newer_node: Node | None = None


def since_backup(items: Items, by_id: _Audited, removed: Container[str]) -> Iterator[Withdrawal]:
    """Yield the withdrawals in later audit records, which are listed by their objects.

    ``removed`` are the ids of the nodes that were removed since.
    """
    yield from _of_shares(items, by_id, removed)
    of_cluster = [
        entry for _, cluster in records_in(items, Cluster) for entry in by_id.get(cluster.id, ())
    ]
    for key, record in records_in(items, Membership, Cell):
        if isinstance(record, Membership):
            yield from _of_membership(record, of_cluster)
        elif isinstance(record, Cell) and _was_removed(record, by_id.get(record.id, ())):
            # As by `cell rm --force`: it may have joined again, and must not be told to leave.
            yield Withdrawal(f"cell {record.name}", deleted_key=key, doubt=_CELL_REMOVED)


def _of_shares(items: Items, by_id: _Audited, removed: Container[str]) -> Iterator[Withdrawal]:
    shares = {it.id: it for _, it in records_in(items, Share) if isinstance(it, Share)}
    objects = {it.id: it for _, it in records_in(items, Flavor, Image, Network, Node, Template)}
    nodes = {it.name: it for it in objects.values() if isinstance(it, Node)}
    tenants = sorted({DEFAULT_TENANT, *(it.id for _, it in records_in(items, Tenant))})
    for object_id, audited in by_id.items():
        last, record, newer = audited[-1], objects.get(object_id), None
        if last.action not in _SHARES or (record is None and object_id in removed):
            continue
        if record is None and last.action == "node.share" and last.name:
            # A node that has joined again, with a new id, continues the record with its name.
            record = node = nodes.setdefault(last.name, _newer_node(last))
            newer = None if node.id in objects else node
        if record is not None or is_pool(object_id):
            share_id = object_id if record is None else record.id
            found = _of_share(record, share_id, shares.get(share_id), audited, tenants)
            yield found if found.record is None else replace(found, newer_node=newer)


def _newer_node(entry: AuditRecord) -> Node:
    """Return a node of which only the name is known. The restore waits for it too."""
    at = entry.at
    return Node(id=entry.object, name=entry.name, created_at=at, updated_at=at, state_since=at)


def _of_share(
    record: Record | None,
    share_id: str,
    old: Share | None,
    audited: Sequence[AuditRecord],
    tenants: Sequence[str],
) -> Withdrawal:
    last, changes = audited[-1], changes_of(audited, "tenants")
    name = f"share of {last.action.partition('.')[0]} {getattr(record, 'name', pool_of(share_id))}"
    # A template's audit record has no changes if its private images were shared with it.
    is_undescribed = isinstance(record, Template) and not last.changes
    if is_undescribed or any(isinstance(after, str) for _, after in changes[-1:]):
        return Withdrawal(name, doubt=ABRIDGED)
    if not changes:
        return Withdrawal(name)
    after = changes[-1][1]
    later = Share(id=share_id, tenants=tuple(after)) if isinstance(after, list) else None
    everyone = {*tenants, *(later.tenants if later else ())}
    common = _common_share(record, old, later, tenants)
    is_wider = last.action in _OF_PLACEMENT and any(
        _may_use(record, it, later) and not _may_use(record, it, common or old) for it in everyone
    )
    return Withdrawal(name, common, doubt=_WIDENED if is_wider else "")


def _common_share(
    record: Record | None, old: Share | None, later: Share | None, tenants: Sequence[str]
) -> Share | None:
    """Return a share for the ``tenants`` that both shares admit; None if none has lost access."""
    share = old or later
    if share is None:
        return None
    may = partial(_may_use, record)
    lost = [it for it in (*tenants, _ANY_TENANT) if may(it, old) and not may(it, later)]
    kept = (it for it in share.tenants if it in tenants and may(it, old) and may(it, later))
    return replace(share, tenants=tuple(kept)) if lost else None


def _may_use(record: Record | None, tenant: str, share: Share | None) -> bool:
    return may_use(tenant, "", share) if record is None else is_open_to(record, tenant, share)


def _of_membership(old: Membership, audited: Sequence[AuditRecord]) -> Iterator[Withdrawal]:
    """Yield a member's lower cap, or its leaving, which the leader then completes."""
    caps = [entry for entry in audited if entry.action == "cluster.set_cap"]
    new = replace(old, leaving=old.leaving or has_action(audited, "cluster.leave_hub"))
    for _, after in changes_of(caps, "at_most", MEMBERSHIP)[-1:]:
        new = replace(new, at_most=lower_role(old.at_most, after) or old.at_most)
    if new != old:
        yield Withdrawal(
            f"{'membership in' if new.leaving else 'rights of'} hub {old.hub_name}", new
        )


def _was_removed(cell: Cell, audited: Sequence[AuditRecord]) -> bool:
    is_leaving = any(after == CellState.LEAVING.value for _, after in changes_of(audited, "state"))
    return not cell.is_hub and (is_leaving or has_action(audited, "cell.delete"))
