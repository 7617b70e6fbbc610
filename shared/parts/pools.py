"""Defines where a storage pool keeps its volumes, and how full it may get."""

from __future__ import annotations

from msgspec import Struct

OVERCOMMIT_MAX = 20
# Copies leave at least this much of any pool to running guests.
COPY_RESERVE_GIB = 2
# So do new disks in an overcommitted pool; in a small pool, they leave this fraction of its size.
_SMALL_POOL_RESERVE = 0.1
# Why guests wait for their I/O in a pool. Only Ceph blocks writes while it is full.
STALL_UNRESPONSIVE, STALL_FULL = "unresponsive", "full"
# Outlasts the restart of a switch, and the failover of an NFS server.
ACCESS_LOSS_AFTER_S = 180
# Purging begins this far above a pool's reserve: a tenth of its size, within these bounds. The
# upper one is what guests write in two minutes at 1 GiB/s.
MARGIN_FRACTION, MARGIN_MIN_GIB, MARGIN_MAX_GIB = 0.1, 1.0, 128.0


class CephSource(Struct, frozen=True, kw_only=True, gc=False):
    """A pool of a Ceph cluster. ``monitors`` are ``HOST``, ``HOST:PORT`` or ``[IPV6]:PORT``.

    ``user`` is without the prefix ``client.``.
    """

    monitors: tuple[str, ...]
    pool: str
    user: str


class PoolLimits(Struct, frozen=True, kw_only=True, gc=False):
    """Disk sizes may add up to ``overcommit`` times the pool's size.

    New disks and copies must leave ``keep_free_percent`` of that size free.
    """

    overcommit: float = 1.0
    keep_free_percent: float = 0.0

    @property
    def is_overcommitted(self) -> bool:
        return self.overcommit > 1

    def keep_free_gib(self, size_gib: float) -> float:
        """Return the free space below which a pool of this size gets no new disks."""
        least_gib = min(COPY_RESERVE_GIB, size_gib * _SMALL_POOL_RESERVE)
        return max(
            size_gib * self.keep_free_percent / 100, least_gib if self.is_overcommitted else 0
        )

    def copy_reserve_gib(self, size_gib: float) -> float:
        """Return the space that copies leave free in a pool of this size."""
        return max(self.keep_free_gib(size_gib), COPY_RESERVE_GIB)

    def purge_below_gib(self, size_gib: float) -> float:
        """Return the free space below which a pool keeps no deleted or replaced disks."""
        margin_gib = min(max(size_gib * MARGIN_FRACTION, MARGIN_MIN_GIB), MARGIN_MAX_GIB)
        return self.copy_reserve_gib(size_gib) + margin_gib


DEFAULT_LIMITS = PoolLimits()
