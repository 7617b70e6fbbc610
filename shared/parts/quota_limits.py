"""Defines the limits of a tenant's quota."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

Limit = Annotated[int, Meta(ge=0, le=2**53 - 1)]


class Quota(Struct, frozen=True, kw_only=True, gc=False):
    """A tenant's resource limits; None for no limit.

    ``disk_gib`` counts the disks of VMs, running or not, their standbys, and volumes. ``addresses``
    are those that the cluster's networks have assigned. ``networks`` are the tenant's overlay
    networks, whose addresses do not count. Neither does the security group ``default``.
    """

    vms: Limit | None = None
    vcpus: Limit | None = None
    memory_mib: Limit | None = None
    disk_gib: Limit | None = None
    volumes: Limit | None = None
    snapshots: Limit | None = None
    addresses: Limit | None = None
    api_keys: Limit | None = None
    networks: Limit | None = None
    security_groups: Limit | None = None
    routers: Limit | None = None
    floating_ips: Limit | None = None
    load_balancers: Limit | None = None
