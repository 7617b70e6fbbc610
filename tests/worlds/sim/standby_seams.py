"""Shares the fixtures of ``tests/sim/features/test_standby_seams.py``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.sim.components.node import SimNode


@contextmanager
def unmounted(node: SimNode) -> Iterator[None]:
    """Have a node's local pool be an empty directory."""
    volumes = node.state.storage.pools["default"]
    hidden = dict(volumes)
    volumes.clear()
    yield
    volumes.update(hidden)
