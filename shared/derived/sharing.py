"""Decides which tenants may use an object that is not their own."""

from __future__ import annotations

from shared.model import DEFAULT_TENANT
from shared.records.identity import Share

# The id of a storage pool's share, since a pool may have no record.
_POOL_PREFIX = "pool."


def may_use(tenant: str, owner: str, share: Share | None) -> bool:
    """Return whether a tenant may use an object; ``owner`` is empty if it is cluster-wide.

    Without a share, all tenants may use what belongs to the cluster or to the tenant ``default``.
    """
    if owner and owner == tenant:
        return True
    if share is None:
        return owner in ("", DEFAULT_TENANT)
    return tenant in share.tenants


def is_shared(owner: str, tenant: str) -> bool:
    """Return whether an object that a tenant uses is there for others too, and not just its own."""
    return owner != tenant or owner == DEFAULT_TENANT


def pool_id(name: str) -> str:
    """Return the id that stands for a storage pool in its share."""
    return f"{_POOL_PREFIX}{name}"


def pool_of(share_id: str) -> str:
    """Return the name of the storage pool that an id of ``pool_id`` stands for."""
    return share_id.removeprefix(_POOL_PREFIX)


def is_pool(share_id: str) -> bool:
    return share_id.startswith(_POOL_PREFIX)
