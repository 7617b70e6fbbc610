"""Gives each test a tenant of its own in the simulated cluster of its module."""

from __future__ import annotations

import pytest

from tests.worlds.integration.declared import Team, simulated_cluster


@pytest.fixture(scope="module")
def login():
    with simulated_cluster() as environ, pytest.MonkeyPatch.context() as patched:
        # A guest that is still booting misses the first press of its power button.
        patched.setattr("agent.vm.power_requests.PRESS_PERIOD_S", 0.2)
        yield environ


@pytest.fixture
def team(login, tmp_path):
    return Team(login, tmp_path).in_new_tenant()
