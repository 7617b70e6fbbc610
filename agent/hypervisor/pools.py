"""Defines the port to a node's storage pools as a whole. Methods raise HypervisorError."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from shared.messages.pools import DesiredPool, PoolTrial


class NodePools(Protocol):
    async def configure(self, pools: Sequence[DesiredPool]) -> None:
        """Use these pools besides those of the node's configuration; waits for no storage.

        A pool that is left out is no longer offered, and keeps its volumes.
        """
        ...

    async def try_pool(self, pool: DesiredPool) -> PoolTrial: ...

    async def read_marker(self, pool: str) -> bytes | None:
        """Return a pool's marker; None if it has none. Raises PoolSilent if that is unknown."""
        ...

    async def create_marker(self, pool: str, content: bytes) -> None:
        """Write a pool's marker, unless it has one."""
        ...
