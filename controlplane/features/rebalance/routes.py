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
        "Move VMs to repair broken rules and even the load out, or to make room for one",
        plan=services.plan_rebalance,
        or_permission=Permission.NODES_READ,
    ),
)
