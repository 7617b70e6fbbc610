"""Shares the fixtures of ``tests/unit/cli/resources/test_capacity.py``."""

from __future__ import annotations

from typing import Any

from tests.worlds.cli.status import SUMMARY

WHY = "no other node can run it: insufficient_memory"
CAPACITY: dict[str, Any] = {
    "at": "2026-12-20T15:00:00Z",
    "room": SUMMARY["room"],
    "largest_vm": SUMMARY["largest_vm"],
    "cannot_lose": [
        {
            "node": "node-1",
            "node_name": "n1",
            "vms": [{"name": "db", "reason": WHY}],
            "vm_count": 3,
        },
        {"node": "node-3", "node_name": "n3", "vms": [], "vm_count": 1},
    ],
    "cannot_lose_count": 2,
    "waiting": [
        {
            "name": "web-1",
            "priority": 5,
            "vcpus": 2,
            "memory_mib": 4096,
            "since": "2026-12-20T15:00:00Z",
            "reason": "no node can run the VM: insufficient_memory",
        }
    ],
    "waiting_count": 8,
}
