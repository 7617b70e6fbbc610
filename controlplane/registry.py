"""Combines the tables of the core with those of all features, for references and tests.

It imports every feature, so a replica uses ``feature_loader.py`` instead.
"""

from __future__ import annotations

from controlplane.api.route import Route
from controlplane.feature_loader import all_routes, extend
from controlplane.features.installed import INSTALLED, import_feature
from controlplane.ports.registry import Ports
from controlplane.reconcilers.identity.reencryption import CORE_SECRETS
from controlplane.sagas.context import Saga
from controlplane.sagas.workflows import CORE_SAGAS
from controlplane.services.extensions import Extensions
from controlplane.services.resource_kinds import CORE_KINDS

FEATURES = tuple(map(import_feature, INSTALLED))
# One for each of ``record_kinds.RESOURCES``.
RESOURCE_KINDS = (*CORE_KINDS, *(kind for feature in FEATURES for kind in feature.kinds))
ROUTES: tuple[Route, ...] = all_routes()
# By the kind of their operation.
SAGAS: dict[str, Saga] = {
    saga.kind: saga
    for saga in (*CORE_SAGAS, *(saga for feature in FEATURES for saga in feature.sagas))
}
SECRETS = (*CORE_SECRETS, *(secrets for feature in FEATURES for secrets in feature.secrets))


def default_ports() -> Ports:
    """Return new ports as they are without adapters and without a running replica."""
    ports = Ports()
    extensions = ports[Extensions] = Extensions()
    extensions.add_kinds(CORE_KINDS)
    for feature in FEATURES:
        extend(extensions, feature)
        feature.defaults(ports)
    return ports
