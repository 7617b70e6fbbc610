"""Lists the routes of the core; ``controlplane/feature_loader.py`` adds those of features."""

from __future__ import annotations

from controlplane.api.route import Route
from controlplane.api.routes import (
    admission,
    capacity,
    cluster,
    disk,
    identity,
    image,
    library,
    login,
    node,
    operation,
    pool,
    share,
    vm,
)

CORE_ROUTES: tuple[Route, ...] = (
    *vm.ROUTES,
    *node.ROUTES,
    *image.ROUTES,
    *operation.ROUTES,
    *disk.ROUTES,
    *library.ROUTES,
    *pool.ROUTES,
    *cluster.ROUTES,
    *capacity.ROUTES,
    *admission.ROUTES,
    *node.POWER_ROUTES,
    *identity.ROUTES,
    *login.ROUTES,
    *share.ROUTES,
)
