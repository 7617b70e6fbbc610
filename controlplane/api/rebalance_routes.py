"""Defines the routes of rebalancing."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.services.context import Permission
from controlplane.services.rebalance import rebalances

ROUTES: tuple[Route, ...] = (
    get("/rebalances", rebalances.list_rebalances, "List rebalancings, newest first"),
    get("/rebalances/{rebalance}", rebalances.get_rebalance, "Get a rebalancing with its moves"),
    post(
        "/rebalances",
        rebalances.rebalance,
        "Move VMs to repair broken rules and even the load out, or to make room for one",
        plan=rebalances.plan_rebalance,
        or_permission=Permission.NODES_READ,
    ),
)
