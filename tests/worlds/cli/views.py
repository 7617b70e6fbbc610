"""Shares the fixtures of ``tests/unit/cli/core/test_views.py``."""

from __future__ import annotations

CLUSTER = {
    "id": "cluster-1",
    "cell": "k3f9q2",
    "epoch": 1,
    "version": "0.1.0",
    "schema_level": 1,
    "leader": {
        "replica": "r1",
        "url": "https://10.88.0.1:8443",
        "term": "1.44",
        "since": "2026-11-20T11:59:00Z",
    },
    "replicas": [{"name": "r1", "url": "https://10.88.0.1:8443", "version": "0.1.0"}],
    "members": [
        {
            "endpoint": "127.0.0.1:2379",
            "reachable": True,
            "version": "3.4.23",
            "is_leader": True,
            "raft_term": 9,
            "revision": 4711,
            "db_size_bytes": 1536 * 1024,
            "db_in_use_bytes": 512 * 1024,
            "alarms": ["NOSPACE"],
            "problem": "",
        },
        {"endpoint": "127.0.0.1:2381", "reachable": False, "problem": "not connected"},
    ],
    "nodes": {"ready": 3, "silent": 0},
    "vms": 6,
    "revision": "r7",
}
