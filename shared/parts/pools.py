"""Defines where a storage pool keeps its volumes, and how full it may get."""

from __future__ import annotations

from msgspec import Struct

OVERCOMMIT_MAX = 20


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
