"""Shares the fixtures of ``tests/unit/core/services/spec/test_hardware.py``."""

from __future__ import annotations

from typing import Any

from tests.worlds.api.world import new_vm


def order(**fields: Any) -> dict[str, Any]:
    new = new_vm("web-2")
    return new | {"spec": new["spec"] | fields}
