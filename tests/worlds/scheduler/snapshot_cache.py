"""Shares the fixtures of ``tests/unit/core/scheduler/test_snapshot_cache.py``."""

from __future__ import annotations


class Trusting:
    """Agents' sessions in which every node is connected."""

    def trusts(self, node_id: str) -> bool:
        return True

    def on_trust_change(self, observer: object) -> None:
        pass
