"""Tests `novacron tenant key`, and the other commands about encrypted disks, with the real API."""

from __future__ import annotations

import codecs
import io
import json

import pytest
from msgspec.structs import replace

from controlplane.cli.core.errors import Exit
from controlplane.features.encryption.port import KeyServers
from shared.model import Vm
from shared.records.encryption.tenant_keys import ServerState, ServerStatus, TenantKey
from tests.worlds.api.world import new_vm
from tests.worlds.cli.fake_api import served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi

__all__ = ["cell"]

KMS = "https://kms.example.net/v1/transit/keys/web"
TOKEN = "hvs.sample-token"


class EchoingServer(KeyServers):
    """Its ciphertext is the plaintext."""

    def __init__(self):
        self.tokens = []

    async def post(self, access, path, body):
        self.tokens.append(access.token)
        (text,) = json.loads(body).values()
        return 200, json.dumps({"data": {"ciphertext": text, "plaintext": text}}).encode()


@pytest.fixture
def api(cell):
    directory, real = cell.root / "replicas" / "r1", RealApi()
    real.world.context.ports[KeyServers] = EchoingServer()
    with served(real, directory / "controlplane.crt", directory / "controlplane.key"):
        yield real
    real.loop.close()


@pytest.fixture
def admin(api, cell, tmp_path):
    person = Person(api, cell, tmp_path / "admin")
    person.environ["NOVACRON_TOKEN"] = api.world.token
    person.does("tenant create web")
    return person


def keys(api):
    return [stored.record for stored in api.world.state.all_of(TenantKey)]


def run_vm(api, name):
    """Add a running VM to the tenant web."""
    world, disks = api.world, [{"name": "root", "size_gib": 1}]
    creation = world.call("POST vms", new_vm(name, disks=disks), **{"X-Novacron-Tenant": "web"})
    vm_id = api.loop.run_until_complete(creation)["target"]
    world.run(vm_id, world.join(f"node-{name}"))
    return world.state.find(Vm, vm_id)


def test_administrator_of_two_tenants_needs_no_tenant_option(admin, api, cell, tmp_path):
    (tmp_path / "password").write_text("correct horse")
    password = f"--password-file {tmp_path}/password"
    admin.does(f"user create ada {password}")
    admin.does("user grant ada tenant-admin --in default")
    admin.does("user grant ada tenant-admin --in web")
    admin.does("tenant create other")
    ada = Person(api, cell, tmp_path / "ada")
    ada.does(f"login --user ada {password}")
    ada.does("context use --tenant default")

    assert ada.does("tenant key create web --dry-run") == "web would get a key\n"
    assert keys(api) == []
    created = ada.does("tenant key create web")
    assert "its new disks are encrypted\nit can create none until a backup" in created
    assert ada.does("tenant key show web -o name") == f"{keys(api)[0].id}\n"
    ada.fails(Exit.NOT_FOUND, "tenant key create other")


@pytest.mark.parametrize(
    "content", [codecs.BOM_UTF8 + f"{TOKEN}\r\n".encode(), f"{TOKEN}\r\n".encode("utf-16")]
)
def test_token_is_read_from_a_file_or_stdin_and_not_printed(
    admin, api, tmp_path, monkeypatch, content
):
    tokens = api.world.context.ports[KeyServers].tokens
    (tmp_path / "token").write_bytes(content)
    printed = admin.does(f"tenant key create web --kms {KMS} --token-file {tmp_path}/token -o json")
    assert set(tokens) == {TOKEN}
    assert TOKEN not in printed + admin.stderr

    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"hvs.other\n")))
    assert admin.does("tenant key set web --token-file -").endswith(f"wrapped by {KMS}\n")
    assert tokens[-1] == "hvs.other"


def test_wrong_settings_are_named_by_their_options(admin, tmp_path):
    refusal = admin.fails(Exit.ERROR, "tenant key create web --kms http://kms.example.net")
    assert "--kms: must be the https URL" in refusal
    assert "--token-file: must be a token" in refusal
    missing = admin.fails(Exit.ERROR, f"tenant key create web --token-file {tmp_path}/none")
    assert "cannot read the token" in missing


def test_show_lists_data_in_clear_and_running_vms_after_a_refusal(admin, api, tmp_path):
    run_vm(api, "old")
    (tmp_path / "token").write_text(TOKEN)
    create = f"tenant key create web --without-backup --kms {KMS} --token-file {tmp_path}/token"
    created = admin.does(create)
    assert "still in clear" in created
    run_vm(api, "new")
    shown = admin.does("tenant key show web")
    assert "novacron --tenant web vm encrypt old" in shown
    assert "Still running" not in shown

    status = ServerStatus(state=ServerState.REFUSED, reason="permission denied", is_cached=False)
    api.world.state.put(replace(keys(api)[0], status=status), api.world.state.revision)
    shown = " ".join(admin.does("tenant key show web").split())
    assert "permission denied encrypted VMs cannot start Still running: new" in shown


def test_destruction_needs_the_typed_name_and_can_be_cancelled(admin, api):
    admin.does("tenant key create web --without-backup")
    assert "earlier backups" in admin.does("tenant key destroy web --dry-run")
    assert "confirm with --yes" in admin.fails(Exit.USAGE, "tenant key destroy web")
    assert "nothing was changed" in admin.fails(Exit.ERROR, "tenant key destroy web", typed=("y",))
    assert keys(api)[0].destruction is None

    done = admin.does("tenant key destroy web", typed=("web",))
    assert f"{keys(api)[0].destruction.at:%Y-%m-%dT%H:%M}" in done
    assert "to cancel: novacron tenant key restore web" in done
    assert "This stays readable" in admin.stderr
    admin.does("tenant key restore web")
    assert keys(api)[0].destruction is None


@pytest.mark.parametrize("option", ["--dry-run", "--yes"])
def test_key_in_use_is_not_destroyed(admin, api, option):
    admin.does("tenant key create web --without-backup")
    run_vm(api, "db-1")
    assert "used by VM db-1" in admin.fails(Exit.CONFLICT, f"tenant key destroy web {option}")


def test_key_of_a_deleted_tenant_is_found_by_the_printed_id(admin, api):
    admin.does("tenant create plain")
    admin.does("tenant rm plain")
    assert admin.stderr == ""
    admin.does("tenant key create web --without-backup")
    assert "its key would be destroyed within 7 days" in admin.does("tenant rm web --dry-run")
    admin.does("tenant rm web")

    admin.does(admin.stderr.partition("novacron ")[2])
    assert keys(api)[0].destruction is None
    admin.does(f"tenant key destroy {keys(api)[0].tenant} --yes")
    assert keys(api)[0].destruction is not None


def test_vm_and_volumes_show_their_encryption(admin, api):
    admin.does("tenant key create web --without-backup")
    vm = run_vm(api, "db-1")
    assert ", encrypted" not in admin.does("--tenant web vm show db-1")
    seen = replace(vm, status=replace(vm.status, encrypted_disks=("root",)))
    api.world.state.put(seen, api.world.state.revision)
    assert "in pool default, encrypted" in admin.does("--tenant web vm show db-1")

    for scope, word in (("--tenant web", "yes"), ("", "no")):
        admin.does(f"{scope} volume create data --size 1GiB")
        assert admin.does(f"{scope} volume ls").split()[-1] == word
        assert f"Encrypted: {word}" in admin.does(f"{scope} volume show data")


@pytest.mark.parametrize("kind", ["image", "template"])
def test_image_of_an_encrypted_disk_needs_confirmation(admin, api, monkeypatch, kind):
    admin.does("tenant key create web --without-backup")
    run_vm(api, "db-1")
    line = f"--tenant web {kind} create copy --from-vm db-1 --no-wait"
    assert "--allow-clear" in admin.fails(Exit.ERROR, line)
    assert "would be created" in admin.does(f"{line} --allow-clear --dry-run")

    questions = []
    monkeypatch.setattr("click.confirm", lambda text, **_: questions.append(text) or True)
    assert admin.does(line, typed=("",)).startswith("op-")
    assert questions == ["The data of encrypted disks (root) would be written in clear. Continue?"]
