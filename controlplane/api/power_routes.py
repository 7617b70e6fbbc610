"""Defines the routes of nodes' power devices."""

from __future__ import annotations

from controlplane.api.route import Route, delete, get, post, put
from controlplane.services.node import power

_POWER = "/nodes/{node}/power"

ROUTES: tuple[Route, ...] = (
    get(
        _POWER,
        power.get_power,
        "Get a node's power devices, and the replicas that cannot query them",
    ),
    put(_POWER, power.set_power, "Set the power devices (fence devices) of a node"),
    delete(_POWER, power.remove_power, "Remove a node's power devices"),
    post(
        "/nodes/{node}/actions/test-power",
        power.test_power,
        "Test a node's power devices by power-cycling the empty, cordoned node",
    ),
)
