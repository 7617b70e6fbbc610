"""Shares the fixtures of ``tests/unit/cli/cluster/test_status.py``."""

from __future__ import annotations

from typing import Any

SUMMARY: dict[str, Any] = {
    "revision": "1.9.7",
    "vms": {"total": 7, "by_phase": {"pending": 2, "running": 5}, "waiting": 2},
    "nodes": {"total": 4, "ready": 3, "silent": 1, "off": 0, "cordoned": 0},
    "operations": {"open": 1, "failed_last_day": 2},
    "room": {
        "vcpus": {"capacity": 48, "allocated": 12},
        "memory_mib": {"capacity": 12288, "allocated": 10240},
        "pools": [{"name": "san", "capacity_gib": 500.0, "free_gib": 400.5, "shared": True}],
    },
    "largest_vm": {"vcpus": 4, "memory_mib": 2048, "node": "node-2", "node_name": "n2"},
    "can_lose_any_node": False,
    "cannot_lose": ["n1", "n3"],
}
