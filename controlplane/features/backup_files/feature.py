"""Registers the listing and downloading of single files from backups."""

from __future__ import annotations

from controlplane.feature import Feature
from controlplane.features.backup_files.routes import ROUTES
from controlplane.features.backup_files.sagas import BROWSING
from controlplane.features.backup_files.services.files import Downloads
from controlplane.ports.registry import Ports


def _defaults(ports: Ports) -> None:
    ports[Downloads] = Downloads()


FEATURE = Feature(
    name="backup_files", requires=("backups",), routes=ROUTES, sagas=(BROWSING,), defaults=_defaults
)
