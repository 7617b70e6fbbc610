"""Custom resources create and change objects, and destroy none without being told."""

import base64
import itertools
import json

import pytest

from controlplane.cli.kubernetes import resources
from sdk.objects.dry_runs import Verdict
from sdk.objects.vms import RESTART_LABEL
from tests.worlds.core.container_images import Layout, entry
from tests.worlds.kubernetes.site import GUEST

pytestmark = pytest.mark.etcd

DISK = {"name": "root", "size_gib": 2}
VM = {"spec": GUEST | {"disks": [DISK]}}
EVERY_KIND = """
apiVersion: novacron.internal/v1alpha1
kind: Vm
metadata: {name: db}
spec:
  template: tiny
  protected: true
  spec: {nics: [{network: data, groups: [db]}]}
---
apiVersion: novacron.internal/v1alpha1
kind: VmGroup
metadata: {name: web}
spec: {template: tiny, count: 2, times: {notice_s: 0, settle_s: 0}}
---
apiVersion: novacron.internal/v1alpha1
kind: Volume
metadata: {name: orders}
spec: {size_gib: 1, vm: db}
---
apiVersion: novacron.internal/v1alpha1
kind: Network
metadata: {name: data}
spec: {overlay: true, router: edge}
---
apiVersion: novacron.internal/v1alpha1
kind: SecurityGroup
metadata: {name: db}
spec: {allow: ["tcp:5432@db"]}
---
apiVersion: novacron.internal/v1alpha1
kind: Template
metadata: {name: tiny}
spec: {flavor: small, spec: {boot: {kernel: tiny-kernel, cmdline: nova.agent}}}
"""
NAMES = {
    "Network": "data",
    "SecurityGroup": "db",
    "Template": "tiny",
    "Vm": "db",
    "VmGroup": "web",
    "Volume": "orders",
}


def vm_of(site, name="db"):
    return site.send("GET", f"/vms/{name}")


def add_secret(site, name, value):
    data = {"value": base64.b64encode(value.encode()).decode()}
    body = {"metadata": {"name": name}, "data": data}
    site.server.api.send("POST", "/api/v1/namespaces/apps/secrets", body)


def from_secret(field, name):
    return [{"field": field, "secretKeyRef": {"name": name, "key": "value"}}]


def test_every_kind_is_created_and_kept(site):
    kubectl = site.server.kubectl
    kubectl("apply", "-n", "apps", "-f", "-", text=EVERY_KIND)
    site.create("Vm", "unserved", VM, "other")
    for kind, name in NAMES.items():
        site.until_ready(kind, name)
    kubectl("wait", "-n", "apps", "--for=condition=Ready", "novacron", "--all", "--timeout=5s")
    vm, status = vm_of(site), site.get("Vm", "db")["status"]
    assert (status["id"], status["phase"], vm["protected"]) == (vm["id"], "Running", True)
    assert status["addresses"][0] in kubectl("get", "vms", "-n", "apps")
    assert site.send("GET", "/volumes/orders")["vm"] == vm["id"]
    assert site.send("GET", "/security-groups/db")["allow"] == ["tcp:5432@db"]
    site.assert_settled()
    before = {kind: site.names(kind) for kind in resources.RESOURCE_KINDS.values()}
    assert "unserved" not in before["vm"]

    for kind, name in NAMES.items():
        site.delete(kind, name)
        site.until_gone(kind, name)

    assert {kind: site.names(kind) for kind in before} == before


def test_kubectl_refuses_what_the_schema_lacks(site):
    def apply(spec, status=1):
        head = {"apiVersion": "novacron.internal/v1alpha1", "kind": "Vm"}
        text = json.dumps(head | {"metadata": {"name": "db"}, "spec": spec})
        return site.server.kubectl("apply", "-n", "apps", "-f", "-", text=text, status=status)

    assert 'unknown field "spec.flavour"' in apply({"flavour": "small"})
    assert "spec.secrets[0].field" in apply({"secrets": from_secret("description", "s")})
    apply({"spec": {"vcpus": 1}}, status=0)
    assert site.get("Vm", "db")["spec"] == {"spec": {"vcpus": 1}}, (
        "no default makes a field managed"
    )
    assert "name cannot be changed" in apply({"name": "other"})


def test_changes_need_their_consent_and_data_is_never_replaced(site):
    site.create("Vm", "db", VM)
    first = site.until_ready("Vm", "db")["id"]
    site.edit("Vm", "db", description="orders", spec={"disks": [DISK | {"size_gib": 3}]})
    site.until_ready("Vm", "db")
    site.send("PATCH", "/vms/db", {"description": "drift"})
    site.controller.until(lambda: vm_of(site)["description"] == "orders")

    site.edit("Vm", "db", description="new", spec={"sockets": 1, "memory_mib": 128})
    assert "allowStop" in site.until_reason("Vm", "db", "ChangeRefused")
    assert (vm_of(site)["description"], vm_of(site)["status"]["generation"]) == ("orders", 1)
    site.edit("Vm", "db", allowStop=True)
    site.until_ready("Vm", "db")
    assert vm_of(site)["spec"]["memory_mib"] == 128

    site.edit("Vm", "db", deletionPolicy="Delete", spec={"disks": [DISK]})
    assert "never replaced" in site.until_reason("Vm", "db", "ChangeRefused")
    assert (vm_of(site)["id"], vm_of(site)["status"]["phase"]) == (first, "Running")


def test_vm_is_not_stopped_for_a_change_that_is_refused_nor_twice(site, monkeypatch):
    site.create("Vm", "db", VM | {"allowStop": True})
    site.until_ready("Vm", "db")
    site.send("PATCH", f"/tenants/{site.tenant}", {"quota": {"memory_mib": 100}})
    site.edit("Vm", "db", spec={"memory_mib": 128})
    assert "quota" in site.until_reason("Vm", "db", "ChangeRefused")
    assert vm_of(site)["status"]["generation"] == 1

    monkeypatch.setattr(resources, "try_change", lambda *_: Verdict(untested="cannot tell"))
    site.until_reason("Vm", "db", "RestartFailed")
    site.assert_settled()
    assert (vm_of(site)["status"]["generation"], vm_of(site)["status"]["phase"]) == (2, "Running")


def test_no_vm_is_stopped_while_another_has_not_come_back(site):
    for name in ("db-1", "db-2"):
        site.create("Vm", name, VM | {"allowStop": True})
        site.until_ready("Vm", name)
    site.send("PATCH", "/vms/db-1", {"labels": {RESTART_LABEL: "pending"}})
    site.edit("Vm", "db-1", spec={"disks": []})
    site.controller.loops = [loop for loop in site.controller.loops if loop.reconciler.kind == "Vm"]
    site.controller.loops[0].reconciler._end_restart = lambda *_: None  # It cannot start.
    site.edit("Vm", "db-2", spec={"memory_mib": 128})
    assert "db-1" in site.until_reason("Vm", "db-2", "Waiting")
    assert vm_of(site, "db-2")["status"]["generation"] == 1


def test_group_shrinks_and_rolls_only_with_consent(site):
    boot = GUEST["boot"] | {"cmdline": "nova.agent"}
    site.send("POST", "/templates", {"name": "tiny", "spec": GUEST | {"boot": boot}})
    for name in ("v1", "v2"):
        add_secret(site, name, f"#cloud-config\nhostname: {name}\n")
    secrets = from_secret("cloud_init.user_data", "v1")
    spec = {"template": "tiny", "count": 2, "times": {"notice_s": 0, "settle_s": 0}}
    site.create("VmGroup", "web", spec | {"secrets": secrets})
    site.until_ready("VmGroup", "web")
    site.assert_settled()
    members = site.names("vm")

    site.edit("VmGroup", "web", count=1, secrets=from_secret("cloud_init.user_data", "v2"))
    message = site.until_reason("VmGroup", "web", "ChangeRefused")
    assert ("allowShrink" in message, "allowStop" in message) == (True, True)
    assert site.names("vm") == members
    site.edit("VmGroup", "web", allowShrink=True, allowStop=True)
    site.until_ready("VmGroup", "web")
    group = site.send("GET", "/vm-groups/web")
    assert (group["count"], group["versions"][-1]["number"]) == (1, 2)
    assert "hostname" not in json.dumps([site.get("VmGroup", "web"), site.events("web")])


def test_variables_of_a_container_follow_the_spec_and_its_secrets(site, tmp_path):
    (tmp_path / "image").write_bytes(
        Layout([entry("serve", b"#!/bin/sh\n")], Cmd=["/serve"]).archive()
    )
    site.team.run("image", "upload", "web", tmp_path / "image")
    for name in ("v1", "v2"):
        add_secret(site, name, name)
    root = {"name": "root", "source": {"image": "web"}}
    spec = {"vcpus": 1, "memory_mib": 128, "disks": [root], "container": {"env": {"A": "1"}}}
    field = "spec.container.env.db.password"
    site.create("Vm", "web", {"spec": spec, "secrets": from_secret(field, "v1")})
    site.until_ready("Vm", "web")
    assert vm_of(site, "web")["spec"]["container"]["env"].keys() == {"A", "db.password"}

    for change in (
        {"secrets": from_secret(field, "v2")},
        {"spec": {"container": {"env": {"A": "2"}}}},
    ):
        site.assert_settled()
        before = vm_of(site, "web")["revision"]
        site.edit("Vm", "web", **change)
        site.until_ready("Vm", "web")
        assert vm_of(site, "web")["revision"] != before
    site.assert_settled()


def test_template_is_replaced_only_with_consent_and_by_a_valid_one(site):
    site.create("Template", "tiny", {"spec": GUEST})
    first = site.until_ready("Template", "tiny")["id"]
    site.edit("Template", "tiny", flavor="none")
    assert "allowReplace" in site.until_reason("Template", "tiny", "ChangeRefused")
    site.edit("Template", "tiny", allowReplace=True)
    assert "none" in site.until_reason("Template", "tiny", "Validation")
    assert site.send("GET", "/templates/tiny")["id"] == first
    site.edit("Template", "tiny", flavor="small")
    assert site.until_ready("Template", "tiny")["id"] != first


def test_existing_object_needs_adopt_and_has_one_resource(site):
    vm = site.vm("db")
    site.create("Vm", "db", {"deletionPolicy": "Delete"})
    assert "adopt: true" in site.until_reason("Vm", "db", "AlreadyExists")
    site.delete("Vm", "db")
    site.until_gone("Vm", "db")

    for namespace in ("apps", "shop"):
        spec = {"adopt": True, "deletionPolicy": "Delete", "description": namespace}
        site.create("Vm", "db", spec, namespace)
    site.assert_settled()
    reasons = {
        site.ready("Vm", "db", namespace)["reason"]: namespace for namespace in ("apps", "shop")
    }
    assert vm_of(site)["description"] == reasons["Running"]
    site.controller = site.new_controller()
    site.delete("Vm", "db", reasons["Conflict"])
    site.until_gone("Vm", "db", reasons["Conflict"])
    assert vm_of(site)["id"] == vm["id"]


def test_object_that_appears_after_the_finalizer_is_not_taken_for_its_own(site):
    site.create("Vm", "db", VM | {"deletionPolicy": "Delete"})
    site.new_controller(writes_max=1).run_pass()
    vm = site.vm("db")
    site.until_reason("Vm", "db", "AlreadyExists")
    site.delete("Vm", "db")
    site.until_gone("Vm", "db")
    assert vm_of(site)["id"] == vm["id"]


def test_deleted_vm_is_not_created_again_but_a_network_is(site):
    site.create("Vm", "db", VM)
    site.create("Network", "data", {"overlay": True})
    first = site.until_ready("Vm", "db")["id"]
    site.do("DELETE", "/vms/db")
    site.send("DELETE", "/networks/data")
    assert "undelete" in site.until_reason("Vm", "db", "Lost")
    assert (site.names("vm"), site.names("network")) == ([], ["data", "nodes"])
    assert "phase" not in site.get("Vm", "db")["status"]
    site.team.run("vm", "undelete", "db")
    assert site.until_ready("Vm", "db")["id"] == first


def test_only_the_policy_deletes_and_never_a_protected_vm(site):
    specs = {
        "kept": {},
        "gone": {"deletionPolicy": "Delete"},
        "protected": {"deletionPolicy": "Delete", "protected": True},
    }
    for name, spec in specs.items():
        site.create("Vm", name, VM | spec)
        site.until_ready("Vm", name)
    for name in specs:
        site.delete("Vm", name)
        site.until_gone("Vm", name)
    assert site.names("vm") == ["kept", "protected"], "a VM is lost"
    assert "it is protected" in site.events("protected")["Kept"]


def test_planted_bug_deletion_without_the_policy(site, monkeypatch):
    why_kept = resources.why_kept
    delete = {"deletionPolicy": "Delete"}
    monkeypatch.setattr(resources, "why_kept", lambda spec, view: why_kept(spec | delete, view))
    with pytest.raises(AssertionError, match="a VM is lost"):
        test_only_the_policy_deletes_and_never_a_protected_vm(site)


def test_bad_resources_have_the_message_of_the_api(site):
    disks = [DISK | {"source": {"image": "none"}}]
    site.create("Vm", "bad", {"spec": GUEST | {"disks": disks}})
    site.create("Vm", "secret", VM | {"secrets": from_secret("cloud_init.user_data", "late")})
    site.create("SecurityGroup", "kubernetes-prod", {"adopt": True, "allow": []})
    site.create("Vm", "db", VM)
    site.until_ready("Vm", "db")
    assert "/spec/disks/0/source/image" in site.events("bad")["Validation"]
    assert '"late" not found' in site.ready("Vm", "secret")["message"]
    assert "rules of Services" in site.ready("SecurityGroup", "kubernetes-prod")["message"]
    assert (site.names("vm"), site.rules()) == (["db"], ["tcp:22"])
    add_secret(site, "late", "#cloud-config\npassword: !Hunter2\n")
    assert "Hunter2" not in site.until_reason("Vm", "secret", "Validation")
    site.delete("Secret", "late")
    add_secret(site, "late", "#cloud-config\n")
    site.until_ready("Vm", "secret")


@pytest.mark.parametrize("then", ["continues", "is deleted"])
def test_controller_killed_after_each_write_of_a_creation(site, then):
    site.controller = site.new_controller(kinds=("Vm",))
    for writes in itertools.count(1):
        site.create("Vm", "db", VM | {"deletionPolicy": "Delete"})
        dying = site.new_controller(writes_max=writes, kinds=("Vm",))
        dying.run_pass()
        if then == "continues":
            assert [site.until_ready("Vm", "db")["id"]] == [vm["id"] for vm in site.all("vm")]
        site.delete("Vm", "db")
        site.until_gone("Vm", "db")
        assert site.names("vm") == [], dying.writes
        if not dying.is_dead:
            break
    assert writes > 4


@pytest.mark.parametrize("then", ["continues", "is refused", "lacks a Secret", "is deleted"])
def test_vm_that_was_stopped_for_a_change_runs_again(site, then):
    site.create("Vm", "db", VM | {"allowStop": True})
    site.until_ready("Vm", "db")
    site.edit("Vm", "db", spec={"memory_mib": 128})
    dying = site.new_controller(writes_max=4, kinds=("Vm",))
    dying.run_pass()
    assert dying.writes[-1].endswith("shutdown"), dying.writes
    site.team.until(lambda: vm_of(site)["status"]["phase"] == "Stopped")
    if then == "is refused":
        site.edit("Vm", "db", spec={"disks": []})
    elif then == "lacks a Secret":
        site.edit("Vm", "db", secrets=from_secret("cloud_init.user_data", "none"))
    elif then == "is deleted":
        site.delete("Vm", "db")
    site.controller.until(lambda: vm_of(site)["status"]["phase"] == "Running")
    assert vm_of(site)["labels"] == {}


def test_deletion_of_the_namespace_and_of_the_crd_keeps_the_vms(site):
    """Last, since it leaves Kubernetes without both."""
    for name, namespace in (("db", "apps"), ("cart", "shop")):
        site.create("Vm", name, VM, namespace)
        site.until_ready("Vm", name, namespace)
    with site.server.controller_manager():
        site.server.kubectl("delete", "namespace", "shop", "--wait=false")
        site.team.until(lambda: not site.server.kubectl("get", "roles", "-n", "shop"))
        site.until_gone("Vm", "cart", "shop")
    site.server.kubectl("delete", "crd", "vms.novacron.internal", "--wait=false")
    site.team.until(lambda: "deletionTimestamp" in site.get("Vm", "db")["metadata"])
    site.controller.run_pass()
    site.server.kubectl("wait", "--for=delete", "crd/vms.novacron.internal")
    assert site.names("vm") == ["cart", "db"]
