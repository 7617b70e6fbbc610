"""Nodes follow their VMs, and nothing short of proof starts their pods elsewhere."""

import json

import pytest

from controlplane.cli.kubernetes import nodes
from controlplane.cli.kubernetes.tenant import Tenant
from sdk.errors import ApiError, ClientError, Problem
from tests.worlds.kubernetes.site import GUEST

pytestmark = pytest.mark.etcd

OTHER_UUID = "00000000-1111-2222-3333-444444444444"


def joined(site, name="w1"):
    vm = site.vm(name)
    site.node(name, vm["uuid"])
    site.controller.until(lambda: not site.taints(name))
    return vm


def test_node_gets_id_addresses_and_flavor_of_its_vm(site):
    spec = {"boot": GUEST["boot"], "nics": [{"network": "nodes"}]}
    vm, second = site.vm("w1", flavor="small", spec=spec), site.vm("w2")
    floating = site.send("POST", "/floating-ips", {"network": "public", "vm": "w1"})["address"]
    site.node("another-name", vm["uuid"].upper())
    provided = {"annotations": {nodes.PROVIDED_ADDRESS: "10.1.1.1"}}
    site.node("w2", OTHER_UUID, providerID=f"novacron://{second['id']}", metadata=provided)

    site.controller.run_pass()

    node = site.get("Node", "another-name")
    assert node["spec"]["providerID"] == f"novacron://{vm['id']}"
    assert node["metadata"]["labels"][nodes.INSTANCE_TYPE] == "small"
    assert [(entry["type"], entry["address"]) for entry in node["status"]["addresses"]] == [
        ("InternalIP", vm["status"]["nics"][0]["address"]),
        ("ExternalIP", floating),
        ("Hostname", "another-name"),
    ]
    assert site.get("Node", "w2")["status"]["addresses"][0]["address"] == "10.1.1.1"
    assert site.taints("another-name") == site.taints("w2") == set()
    site.assert_settled()


def test_kubelet_without_a_cloud_provider_keeps_its_addresses(site):
    site.node("w1", site.vm("w1")["uuid"], taints=[])
    own = [{"type": "InternalIP", "address": "10.1.1.1"}]
    site.patch("Node", "w1", {"status": {"addresses": own}}, part="/status")
    site.assert_settled()
    node = site.get("Node", "w1")
    assert (node["status"]["addresses"], "providerID" in node["spec"]) == (own, True)


def test_nodes_of_others_are_left_alone(site):
    site.vm("w1")
    site.do("POST", "/vms/w1/actions/stop")
    site.node("w1", OTHER_UUID, is_ready=False)
    site.node("staging", site.vm("staging", "staging")["uuid"])
    site.node("rented", site.vm("w3")["uuid"], is_ready=False, providerID="aws:///i-1")
    site.node("unseen", OTHER_UUID, is_ready=False, providerID=f"novacron://vm-{'0' * 26}")
    before = site.server.api.list("Node")

    site.assert_settled()

    assert site.server.api.list("Node") == before
    assert "kubernetes=prod" in site.events("w1")["VmNotFound"]


@pytest.mark.long
def test_pod_of_a_stopped_vm_is_released_and_the_taint_goes_with_a_start(site):
    joined(site)
    kubectl = site.server.kubectl
    with site.server.controller_manager():
        kubectl("wait", "--for=create", "serviceaccount/default", "-n", "apps", "--timeout=120s")
        overrides = json.dumps({"spec": {"nodeName": "w1"}})
        kubectl("run", "db-0", "-n", "apps", "--image=db", f"--overrides={overrides}")
        site.set_ready("w1", "Unknown")
        site.assert_settled()
        assert site.taints("w1") == set(), "its VM runs"

        site.do("POST", "/vms/w1/actions/stop")
        site.controller.run_pass()

        assert site.taints("w1") == {"out-of-service"}
        kubectl("wait", "--for=delete", "pod/db-0", "-n", "apps", "--timeout=60s")
    site.do("POST", "/vms/w1/actions/start")
    site.controller.run_pass()
    assert site.taints("w1") == set()


def test_ready_node_is_neither_tainted_nor_deleted(site):
    joined(site)
    site.do("POST", "/vms/w1/actions/stop")
    site.assert_settled()
    site.do("DELETE", "/vms/w1")
    site.assert_settled()
    assert site.taints("w1") == set()

    site.set_ready("w1", "False")
    site.until_gone("Node", "w1")


def test_node_of_a_released_vm_stays(site):
    site.node("w1", site.vm("w1", spec=GUEST)["uuid"], taints=[])
    site.assert_settled()
    site.team.run("vm", "release", "w1", "--yes")
    site.set_ready("w1", "Unknown")
    site.assert_settled()
    assert site.get("Node", "w1") is not None
    assert "may still run" in site.events("w1")["VmLeft"]


def test_taint_of_an_administrator_stays(site):
    joined(site)
    site.edit("Node", "w1", taints=[nodes.OUT_OF_SERVICE | {"value": "nodeshutdown"}])
    site.assert_settled()
    assert site.taints("w1") == {"out-of-service"}


@pytest.mark.parametrize("request_", ["POST /vms/w1/actions/stop", "DELETE /vms/w1"])
@pytest.mark.parametrize("is_known", [True, False])
def test_new_guest_under_an_old_name_is_not_judged_by_the_old_vm(site, request_, is_known):
    joined(site)
    uuid = site.vm("w1-new")["uuid"] if is_known else OTHER_UUID
    site.patch("Node", "w1", {"status": {"nodeInfo": {"systemUUID": uuid}}}, part="/status")
    site.set_ready("w1", "Unknown")
    site.do(*request_.split())
    site.assert_settled()
    assert site.taints("w1") == set()
    assert "another guest" in site.events("w1")["OtherGuest"]


def intercept(controller, change):
    """Have ``change(send)`` answer the reads of single VMs."""
    request = controller.transport.request

    def answer(method, path, **options):
        if path.startswith("/vms/"):
            assert ("latest", "true") in options["query"]
            return change(lambda: request(method, path, **options))
        return request(method, path, **options)

    controller.transport.request = answer


@pytest.mark.parametrize("meanwhile", ["the VM starts", "the Node gets ready"])
def test_taint_needs_a_vm_that_is_newer_and_a_node_that_is_unchanged(site, meanwhile):
    def change(send):
        if meanwhile == "the VM starts":
            site.do("POST", "/vms/w1/actions/start")
        else:
            site.set_ready("w1", "True")
        reads.append(meanwhile)
        return send()

    joined(site)
    site.set_ready("w1", "Unknown")
    site.do("POST", "/vms/w1/actions/stop")
    reads = []
    intercept(site.controller, change)
    site.controller.run_pass()
    assert (len(reads), site.taints("w1")) == (1, set())


def answer_with(problem):
    def arrange(site):
        def refuse(send):
            raise ApiError(problem)

        intercept(site.controller, refuse)

    return arrange


def other_tenant(site):
    site.team.run("tenant", "create", f"{site.tenant}-b")
    environ = site.team.environ | {"NOVACRON_TENANT": f"{site.tenant}-b"}
    site.controller = site.new_controller(environ=environ)


def recorded(**changes):
    def arrange(site):
        binding = json.loads(site.get("Node", "w1")["metadata"]["annotations"][nodes.BINDING])
        binding["vm"] |= changes
        site.patch(
            "Node", "w1", {"metadata": {"annotations": {nodes.BINDING: json.dumps(binding)}}}
        )

    return arrange


def other_cluster(site):
    site.patched.setattr(Tenant, "cluster", "000000")


def revoked_role(site):
    def revoke(send):
        site.team.run("service-account", "revoke", f"k8s-{site.tenant}", "--in", site.tenant)
        return send()

    intercept(site.controller, revoke)


DOUBTS = {
    "forbidden": answer_with(Problem(status=403, code="forbidden", detail="no")),
    "unavailable": answer_with(Problem(status=503, code="unavailable", detail="no leader")),
    "404 of a proxy": answer_with(Problem(status=404, title="Not Found")),
    "no such route": answer_with(Problem(status=404, code="not_found", reason="unknown_path")),
    "another tenant": other_tenant,
    "another cluster": other_cluster,
    "a revoked role": revoked_role,
    "a restore": recorded(revision="0.1.1"),
}


def check_doubt(site, doubt):
    joined(site)
    site.set_ready("w1", "Unknown")
    site.do("DELETE", "/vms/w1")
    DOUBTS[doubt](site)
    site.controller.loops[0].run_pass()
    site.controller.loops[0].await_jobs()
    assert site.get("Node", "w1") is not None, "the Node is deleted"
    assert site.events("w1"), "and it says why"


@pytest.mark.parametrize("doubt", DOUBTS)
def test_node_stays_unless_its_vm_is_certainly_deleted(site, monkeypatch, doubt):
    site.patched = monkeypatch
    check_doubt(site, doubt)


def test_planted_bug_403_is_read_as_deleted(site, monkeypatch):
    fetch = Tenant.fetch

    def careless(*arguments):
        try:
            return fetch(*arguments)
        except ClientError:
            return None

    monkeypatch.setattr(Tenant, "fetch", careless)
    with pytest.raises(AssertionError, match="the Node is deleted"):
        check_doubt(site, "forbidden")


def test_planted_bug_match_by_name(site, monkeypatch):
    def by_name(self, task):
        found = task.tenant.having("vm", "name", task.metadata["name"])
        return found[0]["id"] if found else ""

    monkeypatch.setattr(nodes.Nodes, "_id_by_uuid", by_name)
    with pytest.raises(AssertionError):
        test_nodes_of_others_are_left_alone(site)
    assert "out-of-service" in site.taints("w1")
