"""Lists all routes, for the application, the OpenAPI document and the tests."""

from __future__ import annotations

from controlplane.api import (
    admission_routes,
    alert_routes,
    backup_routes,
    backup_target_routes,
    capacity_routes,
    cluster_routes,
    cost_routes,
    disk_routes,
    identity_routes,
    image_routes,
    import_routes,
    library_routes,
    login_routes,
    node_routes,
    operation_routes,
    power_routes,
    rebalance_routes,
    recommendation_routes,
    share_routes,
    sign_on_routes,
    sink_routes,
    standby_routes,
    vm_routes,
    webhook_routes,
)
from controlplane.api.route import Route

# Frequent requests first.
ROUTES: tuple[Route, ...] = (
    *vm_routes.ROUTES,
    *node_routes.ROUTES,
    *image_routes.ROUTES,
    *operation_routes.ROUTES,
    *disk_routes.ROUTES,
    *library_routes.ROUTES,
    *cluster_routes.ROUTES,
    *alert_routes.ROUTES,
    *webhook_routes.ROUTES,
    *sink_routes.ROUTES,
    *backup_target_routes.ROUTES,
    *backup_routes.ROUTES,
    *standby_routes.ROUTES,
    *import_routes.ROUTES,
    *capacity_routes.ROUTES,
    *cost_routes.ROUTES,
    *rebalance_routes.ROUTES,
    *recommendation_routes.ROUTES,
    *admission_routes.ROUTES,
    *power_routes.ROUTES,
    *identity_routes.ROUTES,
    *login_routes.ROUTES,
    *sign_on_routes.ROUTES,
    *share_routes.ROUTES,
)
