"""Gives each test a tenant of its own, and an empty Kubernetes cluster."""

import contextlib

import pytest

from tests.worlds.integration.declared import Team, simulated_cluster
from tests.worlds.kubernetes.api_server import api_server
from tests.worlds.kubernetes.site import OUTSIDE, Site, install


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    directory = tmp_path_factory.mktemp("kubernetes")
    with (
        api_server(directory) as server,
        simulated_cluster() as login,
        pytest.MonkeyPatch.context() as patched,
    ):
        # A guest that is still booting misses the first press of its power button.
        patched.setattr("agent.vm.power_requests.PRESS_PERIOD_S", 0.2)
        admin = Team(login, directory)
        admin.run(*OUTSIDE.split(), "--last", "198.18.3.200")
        admin.run("flavor", "create", "small", "--vcpus", "1", "--memory", "64MiB")
        yield server, install(server, admin), login


@pytest.fixture
def site(clusters, tmp_path, caplog):
    server, kubeconfig, login = clusters
    team = Team(login, tmp_path).in_new_tenant()
    with contextlib.closing(Site(server, kubeconfig, team)) as made:
        made.add_network()
        yield made
    failed = (record for record in caplog.get_records("call") if record.exc_info)
    assert not [record.message for record in failed if record.name == "novacron_kubernetes"]
