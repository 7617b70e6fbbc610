"""Chooses the number that marks a network's or a router's packets in the tunnels between nodes."""

from __future__ import annotations

import hashlib
from collections.abc import Container

from controlplane.commands.transaction import Transaction
from shared.records.network.routers import Router
from shared.records.networks import Network

# Geneve has 24 bits, of which OVN keeps the highest 65,536 values for itself.
TUNNEL_KEY_MAX = 16_711_679


def free_tunnel_key(transaction: Transaction, record_id: str) -> int:
    """Return a key that no network and no router has."""
    parts = (network.ovn or network.outside for network in transaction.all_of(Network))
    used_keys = {part.key for part in parts if part is not None}
    return tunnel_key(record_id, used_keys | {router.key for router in transaction.all_of(Router)})


def tunnel_key(network_id: str, used_keys: Container[int]) -> int:
    """Return a key for a new network that is none of ``used_keys``.

    A node that is cut off keeps the flows of a deleted network. If the next network got its key,
    as it would from a counter or as the lowest free one, packets could reach another tenant. A
    hash of the id makes that unlikely, and needs no memory that a restore could set back.
    """
    digest = hashlib.sha256(network_id.encode()).digest()
    key = int.from_bytes(digest[:8], "big") % TUNNEL_KEY_MAX + 1
    while key in used_keys:
        key = key % TUNNEL_KEY_MAX + 1
    return key
