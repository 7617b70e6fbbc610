"""Registers the federation."""

from __future__ import annotations

from controlplane.api.other_cells import OtherCells
from controlplane.feature import Feature
from controlplane.features.federation.routes.routing import CellRouter
from controlplane.ports.registry import Ports


def _defaults(ports: Ports) -> None:
    ports[OtherCells] = CellRouter()


FEATURE = Feature(name="federation", defaults=_defaults)
