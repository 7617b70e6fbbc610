"""Defines what the leader tells and asks agents about storage pools."""

from __future__ import annotations

from msgspec import Struct

from shared.errors import FieldError
from shared.model import Term
from shared.parts.pools import STALL_FULL, STALL_UNRESPONSIVE, CephSource, PoolLimits
from shared.records.pools import Pool
from shared.text.open_enum import OpenEnum


class DesiredPool(Struct, frozen=True, kw_only=True, gc=False):
    """A ``Pool`` for one of its nodes. ``key`` is Ceph's, in Base64; nodes never store it."""

    id: str
    name: str
    directory: str = ""
    ceph: CephSource | None = None
    shared: bool = False
    limits: PoolLimits = PoolLimits()
    key: str = ""
    marker_id: str = ""
    mounted: bool = False

    def __repr__(self) -> str:
        return f"DesiredPool(name={self.name!r}, …)"  # the key stays out of logs


def desired_pool(pool: Pool, key: str) -> DesiredPool:
    fields = (field for field in DesiredPool.__struct_fields__ if field != "key")
    return DesiredPool(key=key, **{field: getattr(pool, field) for field in fields})


class DesiredPools(Struct, frozen=True, kw_only=True, tag="pools"):
    """All recorded pools of a node; sent before its VMs, and after each change."""

    term: Term
    pools: tuple[DesiredPool, ...]


class TryPool(Struct, frozen=True, kw_only=True, tag="try"):
    """Asks whether the node could use a pool; it leaves nothing behind."""

    pool: DesiredPool


class PoolTrial(Struct, frozen=True, kw_only=True):
    """``marker`` is the content of a marker that the storage already has."""

    errors: tuple[FieldError, ...] = ()
    capacity_gib: float = 0.0
    free_gib: float = 0.0
    marker: bytes = b""


class ListPool(Struct, frozen=True, kw_only=True, tag="list"):
    name: str


class ListedVolume(Struct, frozen=True, kw_only=True, gc=False):
    """``size_bytes`` is what a guest would see, and ``backing`` the name of the backing file."""

    name: str
    size_bytes: int
    used_bytes: int
    backing: str = ""
    # The id in the header of an encrypted file of a volume.
    key: str = ""


class PoolListing(Struct, frozen=True, kw_only=True):
    """A pool's largest volumes, without its marker; ``omitted`` counts the others."""

    volumes: tuple[ListedVolume, ...]
    omitted: int = 0


class CheckPool(Struct, frozen=True, kw_only=True, tag="check"):
    """Asks for a node's present ``PoolAccess`` to a shared pool."""

    name: str


class PoolAccess(OpenEnum):
    """A pool that ``works`` responds, and has its marker. A ``faulty`` one has another or none."""

    WORKS = "works"
    UNMARKED = "unmarked"
    FAULTY = "faulty"
    FULL = STALL_FULL
    UNRESPONSIVE = STALL_UNRESPONSIVE
    UNKNOWN = "unknown"


PoolQuery = TryPool | ListPool | CheckPool
