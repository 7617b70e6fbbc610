"""Indexes the IP addresses that nodes report, so that no allocation has to read all nodes."""

from __future__ import annotations

from collections import Counter

from shared.model import Node, Record


class NodeAddresses:
    def __init__(self) -> None:
        # Several nodes can have one address, such as that of libvirt's default network.
        self._counts: Counter[str] = Counter()

    def __contains__(self, address: str) -> bool:
        return address in self._counts

    def note(self, before: Record | None, after: Record | None) -> None:
        old, new = _addresses(before), _addresses(after)
        if old == new:
            return
        self._counts.update(new)
        for address in old:
            self._counts[address] -= 1
            if not self._counts[address]:
                del self._counts[address]


def _addresses(node: Record | None) -> tuple[str, ...]:
    return node.inventory.addresses if isinstance(node, Node) and node.inventory else ()
