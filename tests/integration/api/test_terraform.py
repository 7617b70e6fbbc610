"""Real Terraform and OpenTofu manage a cluster of simulated nodes through the provider."""

from __future__ import annotations

import json
import re
import shutil
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from controlplane.features.alerts.settings import AlertSettings
from sdk.objects import KINDS
from standalone import simulated, simulated_publisher
from tests.closed_port import closed_port
from tests.source_tree import ROOT
from tests.worlds.integration.terraform import PROGRAMS, Terraform, simulated_cluster

__all__ = ["closed_port"]


def examples_of(page: str) -> str:
    return "\n".join(re.findall(r"```hcl\n(.*?)```", (ROOT / "docs" / page).read_text(), re.S))


MANUAL = examples_of("terraform.md")
EVERY_KIND = (ROOT / "tests/data/terraform/every_kind.tf").read_text()
DATABASE = """
resource "novacron_vm" "db" {
  name = "db"
  protected = true
  allow_stop = false
  allow_replace = false
  spec = { vcpus = 1, memory_mib = 64, disks = [{ name = "root", size_gib = 1 }]
    boot = { kernel = "tiny-kernel", initrd = "tiny-initrd" } }
}
"""
AUTOMATED = """
resource "novacron_image" "debian" {
  name    = "debian-13"
  catalog = "debian-13"
}
locals {
  disks = [{ name = "root", size_gib = 1, source = { image = novacron_image.debian.name } }]
}
resource "novacron_vm" "dev" {
  name        = "dev"
  description = "ignored"
  labels      = { env = "dev" }
  spec        = { vcpus = 1, memory_mib = 64, power = "running", disks = local.disks }
}
resource "novacron_schedule" "office" {
  name     = "office"
  labels   = { env = "dev" }
  shutdown = "SOON"
}
resource "novacron_template" "worker" {
  name = "worker"
  spec = { vcpus = 1, memory_mib = 64, disks = local.disks }
}
resource "novacron_vm_group" "workers" {
  name           = "workers"
  template       = novacron_template.worker.name
  vm_group_count = 1
  scaling        = { min = 1, max = 4, target_cpu = 60 }
}
resource "novacron_schedule" "peak" {
  name      = "peak"
  vm_group  = novacron_vm_group.workers.name
  peak_from = "SOON"
  peak_to   = "LATER"
  peak_min  = 3
}
"""
SPELLINGS = """
resource "novacron_network" "lan" {
  name    = "inside"
  overlay = true
  subnet  = "10.1.0.0/24"
}
resource "novacron_security_group" "web" {
  name  = "web"
  allow = ["tcp:443", "TCP:22"]
}
resource "novacron_vm" "web" {
  name        = "web"
  description = "Grüße"
  labels      = { tier = "web" }
  spec = {
    vcpus      = sensitive(1)
    memory_mib = "64"
    boot       = { kernel = "tiny-kernel", initrd = "tiny-initrd" }
    disks      = [{ name = "root", size_gib = 1 }]
    nics       = [{ network = novacron_network.lan.id, mac = "52:54:00:AB:CD:EF" }]
  }
  lifecycle { ignore_changes = [labels["owner"], spec.disks[0].size_gib] }
}
"""
SHARED_WITH_OTHERS = """
locals {
  spec = { vcpus = 1, memory_mib = 64, disks = [{ name = "root", size_gib = 1 }]
    boot = { kernel = "tiny-kernel", initrd = "tiny-initrd" } }
}
resource "terraform_data" "tier" {
  input = "first"
}
resource "novacron_vm" "db" {
  name       = "db"
  labels     = { tier = terraform_data.tier.output }
  spec       = local.spec
  cloud_init = { user_data = "#cloud-config\\nhostname: first\\n" }
  lifecycle { ignore_changes = [spec.memory_mib, cloud_init, labels["owner"]] }
}
resource "novacron_template" "worker" {
  name = "worker"
  spec = local.spec
}
resource "novacron_vm_group" "workers" {
  name           = "workers"
  template       = novacron_template.worker.name
  vm_group_count = 1
  old_first      = false
  lifecycle { ignore_changes = [vm_group_count] }
}
"""
# Each changes an object of EVERY_KIND in place.
EDITS = {
    "{ vms = 20 }": "{ vms = 30, volumes = 5 }",
    "correct horse battery staple": "correct horse battery staples",
    '[{ role = "viewer" }]': '[{ role = "operator", tenant = "default" }]',
    "overcommit = 1.1": "overcommit = 1.25",
    '"tcp:443", "tcp:22@10.0.0.0/8", ': "",
    'labels     = { tier = "web" }': "expiry = { for_s = 86400 }",
    "size_gib = 1\n  pool": "size_gib = 2\n  pool",
    "vm         = novacron_vm.it.name": "",
    "vm_group_count = 1": "scaling = { min = 1, max = 2, target_cpu = 60 }",
    'start    = "07:00"': 'start = "06:00"',
    'labels = { tier = "gold" }': 'labels = { tier = "gold" }\nkeep = 5',
    "{ daily = 7 }": "{ daily = 7, weekly = 5 }\npaused = true",
}
SECRETS = ("correct horse", "guest-secret", "route-secret", "url-secret", "nck_")
WAIT_LIMIT_S = 120


@pytest.fixture(params=PROGRAMS)
def terraform(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    closed_port: int,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Terraform]:
    receiver = f"127.0.0.1:{closed_port}"
    monkeypatch.setattr(simulated, "AlertSettings", lambda: AlertSettings(hosts=(receiver,)))
    with simulated_cluster() as login:
        yield Terraform(request.param, tmp_path, login | {"TF_VAR_receiver": receiver})


def wait_until(condition: Callable[[], object]) -> None:
    end_s = time.monotonic() + WAIT_LIMIT_S
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.5)


def test_manual_example_is_applied_changed_and_destroyed(terraform: Terraform) -> None:
    terraform.write(MANUAL)
    assert "6 added" in terraform.apply()
    assert len(set(json.loads(terraform.run("output", "-json", "addresses")))) == 3
    ids = terraform.ids()

    terraform.novacron("vm", "migrate", "web-2")
    terraform.assert_no_changes()

    terraform.edit("nginx", "apache2")
    refusal = terraform.run("plan", status=1)
    assert "This would replace the vm web-1 and lose data" in refusal
    assert "on main.tf line 22" in refusal
    terraform.edit("apache2", "nginx")
    terraform.edit("novacron_image.debian.name", '"debain-13"')
    terraform.edit("count  = 3", "count = 3\nallow_replace = true")
    assert "Cannot replace the vm web-" in terraform.apply(status=1)
    assert terraform.ids() == ids
    terraform.write(MANUAL)

    terraform.edit('tier = "web"', 'tier = "shop"')
    terraform.novacron("vm", "rm", "web-3", "--yes")
    assert "1 added" in terraform.apply()
    assert len(ids - terraform.ids()) == 1
    assert terraform.show("vm", "show", "web-1")["labels"] == {"tier": "shop"}

    terraform.novacron("vm", "snapshot", "create", "web-1", "nightly")
    terraform.run("plan", "-destroy", "-out=saved")
    assert "6 destroyed" in terraform.run("apply", "saved")
    assert terraform.show("vm", "ls")["items"] == []


@pytest.mark.long
def test_every_kind_is_created_changed_imported_and_destroyed(terraform: Terraform) -> None:
    types = {kind: f"novacron_{kind.name.replace('-', '_')}" for kind in KINDS.values()}
    assert {f'resource "{name}" "it"' in EVERY_KIND for name in types.values()} == {True}
    lookups = "".join(
        f'data "{name}" "it" {{\n  {kind.identity} = {name}.it.id\n'
        + (f"  tenant = {name}.it.tenant\n" if kind.has_tenant else "")
        + "}\n"
        for kind, name in types.items()
    )
    terraform.write(EVERY_KIND + lookups)
    output = terraform.apply()
    assert [secret for secret in SECRETS if secret in output] == []
    terraform.assert_no_changes()

    terraform.apply("-refresh-only")
    attributes = [instance["attributes"] for instance in terraform.instances()]
    for secret in ("token", "secret", "passphrase"):
        assert {bool(found[secret]) for found in attributes if secret in found} == {True}

    for old, new in EDITS.items():
        terraform.edit(old, new)
    terraform.edit("lifetime_s      = 86400", "lifetime_s = 3600")
    assert f"1 added, {len(EDITS)} changed, 1 destroyed" in terraform.apply()
    terraform.assert_no_changes()
    edited = (terraform.directory / "main.tf").read_text().removesuffix(lookups)
    attributes = [instance["attributes"] for instance in terraform.instances()]

    ids, state = terraform.ids(), terraform.directory / "terraform.tfstate"
    imports = "".join(
        f"import {{\n  to = {resource['address']}\n"
        f'  id = "{resource["values"].get("tenant") or ""}/{resource["values"]["name"]}"\n}}\n'
        for resource in json.loads(terraform.run("show", "-json"))["values"]["root_module"][
            "resources"
        ]
        if resource["mode"] == "managed" and resource["type"] != "novacron_api_key"
    )
    (key,) = (found["id"] for found in attributes if "token" in found)
    state.unlink()
    terraform.write(f'{edited}{imports}import {{\n  to = novacron_api_key.it\n  id = "{key}"\n}}\n')
    assert f"{len(ids)} imported, 0 added" in terraform.apply()
    assert terraform.ids() == ids
    terraform.assert_no_changes()

    terraform.write(edited)
    assert f"{len(ids)} destroyed" in terraform.run("destroy", "-auto-approve")


@pytest.mark.long
def test_what_the_cluster_changes_is_no_drift(terraform: Terraform) -> None:
    terraform.write(MANUAL.replace("vcpus      = 1", 'vcpus = 1\npower = "running"'))
    terraform.apply()
    novacron = terraform.novacron

    def node_of(name: str) -> str:
        return terraform.show("vm", "show", name)["status"]["node_name"]

    drained = node_of("web-2")
    novacron("node", "drain", drained)
    assert node_of("web-2") != drained
    terraform.assert_no_changes()
    novacron("node", "uncordon", drained)

    novacron("vm", "snapshot", "create", "web-2", "before")
    novacron("vm", "move-disk", "web-3", "root", "--pool", "shared")
    terraform.assert_no_changes()

    novacron("backup", "target", "create", "main", "/backups")
    novacron("backup", "run", "web-2")
    backup = novacron("backup", "ls", "--vm", "web-2", "-o", "name").strip()
    novacron("vm", "stop", "web-2")
    novacron("backup", "restore", backup, "--over", "web-2", "--yes")
    terraform.assert_no_changes()


@pytest.mark.long
def test_what_automation_changes_is_no_drift(
    terraform: Terraform, monkeypatch: pytest.MonkeyPatch
) -> None:
    soon, later = (f"{datetime.now(UTC) + timedelta(seconds=s):%H:%M}" for s in (80, 3600))
    terraform.write(AUTOMATED.replace("SOON", soon).replace("LATER", later))
    terraform.apply()

    # The publisher's file grows, so it has a new checksum.
    monkeypatch.setattr(simulated_publisher, "MIB", 2 * simulated_publisher.MIB)
    terraform.novacron("image", "update", "debian-13")
    assert len(terraform.show("image", "ls")["items"]) == 2
    terraform.assert_no_changes()

    wait_until(lambda: terraform.show("vm", "show", "dev")["status"]["phase"] == "Stopped")
    wait_until(lambda: terraform.show("vm-group", "show", "workers")["wanted"] == 3)
    # Idle members would make autoscaling take a quarter of an hour, so set its field directly.
    terraform.novacron("vm-group", "set", "workers", "--count", "2")
    terraform.assert_no_changes()

    terraform.edit('"ignored"', '"changed"')
    assert "0 added, 1 changed" in terraform.apply()
    assert terraform.show("vm", "show", "dev")["status"]["phase"] == "Stopped"

    terraform.run("destroy", "-auto-approve")
    assert [image["superseded"] for image in terraform.show("image", "ls")["items"]] == [True]


@pytest.mark.long
def test_changes_that_stop_replace_or_destroy_need_consent(terraform: Terraform) -> None:
    terraform.write(DATABASE)
    terraform.apply()
    (first,) = terraform.ids()

    terraform.edit("size_gib = 1", "size_gib = 2")
    terraform.edit("vcpus = 1", "vcpus = 2")
    assert "This would shut down the vm db" in terraform.run("plan", status=1)
    terraform.edit("allow_stop = false", "allow_stop = true")
    terraform.run("plan", "-out=saved")
    terraform.novacron("vm", "migrate", "db")
    terraform.run("apply", "saved")
    vm = terraform.show("vm", "show", "db")
    assert (vm["id"], vm["status"]["phase"], vm["spec"]["vcpus"]) == (first, "Running", 2)
    assert vm["spec"]["disks"][0]["size_gib"] == 2
    terraform.assert_no_changes()

    assert "The vm db is protected" in terraform.run("plan", "-destroy", status=1)
    assert "is protected" in terraform.apply("-replace=novacron_vm.db", status=1)
    terraform.edit("size_gib = 2", "size_gib = 1")
    terraform.edit("allow_replace = false", "allow_replace = true")
    terraform.edit("protected = true", "")
    assert "A protected object is never replaced" in terraform.run("plan", status=1)
    assert terraform.ids() == {first}

    terraform.novacron("vm", "unprotect", "db")
    assert "1 added, 0 changed, 1 destroyed" in terraform.apply()
    (second,) = terraform.ids()
    assert second != first

    # The same request again: the new object must not be the one that is destroyed next.
    terraform.edit("allow_stop = true", "lifecycle { create_before_destroy = true }")
    assert "import it" in terraform.apply("-replace=novacron_vm.db", status=1)
    assert terraform.ids() == {second} == {terraform.show("vm", "show", "db")["id"]}


@pytest.mark.long
def test_apply_makes_only_the_changes_of_its_plan(terraform: Terraform) -> None:
    terraform.write(SHARED_WITH_OTHERS)
    terraform.apply()
    novacron = terraform.novacron
    novacron("vm-group", "set", "workers", "--count", "3")
    novacron("vm", "stop", "db")
    novacron("vm", "set", "db", "--memory", "128MiB")
    novacron("vm", "start", "db")
    generation = terraform.show("vm", "show", "db")["status"]["generation"]

    terraform.edit('"first"', '"second"')
    terraform.edit("hostname: first", "hostname: second")
    terraform.edit("= false", "= true")
    assert "3 to change" in terraform.run("plan", "-out=saved")
    novacron("vm", "label", "db", "owner=ada")
    terraform.run("apply", "saved")

    vm = terraform.show("vm", "show", "db")
    assert (vm["spec"]["memory_mib"], vm["status"]["generation"]) == (128, generation)
    assert vm["labels"] == {"tier": "second", "owner": "ada"}
    assert terraform.show("vm-group", "show", "workers")["count"] == 3
    terraform.assert_no_changes()

    terraform.edit("[vm_group_count]", "[]")
    terraform.edit("vm_group_count = 1", "vm_group_count = 4")
    terraform.edit('[spec.memory_mib, cloud_init, labels["owner"]]', "all")
    assert "1 to change" in terraform.run("plan", "-out=saved")
    novacron("vm-group", "set", "workers", "--count", "5")
    assert "has changed since the plan" in terraform.run("apply", "saved", status=1)
    assert terraform.show("vm-group", "show", "workers")["count"] == 5


@pytest.mark.long
def test_generated_configuration_plans_nothing_with_a_plan_only_key(terraform: Terraform) -> None:
    terraform.write(MANUAL)
    terraform.apply()
    (terraform.directory / "terraform.tfstate").unlink()
    terraform.write('import {\n  to = novacron_vm.web\n  id = "web-1"\n}\n')
    terraform.run("plan", "-generate-config-out=generated.tf")
    revision = terraform.show("vm", "show", "web-1")["revision"]
    assert "1 imported, 0 added" in terraform.apply()
    assert terraform.show("vm", "show", "web-1")["revision"] == revision

    terraform.novacron("service-account", "create", "ci")
    terraform.novacron("service-account", "grant", "ci", "tenant-admin", "--in", "default")
    key = terraform.show("api-key", "create", "plan", "--service-account", "ci", "--plan-only")
    terraform.environ["NOVACRON_TOKEN"] = key["token"]
    terraform.assert_no_changes()
    terraform.write(DATABASE)
    assert "1 to add" in terraform.run("plan")
    assert "plan-only" in terraform.apply(status=1)


@pytest.mark.long
def test_traps_reported_for_other_providers(terraform: Terraform, tmp_path: Path) -> None:
    """Other spellings, ignore_changes, a CI job's long TMPDIR, and a mirror of the user's own."""
    terraform.environ["TMPDIR"] = str(tmp_path / ("long" * 30))
    Path(terraform.environ["TMPDIR"]).mkdir()
    mirror = tmp_path / "mirror"
    terraform.novacron("terraform", "install", "--dir", str(mirror))
    shutil.rmtree(tmp_path / ".local")
    (tmp_path / ".terraformrc").write_text(
        f'provider_installation {{\n  filesystem_mirror {{\n    path = "{mirror}"\n  }}\n}}\n'
    )
    terraform.run("init", "-lockfile=readonly")
    terraform.write(SPELLINGS)
    terraform.apply()
    terraform.assert_no_changes()

    terraform.edit('["tcp:443", "TCP:22"]', '["tcp:22-22", "tcp:443"]')
    terraform.edit("novacron_network.lan.id", "novacron_network.lan.name")
    terraform.novacron("vm", "label", "web", "owner=ada")
    terraform.novacron("vm", "grow-disk", "web", "root", "5GiB")
    terraform.assert_no_changes()

    terraform.edit("Grüße", "moved")
    assert "0 added, 1 changed, 0 destroyed" in terraform.apply("-refresh=false")
    terraform.assert_no_changes()
    assert terraform.show("vm", "show", "web")["labels"] == {"tier": "web", "owner": "ada"}


@pytest.mark.long
def test_overviews_example_runs_with_a_saved_login(terraform: Terraform, tmp_path: Path) -> None:
    environ = terraform.environ
    (tmp_path / "token").write_text(environ.pop("NOVACRON_TOKEN"))
    cluster = ("--endpoint", environ.pop("NOVACRON_ENDPOINT"), "--ca", environ.pop("NOVACRON_CA"))
    terraform.write(examples_of("infrastructure-as-code.md"))
    assert "not logged in" in terraform.run("plan", status=1)

    terraform.novacron("login", *cluster, "--token-file", str(tmp_path / "token"))
    terraform.novacron("image", "import", "debian-13")

    assert "4 added" in terraform.apply()
    terraform.assert_no_changes()
