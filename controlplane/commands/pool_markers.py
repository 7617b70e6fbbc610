"""Records the identity of shared pools from what nodes report (decision 67)."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.model import Node
from shared.parts.inventory import PoolFacts
from shared.records.pools import Pool


def record_markers(transaction: Transaction, node: Node) -> None:
    """Give a node's shared pools a record, and the first marker that is reported for them.

    Agents verify only pools that have a record, so call this once the upgrade is finalized.
    """
    inventory, now = node.inventory, transaction.now
    if inventory is None or not inventory.manages_pools:
        return
    for facts in (facts for facts in inventory.pools if facts.shared):
        pool = before = transaction.by_name(Pool, facts.name)
        if pool is None and facts.name in inventory.configured_pools:
            pool_id = transaction.new_id("pool")
            pool = Pool(id=pool_id, name=facts.name, created_at=now, updated_at=now)
        if pool is None or pool.marker_id:
            continue
        # A report may still describe a deleted pool of the same name.
        if facts.pool_id == pool.id or facts.name in inventory.configured_pools:
            pool = replace(pool, mounted=pool.mounted or facts.mounted)
            if facts.marker_id and facts.mounted == pool.mounted and _is_free(transaction, facts):
                pool = replace(pool, marker_id=facts.marker_id)
        if pool != before:
            transaction.put(pool)


def _is_free(transaction: Transaction, facts: PoolFacts) -> bool:
    """Return whether no other pool owns a marker; a deleted pool leaves its marker behind."""
    return not any(
        pool.marker_id == facts.marker_id or (pool.name == facts.marker_pool and not pool.marker_id)
        for pool in transaction.all_of(Pool)
        if pool.name != facts.name
    )
