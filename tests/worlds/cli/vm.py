"""Shares the fixtures of ``tests/unit/cli/vm/test_vm.py``."""

from __future__ import annotations

PLAN = {
    "node": "node-1",
    "node_name": "n1",
    "candidates": [
        {
            "node": "node-2",
            "node_name": "n2",
            "fits": False,
            "score": 0.0,
            "reasons": [{"code": "insufficient_memory", "message": "has 1 GiB, needs 2 GiB"}],
            "scores": {},
        },
        {
            "node": "node-1",
            "node_name": "n1",
            "fits": True,
            "score": 0.75,
            "reasons": [],
            "scores": {"free_memory": 0.5},
        },
    ],
    "refusals": {"insufficient_memory": 1},
    "revision": "r7",
}
NO_PLAN = {
    **PLAN,
    "node": None,
    "node_name": None,
    "candidates": [PLAN["candidates"][0]],  # type: ignore[index]
}
