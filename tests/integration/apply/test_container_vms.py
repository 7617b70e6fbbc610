"""The CLI, `novacron apply` and the Terraform provider create and update container VMs."""

from __future__ import annotations

import re
import shlex
import shutil
from pathlib import Path

import pytest

from controlplane.cli.terraform.schema import ResourceType
from sdk.objects import KINDS
from tests.worlds.cli.terraform import Instance, Run
from tests.worlds.core.container_images import Layout, entry
from tests.worlds.integration.declared import Team

pytestmark = pytest.mark.skipif(not shutil.which("sqfstar"), reason="needs squashfs-tools")

MANUAL = Path(__file__).parents[3] / "docs" / "containers.md"
SIZE = ("--vcpus", 1, "--memory", 128)
FILE = """
template:
  - name: base
    spec: {vcpus: 1, memory_mib: 128, container: {env: {SHARED: hush-1}}}
vm:
  - name: shop
    template: base
    spec:
      power: stopped
      display: true
      boot: {cmdline: debug}
      disks: [{name: root, source: {image: web}}, {name: data, size_gib: 1}]
      container:
        args: [a, b]
        env: {pool: hush-2, TOKEN: {from: env TOKEN}}
        mounts: [{disk: data, path: /data}]
"""


@pytest.fixture(scope="module", autouse=True)
def images(login, tmp_path_factory):
    team = Team(login, tmp_path_factory.mktemp("images"))
    for name, volume in (("web", "/data"), ("web-2", "/cache")):
        archive = team.directory / f"{name}.tar"
        layout = Layout([entry("serve", b"#!/bin/sh\n")], Cmd=["/serve"], Volumes={volume: {}})
        archive.write_bytes(layout.archive())
        team.run("image", "upload", name, archive)


def container_of(team):
    return team.get("/vms/shop")["spec"]["container"]


def test_cli_creates_shows_and_updates_a_container_vm(team):
    file = team.directory / "env"
    file.write_bytes(b'\xef\xbb\xbf# comment\r\n\r\n  A="hush"\r\nOWN\r\n')
    team.environ["OWN"] = "hush"
    options = ("--disk", "data=1", "--mount", "data:/data", "--env-file", file, "--env", "B=")
    command = ("--entrypoint", "/serve", "--", "-o", "json", "x/y", "a b")

    assert "/data" in team.run("image", "show", "web")
    team.run("vm", "create", "shop", "--image", "web", "--stopped", *SIZE, *options, *command)
    assert "at its next start" in team.run("vm", "set", "shop", "--image", "web-2")
    shown = team.run("vm", "show", "shop")
    for text in ("web-2, pending", "/serve -o json x/y 'a b'", "A, B, OWN", "data:/data"):
        assert text in shown
    assert "hush" not in shown

    options = ("--unset-env", "A", "--unmount", "data", "--reset-command", "--restart")
    said = team.run("vm", "set", "shop", *options)
    vm = team.get("/vms/shop")
    assert "keeps data in /cache" in said
    assert (vm["status"]["phase"], vm["next_image"]) == ("Stopped", "web-2")
    container = container_of(team)
    assert (sorted(container["env"]), container["mounts"]) == (["B", "OWN"], [])
    assert container["entrypoint"] is container["args"] is None


@pytest.mark.long
def test_restart_applies_the_new_image(team):
    assert "keeps data in /data" in team.run("vm", "create", "shop", "--image", "web", *SIZE)

    assert "restarted" in team.run("vm", "set", "shop", "--image", "web-2", "--restart")

    vm = team.get("/vms/shop")
    assert (vm["spec"]["power"], vm["next_image"]) == ("running", None)
    assert vm["status"]["phase"] == "Running"
    assert vm["spec"]["disks"][0]["source"]["image"] == "web-2"


def test_vm_commands_of_the_manual_succeed(team, monkeypatch):
    blocks = re.findall(r"```sh\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    lines = "".join(blocks).replace("\\\n", "").splitlines()
    commands = [shlex.split(line, comments=True)[1:] for line in lines if " vm " in line]
    monkeypatch.chdir(team.directory)
    (team.directory / "shop.env").write_text("A=1\n")
    team.run("network", "create", "lan", "--bridge", "br0")

    assert commands[0][:2] == ["vm", "create"]
    for command in commands:
        team.run(*command)

    assert team.get("/vms/shop")["spec"]["vcpus"] == 1


def test_cli_reports_all_bad_variables_without_their_text(team):
    file = team.directory / "env"
    file.write_text("A=1\nexport B=hush\nhush\n")

    said = team.run("vm", "create", "shop", "--env-file", file, "--env", "=hush", status=2)

    assert all(place in said for place in ("line 2", "line 3", "--env number 1"))
    assert "hush" not in said
    assert "must follow --" in team.run("vm", "create", "shop", "stray", status=2)
    assert "oci://" in team.run("image", "import", "debian-13", "--user", "ada", status=2)


@pytest.mark.parametrize("name", ["nginx:latest", "oci://nginx:latest"])
def test_short_name_of_an_image_is_refused_with_an_example(team, name):
    said = team.run("image", "import", "nginx", name, status=tuple(range(1, 10)))

    assert "oci://REGISTRY/library/nginx:latest" in said
    assert "[Hh]" not in said


def test_apply_settles_hides_values_and_updates_in_place(team):
    team.write(FILE)
    team.environ["TOKEN"] = "hush-3"
    assert "hush" not in team.apply()
    before = team.ids("vm")
    del team.environ["TOKEN"]
    team.assert_no_drift()

    team.edit("image: web", "image: web-2", "[a, b]", "[b, a]", "pool:", "OTHER:")
    assert "hush" not in team.plan("-o", "json") + team.apply()

    team.assert_no_drift()
    assert (team.ids("vm"), team.get("/vms/shop")["next_image"]) == (before, "web-2")
    assert set(container_of(team)["env"]) == {"SHARED", "OTHER", "TOKEN"}
    assert container_of(team)["args"] == ["b", "a"]
    team.run("apply", "--write", team.directory / "out")
    assert "env VM_SHOP_TOKEN" in (team.directory / "out/vms.yaml").read_text()
    assert "No changes" in team.run("apply", "-f", team.directory / "out", "--dry-run")


def test_plan_hides_the_password_of_a_registry(team):
    source = "{url: 'oci://registry.invalid/web:1', user: ada, password: hush}"
    team.write(f"image: [{{name: private, source: {source}}}]")

    assert "source.password: (secret)" in team.plan()


def test_terraform_updates_a_value_and_the_image_in_place(team):
    def spec(image, value):
        disks = [{"name": "root", "source": {"image": image}}]
        size = {"vcpus": 1, "memory_mib": 128, "power": "stopped"}
        return size | {"disks": disks, "container": {"env": {"A": value}}}

    run = Run(team.environ | {"TF_DATA_DIR": team.environ["HOME"]})
    try:
        vm = Instance(run, "vm", name="shop", spec=spec("web", "1")).apply()
        assert vm.is_unchanged()
        revision = team.get("/vms/shop")["revision"]
        assert vm.apply(spec=spec("web", "2")).is_unchanged()
        assert team.get("/vms/shop")["revision"] != revision
        assert vm.apply(spec=spec("web-2", "2")).is_unchanged()
        assert team.get("/vms/shop")["next_image"] == "web-2"
    finally:
        run.provider.journal.close()
        run.provider.cluster.transport.close()


@pytest.mark.parametrize("kind", ["vm", "template", "image"])
def test_terraform_marks_nested_secrets_as_sensitive(kind):
    attributes = ResourceType(KINDS[kind]).resource_schema().block.attributes
    (path,) = KINDS[kind].secret_paths

    for part in path:
        (attribute,) = (item for item in attributes if item.name == part)
        attributes = attribute.nested.attributes

    assert attribute.sensitive
