"""Tests which tenants `novacron doctor` and `novacron status` cover, on the real API."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from controlplane.cli.cluster import doctor
from shared.model import AttemptState, ObservedPower
from shared.records.identity import Tenant
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN
from tests.worlds.cli.fake_api import served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi

__all__ = ["cell"]


@pytest.fixture
def admin(cell, tmp_path, monkeypatch):
    """Yield the cluster's administrator. Two tenants have a VM erp; that of shop has crashed."""
    # The world's replica has no ports.
    monkeypatch.setattr(doctor, "_ports", lambda *_: ())
    directory, api = cell.root / "replicas" / "r1", RealApi()
    world = api.world
    node = world.state.nodes[world.join("n1")].record
    shop = Tenant(id="tenant-2", name="shop", created_at=BORN, updated_at=BORN)
    world.state.put(shop, world.state.revision)
    for tenant in ("default", shop.id):
        vm = running_vm(world.ids.new("vm"), 1, node.id, node.boot_id, BORN)
        if tenant == shop.id:
            ended = replace(vm.status.attempt, state=AttemptState.ENDED)
            crashed = {"crashes": 3, "not_before": BORN, "power_seen": ObservedPower.CRASHED}
            vm = replace(vm, status=replace(vm.status, attempt=ended, **crashed))
        world.state.put(replace(vm, name="erp", tenant=tenant), world.state.revision)
    with served(api, directory / "controlplane.crt", directory / "controlplane.key"):
        person = Person(api, cell, tmp_path / "admin")
        person.environ["NOVACRON_TOKEN"] = world.token
        yield person
    api.loop.close()


def findings(person: Person, options: str = "") -> dict[str, dict[str, str]]:
    person.run("doctor", "-o", "json", *options.split())
    return {finding["code"]: finding for finding in json.loads(person.stdout)["findings"]}


def test_cluster_role_gets_the_health_of_all_tenants(admin):
    found = findings(admin)

    assert found["vms"]["detail"] == "1 of 2 is in the desired state"
    assert found["vm_crashed"]["detail"].endswith("(tenant shop)")
    assert found["vm_crashed"]["remedy"].startswith("novacron --tenant shop vm logs erp")
    assert "tenant" not in found
    assert "1 crashed" in admin.does("status")


def test_advice_repeats_the_tenant_of_the_command(admin):
    admin.run("--tenant", "shop", "doctor")
    assert "novacron --tenant shop vm logs erp" in admin.stdout
    assert "(novacron --tenant shop doctor suggests fixes)" in admin.does("status --tenant shop")


def test_status_as_json_names_its_tenant(admin):
    assert json.loads(admin.does("status --tenant shop -o json"))["tenant_name"] == "shop"
    assert json.loads(admin.does("status -o json"))["tenant_name"] == ""


def test_health_of_one_tenant_names_it(admin):
    found = findings(admin, "--tenant default")

    assert "vm_crashed" not in found
    assert "tenant default" in found["tenant"]["detail"]
    admin.environ["NOVACRON_TENANT"] = "shop"
    assert admin.does("status").split()[:2] == ["Tenant:", "shop"]


@pytest.mark.parametrize(
    ("limit", "counted"), [("--in default", "1 of 1"), ("--scope vms:read", "1 of 2")]
)
def test_limited_key_of_a_cluster_role_gets_what_it_may_see(admin, limit, counted):
    admin.does("service-account create ci")
    admin.does("service-account grant ci viewer --cluster")
    key = json.loads(admin.does(f"api-key create key --service-account ci {limit} -o json"))
    admin.environ["NOVACRON_TOKEN"] = key["token"]

    assert findings(admin)["vms"]["detail"].startswith(counted)
