"""Registers routers, floating IPs and load balancers."""

from __future__ import annotations

from controlplane.feature import Feature
from controlplane.features.routers.routes import ROUTES
from controlplane.features.routers.services.floating_ips import FLOATING_IP_KIND
from controlplane.features.routers.services.load_balancers import LOAD_BALANCER_KIND
from controlplane.features.routers.services.routers import ROUTER_KIND

FEATURE = Feature(
    name="routers",
    kinds=(ROUTER_KIND, FLOATING_IP_KIND, LOAD_BALANCER_KIND),
    routes=ROUTES,
)
