"""Lists the routes of the core; ``controlplane/registry.py`` adds those of features."""

from __future__ import annotations

from controlplane.api import (
    admission_routes,
    capacity_routes,
    cluster_routes,
    disk_routes,
    identity_routes,
    image_routes,
    library_routes,
    login_routes,
    node_routes,
    operation_routes,
    pool_routes,
    share_routes,
    vm_routes,
)
from controlplane.api.route import Route

CORE_ROUTES: tuple[Route, ...] = (
    *vm_routes.ROUTES,
    *node_routes.ROUTES,
    *image_routes.ROUTES,
    *operation_routes.ROUTES,
    *disk_routes.ROUTES,
    *library_routes.ROUTES,
    *pool_routes.ROUTES,
    *cluster_routes.ROUTES,
    *capacity_routes.ROUTES,
    *admission_routes.ROUTES,
    *node_routes.POWER_ROUTES,
    *identity_routes.ROUTES,
    *login_routes.ROUTES,
    *share_routes.ROUTES,
)
