"""Registers the capacity forecast."""

from __future__ import annotations

from controlplane.feature import Feature, ReplicaSetup
from controlplane.features.forecast.reconcilers import DueOrders
from controlplane.features.forecast.routes import ROUTES
from controlplane.features.forecast.services.cache import ForecastCache
from controlplane.ports.registry import Ports


def _defaults(ports: Ports) -> None:
    ports[ForecastCache] = ForecastCache()


def _on_replica(setup: ReplicaSetup) -> None:
    orders = DueOrders(setup.context)
    setup.figures.append(orders.figures)
    setup.run_periodically(orders)


FEATURE = Feature(name="forecast", routes=ROUTES, defaults=_defaults, on_replica=_on_replica)
