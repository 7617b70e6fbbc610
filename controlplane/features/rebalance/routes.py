"""Defines the routes of rebalancing."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.features.rebalance import services
from controlplane.services.context import Permission

ROUTES: tuple[Route, ...] = (
    get("/rebalances", services.list_rebalances, "List rebalancings, newest first"),
    get("/rebalances/{rebalance}", services.get_rebalance, "Get a rebalancing with its moves"),
    post(
        "/rebalances",
        services.rebalance,
        "Migrate VMs to fix rule violations and balance load, or to free capacity for one VM",
        plan=services.plan_rebalance,
        or_permission=Permission.NODES_READ,
    ),
)
