"""Registers ``novacron cluster selftest``."""

from __future__ import annotations

from controlplane.feature import Feature
from controlplane.features.selftest.routes import ROUTES
from controlplane.features.selftest.sagas.selftest import SELFTESTING

FEATURE = Feature(name="selftest", requires=("backups",), routes=ROUTES, sagas=(SELFTESTING,))
