"""Defines the routes of the cluster's capacity."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.services.cluster import capacity
from controlplane.services.placement import fit

ROUTES: tuple[Route, ...] = (
    get(
        "/capacity",
        capacity.get_capacity,
        "Get free capacity, failover capacity, and the VMs waiting for capacity",
    ),
    post(
        "/capacity/fit",
        fit.fit_vms,
        "Count how many more VMs of one kind fit, now and after node failures",
    ),
)
