"""A client outside reaches a real guest through the address of a Service."""

import contextlib
import subprocess
import time
from collections import Counter

import pytest

from controlplane.cli.kubernetes.kube_api import path_of
from tests.lab.layout import GUEST_SUBNET, LabError
from tests.lab.novacron import Novacron
from tests.lab.outside_host import OUTSIDE_ADDRESS
from tests.lab.scenarios.ovn_cell import MIGRATION_TRIES_MAX
from tests.lab.scenarios.router_cluster import greeting_on, repeating, router_cluster, until
from tests.worlds.kubernetes.api_server import api_server, programs
from tests.worlds.kubernetes.site import PROGRAM

pytestmark = [pytest.mark.lab, pytest.mark.long]

NODE_PORT = 30080
SERVICE = path_of("Service", "default", "web")
STRANGER = f"{GUEST_SUBNET}.230"


def listen(cluster):
    cluster.guest("web-1").run(f"nc -ll -p {NODE_PORT} -e /greet </dev/null >/dev/null 2>&1 &")


@contextlib.contextmanager
def controller(cluster, server):
    novacron = Novacron(cluster.lab.state())
    server.kubectl("apply", "-f", "-", text=novacron("kubernetes", "manifests", "--name", "prod"))
    options = (
        "--name=prod",
        "--outside=public",
        "--kubeconfig",
        server.kubeconfig_of("novacron-prod"),
    )
    with subprocess.Popen([*PROGRAM, "run", *options], env=novacron.environ) as process:
        try:
            yield
        finally:
            process.terminate()


def migrate_while_called(cluster, address):
    answers = Counter()

    def call():
        with cluster.outside_socket() as client:
            client.connect((address, 80))
            answers[client.recv(99)] += 1
        time.sleep(0.2)

    with cluster.outside_socket() as connection, repeating(call):
        assert greeting_on(connection, address) == "web-1"
        cluster.act("web-1", "migrate")
        connection.sendall(b"x")
        assert connection.recv(1) == b"x"
    assert answers.keys() == {b"web-1\n"}


def test_service_reaches_the_guest_that_listens_and_only_from_its_ranges(tmp_path):
    def address():
        ingress = server.api.send("GET", SERVICE)["status"]["loadBalancer"].get("ingress")
        return ingress[0]["ip"] if ingress else ""

    def greeting_of_stranger(to):
        with cluster.outside_socket() as client:
            client.bind((STRANGER, 0))
            return greeting_on(client, to)

    programs()
    with router_cluster(replicas=1) as cluster, api_server(tmp_path) as server:
        cluster.call("POST security-groups", {"name": "kubernetes-prod"})
        for name in ("web-1", "web-2"):
            cluster.call(f"PATCH vms/{name}", {"labels": {"kubernetes": "prod"}})
            cluster.call(f"PATCH vms/{name}/nics/app", {"groups": ["kubernetes-prod"]})
        uuid = cluster.guest("web-1").run("cat /sys/class/dmi/id/product_uuid").strip()
        node = {"metadata": {"name": "w1"}, "status": {"nodeInfo": {"systemUUID": uuid}}}
        server.api.send("POST", path_of("Node"), node)
        listen(cluster)
        cluster.on_outside_host("ip", "address", "add", f"{STRANGER}/24", "dev", "eth0")
        spec = {"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": NODE_PORT}]}
        service = {"metadata": {"name": "web"}, "spec": spec}
        server.api.send("POST", path_of("Service", "default"), service)

        with controller(cluster, server):
            until(address, "the address")
            to, balancer = address(), cluster.call("GET load-balancers")["items"][-1]["id"]

            def states():
                found = cluster.call(f"GET load-balancers/{balancer}")["backends"]
                return {backend["vm_name"]: backend["state"] for backend in found}

            until(lambda: states() == {"web-1": "healthy", "web-2": "failing"}, "the checks")
            until(lambda: greeting_of_stranger(to) == "web-1", "the guest")
            provider_id = server.api.send("GET", path_of("Node", "", "w1"))["spec"]["providerID"]
            assert provider_id == f"novacron://{cluster.vm('web-1').id}"

            ranges = {"loadBalancerSourceRanges": [f"{OUTSIDE_ADDRESS}/32"]}
            server.api.send("PATCH", SERVICE, {"spec": ranges})
            until(lambda: not greeting_of_stranger(to), "the ranges")
            assert cluster.greeting(to) == "web-1"

            for tries_left in reversed(range(MIGRATION_TRIES_MAX)):
                boot = cluster.boot_id("web-1")
                try:
                    migrate_while_called(cluster, to)
                    break
                except (AssertionError, OSError, LabError):
                    # An emulated guest that crashes as it migrates says nothing about networks.
                    has_crashed = (
                        cluster.revive_if_spoilt("web-1") or cluster.boot_id("web-1") != boot
                    )
                    if not (has_crashed and tries_left):
                        raise
                    cluster.prepare("web-1")
                    listen(cluster)
                    until(lambda: cluster.greeting(to), "the revived guest")
            assert (greeting_of_stranger(to), states()["web-1"]) == ("", "healthy")

            server.kubectl("delete", "service", "web")
            until(lambda: not cluster.greeting(to), "the address to go")
            assert cluster.call("GET security-groups/kubernetes-prod")["allow"] == []
