"""Registers security groups."""

from __future__ import annotations

from controlplane.feature import Feature
from controlplane.features.security_groups.routes import ROUTES
from controlplane.features.security_groups.services.groups import SECURITY_GROUP_KIND

FEATURE = Feature(name="security_groups", kinds=(SECURITY_GROUP_KIND,), routes=ROUTES)
