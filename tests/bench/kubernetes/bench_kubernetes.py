"""Compares the controller's pass over unchanged objects with listing them."""

import contextlib
import gc
import statistics
import tempfile
import time
from pathlib import Path

from msgspec.structs import replace

from controlplane.cli.kubernetes.tenant import Tenant
from standalone.simulated_node import SimulatedNode
from tests.bench.result import BenchResult, at_most, figure, none
from tests.worlds.integration.declared import Team, simulated_cluster
from tests.worlds.kubernetes.api_server import api_server
from tests.worlds.kubernetes.site import GUEST, OUTSIDE, SETTINGS, Site, install

NODES, SERVICES, VMS, VOLUMES = 200, 100, 400, 100
BACKENDS = 8
ROUNDS = 7
FACTOR_MAX = 3.0
SETTLE_LIMIT_S = 240


def run() -> list[BenchResult]:
    """Times are the CPU time of the pass's thread; the servers run in others."""
    hosts = tuple(SimulatedNode(name=f"n{n}", cpus=256, memory_mib=2**20) for n in range(8))
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server = stack.enter_context(api_server(directory))
        team = Team(stack.enter_context(simulated_cluster(hosts)), directory)
        team.run(*OUTSIDE.split(), "--last", "198.18.3.200")
        site = Site(server, install(server, team), team.in_new_tenant())
        stack.enter_context(contextlib.closing(site))
        settings = replace(SETTINGS, backend_labels={"role": "ingress"})
        controller = site.controller = site.new_controller(settings=settings)
        _populate(site)
        until_s = time.monotonic() + SETTLE_LIMIT_S
        while not _is_settled(site):
            assert time.monotonic() < until_s, controller.writes[-5:]
        controller.writes.clear()
        # Otherwise the garbage collector would also charge the simulated cluster's objects.
        gc.freeze()
        stack.callback(gc.unfreeze)
        rounds = [(_timed(_lists, controller), _timed(_pass, controller)) for _ in range(ROUNDS)]
        lists_s, pass_s = map(statistics.median, zip(*rounds, strict=True))
        return [
            figure("CPU time of the lists of both sides", lists_s, "s"),
            at_most("CPU time of a pass, of that", pass_s / lists_s, "x", FACTOR_MAX),
            none("writes", len(controller.writes), "requests"),
        ]


def _populate(site):
    site.add_network()
    site.send("PATCH", "/security-groups/kubernetes-prod", {"allow": [], "allow_out": []})
    site.send("POST", "/networks", {"name": "data", "overlay": True, "subnet": "10.8.0.0/22"})
    nics = [{"network": "nodes", "groups": ["kubernetes-prod"]}]
    for number in range(NODES):
        role = "ingress" if number < BACKENDS else "worker"
        body = {"name": f"w{number}", "labels": {"kubernetes": "prod", "role": role}}
        site.send("POST", "/vms", body | {"spec": GUEST | {"nics": nics}})
    for vm in site.all("vm"):
        site.node(vm["name"], vm["uuid"])
    devices = {"disks": [{"name": "root", "size_gib": 1}], "nics": [{"network": "data"}]}
    for number in range(VMS):
        site.create("Vm", f"vm-{number}", {"labels": {"app": "shop"}, "spec": GUEST | devices})
    for number in range(VOLUMES):
        site.create("Volume", f"volume-{number}", {"size_gib": 1})
    for number in range(SERVICES):
        site.service(f"web-{number}", "udp:53")


def _is_settled(site):
    before = len(site.controller.writes)
    site.controller.run_pass()
    items = [
        item for kind in ("Service", "Vm", "Volume") for item in site.server.api.list(kind, "apps")
    ]
    conditions = (c for item in items for c in item.get("status", {}).get("conditions", ()))
    ready = sum(c["type"].endswith("Ready") and c["status"] == "True" for c in conditions)
    return ready == SERVICES + VMS + VOLUMES and len(site.controller.writes) == before


def _timed(work, controller):
    gc.collect()
    began_s = time.thread_time()
    work(controller)
    return time.thread_time() - began_s


def _lists(controller):
    """List and decode each kind once."""
    for kind, namespace in (("Node", ""), ("Service", ""), ("Vm", "apps"), ("Volume", "apps")):
        controller.kube.list(kind, namespace)
    tenant = Tenant(controller.transport)
    for kind in ("vm", "volume", "floating-ip", "load-balancer", "security-group"):
        tenant.all(kind)


def _pass(controller):
    assert not sum(loop.run_pass() for loop in controller.loops), "no object needs a worker"
