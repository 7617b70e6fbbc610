"""Provides the fixtures and builders of ``tests/unit/core/api/test_authorization_matrix.py`` to
other tests.
"""

from __future__ import annotations

import functools

from tests.worlds.api.tenant_world import Cluster


@functools.cache
def cluster(by: str = "hand") -> Cluster:
    return Cluster(by)
