"""Every kind can be created, changed and exported, and then has no drift."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from controlplane.cli.apply.declarations import read_declarations
from controlplane.cli.terraform.values import UNKNOWN, from_json, to_json
from sdk.objects import KINDS, Effect, Inventory
from sdk.objects.dry_runs import try_creation
from sdk.objects.kind import REPLACES
from tests.worlds.cli.terraform import Instance, Run
from tests.worlds.integration.declared import Team, simulated_cluster

FILE = Path(__file__).with_name("every_kind.yaml")
SECRETS = {"PASSWORD": "correct-horse-9", "CHAT_URL": "https://chat.example.com/hooks/b4ttery"}
CHANGES = (
    *("labels: {role: db}", "labels: {owner: ada}"),
    *("size_gib: 12", "size_gib: 14, limits: {iops: 500}"),
    *("groups: [web]", "groups: [admin]"),
    *("size_gib: 5, vm: db", "size_gib: 6, vm: db, protected: true"),
    *("keep: 2", "keep: 4"),
    *("count: 2", "count: 3"),
    *('{}\\n"}}]', 'runcmd: []\\n"}}]'),
    *("selector: {role: web}", "selector: {tier: base}"),
    *("network: public, vm: db", "network: public, vm: null"),
    *("any@admin", "ping"),
    *("{vms: 0, vcpus: 8}, budget: 100.50", "{vms: null}, budget: null"),
    *("disabled: true, roles: [{role: operator, tenant: shop}]", "roles: [{role: viewer}]"),
    *("overcommit: 2", "overcommit: 3"),
    *("paused: true", "paused: false"),
    *("{vmbr0: lan}", "{vmbr1: lan}"),
    *("client_id: novacron", "client_id: novacron, scopes: [email]"),
    *("shutdown: 19:00", "shutdown: null"),
    *("of_tenant: shop", "of_tenant: shop, mode: deny"),
    *("vm.io_failed, vm.crashed", "vm.crashed"),
)


@pytest.fixture(scope="module")
def applied(login, tmp_path_factory):
    team = Team(login | SECRETS, tmp_path_factory.mktemp("home"))
    team.write(FILE.read_text())
    team.saved = team.directory.parent / "secrets.jsonl"
    team.output = team.apply("--save-secrets", team.saved)
    return team


def test_every_kind_is_created_in_one_run_and_has_no_drift(applied):
    for kind in KINDS:
        assert f"\n+ {kind} " in f"\n{applied.output}"
    applied.assert_no_drift()
    assert applied.get("/vms/db")["protected"]
    assert applied.get("/security-groups/admin")["allow"] == ["tcp@web"]


@pytest.mark.parametrize("kind", KINDS)
def test_terraform_changes_no_argument_that_is_ignored(applied, login, tmp_path, kind):
    run = Run(login | {"HOME": str(tmp_path)})
    transport, shape = run.provider.cluster.transport, KINDS[kind].shape
    tenant = "shop" if kind in ("api-key", "service-account") else ""
    views = Inventory(transport, tenant or None).all(kind)
    view = next(view for view in views if not KINDS[kind].obstacle(view))
    resource = Instance(run, kind.replace("-", "_"))
    resource.adopt(f"{tenant}/{view['id']}")
    others = from_json(to_json(UNKNOWN, shape, resource.state), shape)
    resource.config = others | {"timeouts": {"update": "5s"}}
    resource.ignored = [(name,) for name in others]
    writes, request = [], transport.request

    def record(method, path, **options):
        writes.extend([path] if method != "GET" else [])
        return request(method, path, **options)

    transport.request = record
    resource.apply_saved_plan()
    transport.close()

    assert resource.state["timeouts"]["update"] == "5s"
    assert writes == []


def test_no_object_is_in_the_way_of_its_own_replacement(applied, login, tmp_path):
    transport = Run(login | {"HOME": str(tmp_path)}).provider.cluster.transport
    for item in read_declarations(FILE, SECRETS):
        inventory = Inventory(transport, item.tenant)
        view = item.kind.find(inventory, item.fields)

        assert try_creation(inventory, item.kind, item.fields).objections, item.title
        assert not try_creation(inventory, item.kind, item.fields, view["id"]).objections
    transport.close()


def test_reference_names_every_stop_loss_and_replacement(applied, login, tmp_path):
    transport = Run(login | {"HOME": str(tmp_path)}).provider.cluster.transport
    words = {Effect.STOP: "stop", Effect.SHRINK: "deletes", Effect.REPLACE: "replaces"}
    for item in read_declarations(FILE, SECRETS):
        kind, inventory = item.kind, Inventory(transport, item.tenant)
        view = kind.find(inventory, item.fields)
        others = to_json(UNKNOWN, kind.shape, kind.describe(inventory, view))
        for change in kind.compare(inventory, others, view):
            if kind.shape.at(*change.path).type != "object":
                note = kind.change_note(change.path)
                assert words.get(change.effect, "") in note, (kind.name, change.path)
                assert change.effect is Effect.REPLACE or note != REPLACES, (kind.name, change.path)
    transport.close()


def test_secrets_reach_only_their_file(applied):
    entries = {e["kind"]: e for e in map(json.loads, applied.saved.read_text().splitlines())}
    generated = [entries["api-key"]["token"], entries["backup-target"]["passphrase"]]
    generated += [entries["webhook"]["secret"], entries["alert-route"]["secret"]]

    assert applied.saved.stat().st_mode & 0o777 == 0o600
    for secret in (*generated, *SECRETS.values(), "key=1", "#cloud-config"):
        assert secret not in applied.output


def test_an_export_changes_nothing_and_builds_another_cluster(applied, tmp_path):
    exported = tmp_path / "export"
    applied.run("apply", "--write", exported, "--all-tenants")

    assert "proxies-" not in (exported / "vms.yaml").read_text()
    assert "No changes" in applied.run("apply", "-f", exported, "--dry-run")
    with simulated_cluster() as other:
        urls = {"ALERT_ROUTE_CHAT_WEBHOOK": SECRETS["CHAT_URL"]}
        urls["WEBHOOK_CMDB_URL"] = "https://cmdb.example.com/in?key=1"
        urls["ALERT_ROUTE_PAGER_WEBHOOK"] = "https://pager.example.com/in?key=1"
        copy = Team(other | urls, tmp_path / "copy")
        copy.directory = exported
        copy.apply("--save-secrets", tmp_path / "secrets")
        copy.assert_no_drift()


def test_fields_change_in_place(applied):
    before = {kind: applied.ids(kind) for kind in KINDS if kind != "vm"}
    applied.edit(*CHANGES)

    output = applied.apply()

    assert "0 to create, 16 to update, 0 to replace" in output
    assert (
        '    labels: {"tier": "base", "role": "db"} -> {"tier": "base", "owner": "ada"}' in output
    )
    applied.assert_no_drift()
    assert before == {kind: applied.ids(kind) for kind in before}
    assert applied.get("/tenants/shop")["quota"]["vcpus"] == 8
    assert [role["role"] for role in applied.get("/users/ada")["roles"]] == ["viewer"]
    assert applied.get("/vm-groups/proxies")["versions"][-1]["number"] == 2
