"""Defines the routes that change routers, floating IPs and load balancers."""

from __future__ import annotations

from controlplane.api.route import Route, patch
from controlplane.features.routers.services.floating_ips import change_floating_ip
from controlplane.features.routers.services.load_balancers import change_balancer
from controlplane.features.routers.services.routers import change_router

ROUTES: tuple[Route, ...] = (
    patch("/routers/{router}", change_router, "Change a router's outside network or gateway"),
    patch(
        "/floating-ips/{floating_ip}", change_floating_ip, "Give a floating IP to a VM, or to none"
    ),
    patch(
        "/load-balancers/{load_balancer}",
        change_balancer,
        "Change a load balancer's backends, target port or health check",
    ),
)
