"""Registers restores at clouds, and migrations to them."""

from __future__ import annotations

from controlplane.feature import Feature
from controlplane.features.cloud_moves.routes import ROUTES
from controlplane.features.cloud_moves.sagas.departure import MIGRATING, RESTORING
from controlplane.features.cloud_moves.sagas.returns import RETURNING

FEATURE = Feature(
    name="cloud_moves",
    requires=("backups", "clouds"),
    routes=ROUTES,
    sagas=(RESTORING, MIGRATING, RETURNING),
)
