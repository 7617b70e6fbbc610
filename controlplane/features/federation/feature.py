"""Registers the federation."""

from __future__ import annotations

from controlplane.api.other_cells import OtherCells
from controlplane.feature import Feature
from controlplane.features.federation.assertions import AssertionCache
from controlplane.features.federation.routes.routing import CellRouter
from controlplane.features.federation.services.cells import CELLS
from controlplane.ports.registry import Ports


def _defaults(ports: Ports) -> None:
    ports[AssertionCache] = AssertionCache()
    ports[OtherCells] = CellRouter()


FEATURE = Feature(name="federation", kinds=(CELLS,), defaults=_defaults)
