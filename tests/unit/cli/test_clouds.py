"""Tests novacron cloud, and what other commands do with VMs at clouds, against the real API."""

from __future__ import annotations

import json
import os
import random
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from controlplane.cli.core.invocation import Invocation
from controlplane.cli.vm.commands import new_output
from controlplane.features.clouds.commands.progress import BeginRequest, MarkStale, ObserveInstance
from sdk import objects
from sdk.objects.kinds import without
from shared.errors import CloudUnreachable
from shared.journals.cloud_moves import Moved
from shared.model import Vm
from shared.providers.port import TAG
from tests.worlds.cli.fake_api import FakeTerminal, served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi
from tests.worlds.core.world import ready_image
from tests.worlds.features.clouds import KEY, connect_cloud, create_at_cloud

__all__ = ["cell"]


@pytest.fixture
def api(cell):
    directory, real = cell.root / "replicas" / "r1", RealApi()
    real.loop.run_until_complete(connect_cloud(real.world.context))
    with served(real, directory / "controlplane.crt", directory / "controlplane.key"):
        yield real
    real.loop.close()


@pytest.fixture
def admin(api, cell, tmp_path):
    person = Person(api, cell, tmp_path / "admin")
    person.environ["NOVACRON_TOKEN"] = api.world.token
    return person


def lines(text):
    return [" ".join(line.split()) for line in text.splitlines()]


def adopt(admin, instance):
    """Adopt an instance, and record its tag as the leader would."""
    world = admin.api.world
    admin.does(f"cloud adopt amazon {instance.name} --no-wait")
    vm = world.state.named(Vm, instance.name, "default")
    world.apply(
        ObserveInstance(vm_id=vm.id, seen=world.cloud.change(instance.id, tags={TAG: vm.cloud.tag}))
    )
    return vm


def test_dry_run_lists_missing_permissions_and_saves_nothing(admin, api, tmp_path):
    (tmp_path / "key").write_text(KEY)
    api.world.cloud.missing = ("ec2:RunInstances",)
    admin.fails(1, f"cloud create ireland aws://eu-west-1 --key-file {tmp_path}/key --dry-run")
    assert "Missing permissions: ec2:RunInstances" in lines(admin.stdout)
    assert admin.does("cloud ls -o name") == "amazon\n"


def test_set_changes_maps_and_limits_and_names_the_options_at_fault(admin):
    admin.does("cloud set amazon --unmap image:debian-13 --map network:lan= --map image:b=ami-1")
    admin.does("cloud set amazon --limit default=20 --read-only on")
    shown = json.loads(admin.does("cloud show amazon -o json"))
    assert (shown["images"], shown["networks"], shown["read_only"]) == ({"b": "ami-1"}, {}, True)
    assert shown["limits"][0]["limit"] == "20.00"
    errors = admin.fails(1, "cloud set amazon --map flavor:m.small=t9.huge --limit nobody=1")
    assert "--map flavor:m.small: " in errors
    assert "--limit nobody: " in errors
    assert "image:NAME" in admin.fails(2, "cloud set amazon --map disk:a=b")


def test_show_prints_limits_while_the_provider_is_down(admin, api):
    async def down(name, call):
        raise CloudUnreachable("no answer")

    api.world.cloud.intercept = down
    assert "default 0 1000.00 EUR 0.00 0.00 0.00 -" in lines(admin.does("cloud show amazon"))
    assert "the resources cannot be listed now" in admin.stderr


def test_adopt_reports_every_refusal_and_adopts_the_rest(admin, api):
    twins = [api.world.cloud.add("twin").id for _ in range(2)]
    api.world.cloud.add("shop")
    errors = admin.fails(9, "cloud adopt amazon twin nope shop --no-wait")
    assert ", ".join(twins) in errors
    assert "no instance 'nope'" in errors
    assert admin.does("vm ls -o name") == "shop\n"


def test_vm_without_a_price_is_unknown_and_a_stale_one_says_so(admin, api):
    vm = adopt(admin, api.world.cloud.add("shop", "m5.xlarge"))
    assert "Price: unknown: no price for instance type m5.xlarge at amazon" in lines(
        admin.does("vm show shop")
    )
    api.world.apply(MarkStale(vm_id=vm.id, as_of=api.world.clock.at))
    row = lines(admin.does("vm ls"))[1]
    assert row.startswith("shop Running, as of 20")
    assert " cloud amazon " in row


def test_confirmations_say_what_stays_at_the_provider(admin, api, monkeypatch):
    instance = api.world.cloud.add("shop")
    disk = replace(instance.disks[0], deleted_with_vm=False)
    adopt(admin, api.world.cloud.change(instance.id, disks=(disk,)))
    questions = []
    monkeypatch.setattr("click.confirm", lambda question, err: questions.append(question))
    for verb in ("rm", "release"):
        assert admin.run("vm", verb, "shop", terminal=FakeTerminal(typed=("n",))) != 0
    assert f"the disks {disk.id} stay" in questions[0]
    assert "keep costing money" in questions[1]


def test_explain_compares_prices_and_its_command_creates_the_vm_there(admin, api):
    api.world.state.put(ready_image(api.world.ids.new("image"), "debian-13"), 1)
    admin.does("network create lan --bridge br0")
    admin.does(
        "vm create web --flavor m.small --image debian-13 --disk root=10GiB --nic lan --no-wait"
    )
    explained = lines(admin.does("vm explain web"))
    assert any(line.startswith("amazon fits t3.small 15.") for line in explained)
    command = shlex.split(explained[-1])[1:]
    assert "web-c would be created at cloud amazon" in admin.does(" ".join(command), "--dry-run")
    assert admin.stdout.count("Traffic and taxes are not included") == 1


def test_unconfirmed_creation_is_shown_and_cleared(admin, api):
    operation = api.loop.run_until_complete(create_at_cloud(api.world.context, "web"))
    api.world.apply(BeginRequest(operation_id=operation.id))
    api.loop.run_until_complete(api.world.call("POST vms/web/actions/release"))
    assert f"{operation.target} (web): up to 1 instances" in admin.does("cloud show amazon")
    admin.does(f"cloud set amazon --clear-unconfirmed {operation.target}")
    assert "Unconfirmed" not in admin.does("cloud show amazon")


def test_price_list_takes_the_providers_names_and_is_exported_without_cloud_vms(
    admin, api, tmp_path
):
    adopt(admin, api.world.cloud.add("shop"))
    options = "--flavor-hour SCS-2V:4=0.03 --snapshot-gib-month 0.05 --bills-stopped off"
    options += " --billing-unit hour"
    admin.does(f"price-list create later --cloud amazon --from 2099-01 --currency EUR {options}")
    admin.does(f"apply --write {tmp_path}/infra")
    *_, later = yaml.safe_load_all((tmp_path / "infra/price-lists.yaml").read_text())
    assert (later["cloud"], later["bills_stopped"]) == ("amazon", False)
    assert later["billing_unit_s"] == 3600
    assert "Billing unit: 3600 s" in lines(admin.does("price-list show later"))
    # Files from before 0.8 state no unit.
    (old := tmp_path / "old.yaml").write_text(yaml.safe_dump(without(later, "billing_unit_s")))
    assert "No changes" in admin.does(f"apply -f {old} --dry-run")
    assert later["flavor_hour"] == {"scs-2v-4": "0.03"}
    assert later["snapshot_gib_month"] == {"default": "0.05"}
    assert not {"vms.yaml", "clouds.yaml"} & {path.name for path in tmp_path.glob("infra/*")}

    file = tmp_path / "vm.yaml"
    file.write_text("kind: vm\nname: shop\nflavor: m.small\n")
    admin.fails(4, f"apply -f {file} --replace shop")
    assert "is at the cloud amazon" in admin.stdout
    file.write_text("kind: vm\nname: new\ncloud: amazon\n")
    assert "cloud: is unknown" in admin.fails(2, f"apply -f {file}")


@pytest.mark.long
def test_ansible_lists_a_cloud_vm_and_does_not_delete_it(admin, api, tmp_path):
    adopt(admin, api.world.cloud.add("shop", public_addresses=("203.0.113.7",)))
    collection = tmp_path / "ansible_collections" / "novacron"
    collection.mkdir(parents=True)
    (collection / "cluster").symlink_to(Path(__file__).parents[3] / "ansible")
    (tmp_path / "a.novacron.yml").write_text("plugin: novacron.cluster.vms\n")
    settings = {"ANSIBLE_COLLECTIONS_PATH": str(tmp_path), "LC_ALL": "C.UTF-8"}
    environ = os.environ | admin.environ | settings

    def run(program, *arguments):
        command = (Path(sys.executable).with_name(program), *arguments)
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        return subprocess.run(command, env=environ, cwd=tmp_path, check=False, **options).stdout

    listed = json.loads(run("ansible-inventory", "-i", "a.novacron.yml", "--list"))
    assert listed["cloud_amazon"]["hosts"] == ["shop"]
    host = json.dumps(listed["_meta"]["hostvars"]["shop"]["ansible_host"])
    assert "203.0.113.7" in host
    task = ("-m", "novacron.cluster.novacron_vm", "-a", "name=shop state=absent")
    assert "is at the cloud amazon" in run("ansible", "localhost", *task)


def test_follow_prints_an_unchanged_log_once(admin, api):
    adopt(admin, api.world.cloud.add("shop"))
    terminal = FakeTerminal()
    terminal.sleeps_left = 2
    assert admin.does("vm logs shop --follow", terminal=terminal).count("shop login:") == 1
    assert sum(request.path.endswith("console-log") for request in api.requests) > 1


@pytest.mark.parametrize(
    ("before", "window", "new"),
    [(b"", b"ab", b"ab"), (b"ab", b"abc", b"c"), (b"abcd", b"cdef", b"ef"), (b"ab", b"xy", b"xy")],
)
def test_new_output_is_what_follows_the_overlap(before, window, new):
    assert new_output(before, window) == new


def test_declarations_neither_start_nor_delete_a_held_original(admin, api, tmp_path):
    api.world.state.put(ready_image(api.world.ids.new("image"), "debian-13"), 1)
    admin.does(
        "vm create web --flavor m.small --image debian-13 --disk root=10 --stopped --no-wait"
    )
    vm = api.world.state.named(Vm, "web", "default")
    moved = Moved(cloud="cloud-1", cloud_name="amazon", vm="vm-2", tag="t", name="web")
    api.world.state.put(replace(vm, moved=moved), api.world.state.revision)
    (file := tmp_path / "vm.yaml").write_text("kind: vm\nname: web\nspec: {power: running}\n")
    admin.fails(4, f"apply -f {file} --replace web")
    assert "is the held original" in admin.stdout

    # Terraform knows the VM by its id, and only warns while it plans.
    with closing(Invocation(admin.environ, FakeTerminal(), random.Random())) as invocation:
        inventory, kind = objects.Inventory(invocation.transport), objects.KINDS["vm"]
        view, fields = inventory.get("vm", vm.id), {"name": "web", "spec": {"power": "running"}}
        with pytest.raises(objects.ChangeRefused, match="is the held original"):
            objects.update(inventory, kind, fields, view, kind.compare(inventory, fields, view))
        with pytest.raises(objects.ChangeRefused, match="is the held original"):
            objects.delete(inventory, kind, vm.id)
