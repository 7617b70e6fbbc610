"""Shares the fixtures of ``tests/unit/core/api/test_authorization_matrix.py``."""

from __future__ import annotations

import functools

from tests.worlds.api.tenant_world import Cluster


@functools.cache
def cluster(by: str = "hand") -> Cluster:
    return Cluster(by)
