"""Defines the routes that read all cells of a federation at once."""

from __future__ import annotations

from functools import partial

from controlplane.api.route import Route, get
from controlplane.features.federation.services import fan_out, global_lists

_get = partial(get, all_cells=True)

ROUTES: tuple[Route, ...] = (
    _get("/federation/vms", global_lists.list_vms, "List or search the VMs of all cells"),
    _get("/federation/nodes", global_lists.list_nodes, "List or search the nodes of all cells"),
    _get("/federation/alerts", global_lists.list_alerts, "List the alerts of all cells"),
    _get(
        "/federation/index",
        global_lists.get_index,
        "Get how current each cell's rows are, and a revision that changes with them",
    ),
    _get(
        "/federation/operations",
        fan_out.list_global_operations,
        "Ask all cells for their newest operations",
    ),
    _get("/federation/events", fan_out.list_global_events, "Ask all cells for their newest events"),
    _get("/federation/summary", fan_out.get_global_summary, "Ask all cells for their summaries"),
)
