"""Gives a ``World`` nodes that manage pools, and answers their pool queries."""

from __future__ import annotations

import base64
import struct
from typing import Any

from msgspec.structs import replace

from shared.errors import FieldError, NodeUnreachable
from shared.messages.pools import ListedVolume, ListPool, PoolListing, PoolQuery, PoolTrial
from shared.parts.inventory import PoolFacts
from shared.runtime.codec import pack, unpack


def ceph_key(secret: bytes) -> str:
    header = struct.pack("<HIIH", len(secret) // 16, 1_700_000_000, 0, len(secret))
    return base64.b64encode(header + secret).decode()


# A key with slashes and plus signs, and one of the 256 bits that newer Ceph releases use.
KEY, OTHER_KEY = ceph_key(b"\xfb\xff" * 8), ceph_key(b"b" * 32)
MANAGING: dict[str, Any] = {
    "manages_pools": True,
    "pool_roots": ("/tank",),
    "configured_pools": {"default": "/tank/libvirt/images"},
    "disk_leases": True,
}


class PoolNodes:
    """Ceph accepts only ``key``. ``files`` are by node name; a node without an entry hangs."""

    def __init__(self) -> None:
        self.key = KEY
        self.marker = b""
        self.files: dict[str, list[ListedVolume]] = {"n1": [], "n2": []}

    def answer(self, node_name: str, payload: bytes) -> bytes:
        if node_name not in self.files:
            raise NodeUnreachable(f"{node_name} did not respond in 10 s")
        question = unpack(payload, PoolQuery)
        if isinstance(question, ListPool):
            return pack(PoolListing(volumes=tuple(self.files[node_name])))
        if question.pool.ceph is not None and question.pool.key != self.key:
            return pack(PoolTrial(errors=(FieldError("/key", "refused", "Ceph refused the key"),)))
        return pack(PoolTrial(capacity_gib=500, free_gib=400, marker=self.marker))


def report(world: Any, node_id: str, pool: str, shared: bool = False, **changes: Any) -> None:
    """Have a node report one more pool."""
    node = world.state.nodes[node_id].record
    facts = PoolFacts(name=pool, capacity_gib=500, free_gib=400, shared=shared)
    inventory = replace(node.inventory, pools=(*node.inventory.pools, facts), **changes)
    world.state.put(replace(node, inventory=inventory), world.state.revision)
