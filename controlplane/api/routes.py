"""Lists all routes, for the application, the OpenAPI document and the tests."""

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
    power_routes,
    share_routes,
    vm_routes,
)
from controlplane.api.route import Route
from controlplane.features.alerts import routes as alert_routes
from controlplane.features.backups.routes import backups, targets
from controlplane.features.costs import routes as cost_routes
from controlplane.features.imports import routes as import_routes
from controlplane.features.rebalance import routes
from controlplane.features.recommendations import routes as recommendation_routes
from controlplane.features.sign_on import routes as sign_on_routes
from controlplane.features.standbys import routes as standby_routes
from controlplane.features.webhooks.routes import sinks, webhooks

ROUTES: tuple[Route, ...] = (
    *vm_routes.ROUTES,
    *node_routes.ROUTES,
    *image_routes.ROUTES,
    *operation_routes.ROUTES,
    *disk_routes.ROUTES,
    *library_routes.ROUTES,
    *cluster_routes.ROUTES,
    *alert_routes.ROUTES,
    *webhooks.ROUTES,
    *sinks.ROUTES,
    *targets.ROUTES,
    *backups.ROUTES,
    *standby_routes.ROUTES,
    *import_routes.ROUTES,
    *capacity_routes.ROUTES,
    *cost_routes.ROUTES,
    *routes.ROUTES,
    *recommendation_routes.ROUTES,
    *admission_routes.ROUTES,
    *power_routes.ROUTES,
    *identity_routes.ROUTES,
    *login_routes.ROUTES,
    *sign_on_routes.ROUTES,
    *share_routes.ROUTES,
)
