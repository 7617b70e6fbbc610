"""Combines the tables of the core with those of the installed features."""

from __future__ import annotations

from controlplane.api.library_routes import resource_routes
from controlplane.api.route import Route
from controlplane.api.routes import CORE_ROUTES
from controlplane.features.installed import FEATURES
from controlplane.ports.registry import Ports
from controlplane.reconcilers.identity.reencryption import CORE_SECRETS
from controlplane.sagas.context import Saga
from controlplane.sagas.workflows import CORE_SAGAS
from controlplane.services.extensions import Extensions
from controlplane.services.resource_kinds import CORE_KINDS
from controlplane.services.schemas.requests import ObjectKind

_FEATURE_KINDS = tuple(kind for feature in FEATURES for kind in feature.kinds)
# One for each of ``record_kinds.RESOURCES``.
RESOURCE_KINDS = (*CORE_KINDS, *_FEATURE_KINDS)
ROUTES: tuple[Route, ...] = (
    *CORE_ROUTES,
    *(route for kind in _FEATURE_KINDS for route in resource_routes(kind)),
    *(route for feature in FEATURES for route in feature.routes),
)
# By the kind of their operation.
SAGAS: dict[str, Saga] = {
    saga.kind: saga
    for saga in (*CORE_SAGAS, *(saga for feature in FEATURES for saga in feature.sagas))
}
SECRETS = (*CORE_SECRETS, *(secrets for feature in FEATURES for secrets in feature.secrets))


def default_ports() -> Ports:
    """Return new ports as they are without adapters and without a running replica."""
    ports = Ports()
    ports[Extensions] = Extensions(
        kinds={ObjectKind(kind.name): kind for kind in RESOURCE_KINDS},
        checks=tuple(feature.checks for feature in FEATURES),
        results=tuple(result for feature in FEATURES for result in feature.results),
        rows={kind: view for feature in FEATURES for kind, view in feature.rows.items()},
        upcoming=tuple(feature.upcoming for feature in FEATURES if feature.upcoming),
    )
    for feature in FEATURES:
        feature.defaults(ports)
    return ports
