"""A tenant and a Kubernetes cluster, with a controller that has only its documented rights."""

import contextlib
import json
import sys
import time

from controlplane.cli.kubernetes.checks import permissions_for
from controlplane.cli.kubernetes.controller import Loop, reconcilers_for
from controlplane.cli.kubernetes.kube_api import KubeApi, KubeError, api_version_of, path_of
from controlplane.cli.kubernetes.kubeconfig import find_access
from controlplane.cli.kubernetes.names import RESOURCE_KINDS, Settings
from controlplane.cli.kubernetes.nodes import UNINITIALIZED
from sdk.client import Client
from sdk.objects import Inventory

SETTINGS = Settings(name="prod", outside="public", namespaces=("apps", "shop"))
CLUSTER = ("--name", "prod", "--namespace", "apps", "--namespace", "shop")
PROGRAM = (sys.executable, "-m", "controlplane.cli.kubernetes")
OUTSIDE = "network create public --uplink wan --subnet 198.18.0.0/22 --first 198.18.0.10"
GUEST = {"vcpus": 1, "memory_mib": 64, "boot": {"kernel": "tiny-kernel"}}
LIMIT_S = 30


def install(server, team):
    for namespace in (*SETTINGS.namespaces, "other"):
        server.api.send("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    server.kubectl("apply", "-f", "-", text=team.run("kubernetes", "manifests", *CLUSTER))
    server.kubectl("wait", "--for=condition=Established", "crd", "--all")
    return server.kubeconfig_of(SETTINGS.account)


class Killed(KubeError):
    """The controller has died: nothing that it sends arrives."""


class Controller:
    """One life of a controller, whose passes the test runs. It dies after ``writes_max`` writes."""

    def __init__(self, site, environ=None, writes_max=None, kinds=(), settings=SETTINGS):
        self.kube = KubeApi(find_access(site.kubeconfig, "", {}))
        self.transport = Client.from_environment(site.environ | (environ or {})).transport
        self.writes, self.writes_max = [], writes_max
        self.kube.send = self._counted(self.kube.send)
        self.transport.request = self._counted(self.transport.request)
        self.loops = [
            Loop(reconciler, self.kube, self.transport, lambda: None, period_s=0)
            for reconciler in reconcilers_for(settings)
            if reconciler.kind in (kinds or (reconciler.kind,))
        ]

    @property
    def is_dead(self):
        return self.writes_max is not None and len(self.writes) >= self.writes_max

    def _counted(self, send):
        def counted(method, path, *arguments, **options):
            if self.is_dead:
                raise Killed("killed")
            answer = send(method, path, *arguments, **options)
            if method != "GET":
                self.writes.append(f"{method} {path}")
            if self.is_dead:
                raise Killed("killed")
            return answer

        return counted

    def run_pass(self):
        for loop in self.loops:
            with contextlib.suppress(Killed):
                loop.run_pass()
            loop.await_jobs()

    def until(self, condition):
        until_s = time.monotonic() + LIMIT_S
        while True:
            self.run_pass()
            if self.is_dead or condition():
                return
            assert time.monotonic() < until_s, f"not in time, after {self.writes[-10:]}"
            time.sleep(0.05)

    def close(self):
        self.kube.close()
        self.transport.close()


class Site:
    """``team`` is an administrator of NovaCron, in the tenant."""

    def __init__(self, server, kubeconfig, team):
        self.server, self.kubeconfig, self.team = server, kubeconfig, team
        self.tenant = team.environ["NOVACRON_TENANT"]
        self._closing = contextlib.ExitStack()
        client = self._closing.enter_context(Client.from_environment(team.environ))
        self.send = Inventory(client.transport).send
        self.transport = client.transport
        team.run("service-account", "create", f"k8s-{self.tenant}")
        team.run("service-account", "grant", f"k8s-{self.tenant}", "operator", "--in", self.tenant)
        self.environ = team.environ | {
            "NOVACRON_TOKEN": self.key("main", permissions_for(SETTINGS))
        }
        self.controller = self.new_controller()

    def key(self, name, scopes):
        owner = ("--service-account", f"k8s-{self.tenant}", "--in", self.tenant)
        self.team.run("api-key", "create", name, *owner, *(f"--scope={scope}" for scope in scopes))
        return self.team.stdout.strip()

    def new_controller(self, **options):
        return self._closing.enter_context(contextlib.closing(Controller(self, **options)))

    def add_network(self):
        self.send("POST", "/routers", {"name": "edge", "outside": "public"})
        self.send("POST", "/networks", {"name": "nodes", "overlay": True, "router": "edge"})
        self.send("POST", "/security-groups", {"name": "kubernetes-prod", "allow": ["tcp:22"]})

    def vm(self, name, cluster="prod", **fields):
        nics = [{"network": "nodes", "groups": ["default", "kubernetes-prod"]}]
        body = {"name": name, "labels": {"kubernetes": cluster}, "spec": GUEST | {"nics": nics}}
        self.do("POST", "/vms", body | fields)
        return self.send("GET", f"/vms/{name}")

    def do(self, method, path, body=None):
        self.transport.wait(self.send(method, path, body)["id"], LIMIT_S)

    def all(self, kind):
        found = map(json.loads, map(bytes, self.transport.items(f"/{kind}s")))
        return [item for item in found if item["tenant"]]

    def names(self, kind):
        return sorted(item["name"] for item in self.all(kind))

    def rules(self):
        return sorted(self.send("GET", "/security-groups/kubernetes-prod")["allow"])

    def create(self, kind, name, spec, namespace="apps", **more):
        item = {"apiVersion": api_version_of(kind), "kind": kind, "spec": spec, **more}
        item["metadata"] = {"name": name} | more.get("metadata", {})
        return self.server.api.send("POST", path_of(kind, _space(kind, namespace)), item)

    def get(self, kind, name, namespace="apps"):
        try:
            return self.server.api.send("GET", path_of(kind, _space(kind, namespace), name))
        except KubeError as error:
            if error.status != 404:
                raise
            return None

    def patch(self, kind, name, patch, namespace="apps", part=""):
        path = path_of(kind, _space(kind, namespace), name) + part
        return self.server.api.send("PATCH", path, patch)

    def edit(self, kind, resource, /, **spec):
        return self.patch(kind, resource, {"spec": spec})

    def delete(self, kind, name, namespace="apps"):
        self.server.api.send("DELETE", path_of(kind, _space(kind, namespace), name))

    def node(self, name, uuid, *, is_ready=True, metadata=None, **spec):
        """Register a Node as a kubelet with --cloud-provider=external does."""
        taints = [{"key": UNINITIALIZED, "value": "true", "effect": "NoSchedule"}]
        status = {
            "nodeInfo": {"systemUUID": uuid},
            "addresses": [{"type": "Hostname", "address": name}],
            "conditions": [{"type": "Ready", "status": str(is_ready)}],
        }
        self.create("Node", name, {"taints": taints} | spec, status=status, metadata=metadata or {})

    def set_ready(self, name, status):
        conditions = [{"type": "Ready", "status": status}]
        self.patch("Node", name, {"status": {"conditions": conditions}}, part="/status")

    def taints(self, name):
        taints = self.get("Node", name)["spec"].get("taints", ())
        return {taint["key"].rpartition("/")[2] for taint in taints} - {"not-ready", "unreachable"}

    def service(self, name, *ports, namespace="apps", metadata=None, **spec):
        listed = [
            {"name": f"p{index}", "port": int(port[4:]), "protocol": port[:3].upper()}
            for index, port in enumerate(ports)
        ]
        spec = {"type": "LoadBalancer", "ports": listed} | spec
        return self.create("Service", name, spec, namespace, metadata=metadata or {})

    def address(self, name, namespace="apps"):
        status = self.get("Service", name, namespace)["status"]
        return next((entry["ip"] for entry in status["loadBalancer"].get("ingress", ())), None)

    def ready(self, kind, name, namespace="apps"):
        """Return the condition, if it is about the present spec."""
        item = self.get(kind, name, namespace)
        for found in item.get("status", {}).get("conditions", ()):
            is_current = found.get("observedGeneration") == item["metadata"].get("generation")
            if found["type"].endswith("Ready") and is_current:
                return found
        return {"status": "", "reason": "", "message": ""}

    def until_ready(self, kind, name, namespace="apps"):
        self._until_condition(kind, name, namespace, status="True")
        return self.get(kind, name, namespace)["status"]

    def until_reason(self, kind, name, reason, namespace="apps"):
        return self._until_condition(kind, name, namespace, reason=reason)["message"]

    def _until_condition(self, *place, **wanted):
        try:
            self.controller.until(lambda: wanted.items() <= self.ready(*place).items())
        except AssertionError as error:
            raise AssertionError(f"{place} has {self.ready(*place)}") from error
        return self.ready(*place)

    def until_gone(self, kind, name, namespace="apps"):
        self.controller.until(lambda: self.get(kind, name, namespace) is None)

    def events(self, name):
        events = self.server.api.list("Event")
        return {
            e["reason"]: e["message"] for e in events if e["involvedObject"].get("name") == name
        }

    def assert_settled(self):
        self.controller.run_pass()
        before = len(self.controller.writes)
        self.controller.run_pass()
        assert self.controller.writes[before:] == []

    def close(self):
        """Empty the Kubernetes cluster for the next test."""
        api = self.server.api
        for kind in ("Node", "Service", "Event", "Secret", *RESOURCE_KINDS):
            with contextlib.suppress(KubeError):  # A test has deleted its CRD.
                for metadata in (item["metadata"] for item in api.list(kind)):
                    path = path_of(kind, metadata.get("namespace", ""), metadata["name"])
                    if (kind, metadata["name"]) != ("Service", "kubernetes"):
                        with contextlib.suppress(KubeError):
                            api.send("PATCH", path, {"metadata": {"finalizers": None}})
                            api.send("DELETE", path)
        self._closing.close()


def _space(kind, namespace):
    return "" if kind == "Node" else namespace
