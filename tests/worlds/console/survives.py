"""Shares the fixtures of ``tests/console/core/test_survives.py``."""

from __future__ import annotations

from tests.console.served_world import ServedWorld


def vm_named(cell: ServedWorld, name: str) -> str:
    found = cell.call(cell.world.state.vm_id_by_name, "default", name)
    assert found is not None
    return found
