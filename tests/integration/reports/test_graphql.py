"""Tests `novacron graphql` against a simulated cluster with two tenants whose names repeat."""

import io
import json
import shlex
import subprocess
import sys

import graphql
import pytest

from controlplane.cli.core.errors import Exit
from controlplane.cli.reports import execution, lists
from controlplane.cli.reports.schema import build_schema
from sdk.transport import Transport
from tests.source_tree import ROOT
from tests.worlds.integration.declared import Team, simulated_cluster

EXAMPLE = "{ vms { name node { name } tenant { name } } }"
IN_EACH_TENANT = (
    "template create web --flavor small --image os",
    "vm-group create pool --template web --count 1",
    "volume create data --size 1GiB",
    "vm create web --flavor small --image os --label app.tier=front --no-wait",
)


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    image = tmp_path_factory.mktemp("images") / "os.raw"
    image.write_bytes(b"\1" * 2**20)
    with simulated_cluster() as login:
        team = Team(login, tmp_path_factory.mktemp("admin"))
        team.run(*shlex.split("flavor create small --vcpus 1 --memory 8GiB --root 10GiB"))
        for tenant in ("red", "blue"):
            team.run("tenant", "create", tenant)
            team.run("--tenant", tenant, "image", "upload", "os", image)
            for command in IN_EACH_TENANT:
                team.run("--tenant", tenant, *shlex.split(command))
        team.environ["NOVACRON_TENANT"] = "red"
        team.until(lambda: sum(bool(vm["status"]["node"]) for vm in all_vms(team)) == 4)
        yield team


@pytest.fixture(scope="module")
def viewer(admin, tmp_path_factory):
    admin.run("service-account", "create", "reports")
    admin.run("service-account", "grant", "reports", "viewer", "--in", "red")
    admin.run("api-key", "create", "reports", "--service-account", "reports", "-o", "json")
    login = admin.environ | {"NOVACRON_TOKEN": json.loads(admin.stdout)["token"]}
    return Team(login, tmp_path_factory.mktemp("viewer"))


@pytest.fixture
def requests(monkeypatch):
    """Record the method and path of each request."""
    sent, request = [], Transport.request

    def record(self, method, path, **options):
        sent.append(f"{method} {path.removeprefix('/api/v1/')}")
        return request(self, method, path, **options)

    monkeypatch.setattr(Transport, "request", record)
    return sent


def all_vms(team):
    team.run("--all-tenants", "api", "GET", "vms")
    return json.loads(team.stdout)["items"]


def data(team, *arguments):
    team.run("graphql", *arguments)
    return json.loads(team.stdout)["data"]


def test_example_joins_vms_with_their_nodes_and_tenants(admin):
    assert data(admin, EXAMPLE, "--all-tenants")["vms"] == [
        {"name": vm["name"], "node": {"name": vm["status"]["node_name"]}, "tenant": {"name": name}}
        for vm, name in zip(all_vms(admin), ("red", "red", "blue", "blue"), strict=True)
    ]


def test_each_list_is_fetched_once(admin, requests):
    query = "{ vms { node { vms { id } } tenant { vms { node { id } } } } again: vms { id } }"
    vms = data(admin, query, "--tenant", "blue")["vms"]
    assert [len(vm["tenant"]["vms"]) for vm in vms] == [2, 2]
    assert requests == ["GET openapi.json", "GET vms", "GET nodes", "GET tenants"]


def test_names_are_joined_within_their_tenant(admin):
    query = "{ vm_groups { id tenant_ref vms { tenant_ref vm_group_ref vm_group { id } } } }"
    red, blue = data(admin, query, "--all-tenants")["vm_groups"]
    for group in (red, blue):
        member = {"tenant_ref": group["tenant_ref"], "vm_group_ref": "pool"}
        assert group["vms"] == [member | {"vm_group": {"id": group["id"]}}]


def test_viewer_sees_only_its_tenant_and_null_for_a_forbidden_list(viewer):
    query = "{ tenants { name } vms { tenant { name } node { name } } }"
    said = viewer.run("graphql", query, status=Exit.PARTIAL)
    result = json.loads(viewer.stdout)
    vm = {"tenant": {"name": "red"}, "node": None}
    assert result["data"] == {"tenants": [{"name": "red"}], "vms": [vm, vm]}
    [error] = result["errors"]
    assert error["path"] == ["vms", 0, "node"]
    assert error["message"].startswith("cannot list nodes: ")
    assert "ask an administrator" in said
    viewer.run("graphql", "--tenant", "blue", "{ vms { id } }", status=(Exit.AUTH, Exit.NOT_FOUND))
    assert json.loads(viewer.stdout)["data"] == {"vms": None}


def scalars(kind, lists_items, is_root=True):
    """Select all scalars of a type and of its parts, and the id of each joined object."""
    selected = []
    for name, field in kind.fields.items():
        inner = graphql.get_named_type(field.type)
        if graphql.is_leaf_type(inner):
            selected.append(name)
        elif inner in lists_items and not is_root:
            selected.append(f"{name} {{ __typename }}")
        else:
            selected.append(f"{name} {scalars(inner, lists_items, is_root=False)}")
    return f"{{ {' '.join(selected)} }}"


def test_every_field_of_every_list_can_be_selected(admin):
    admin.run("graphql", "--schema")
    root = graphql.build_schema(admin.stdout).query_type
    items = {graphql.get_named_type(field.type) for field in root.fields.values()}
    found = data(admin, scalars(root, items), "--all-tenants")
    assert len(found) > 50
    assert all(found[name] for name in ("nodes", "volumes", "events", "audit_records", "pools"))
    [vm, _] = [vm for vm in found["vms"] if vm["name"] == "web"]
    assert vm["labels"] == {"app.tier": "front"}
    assert vm["spec"]["disks"][0]["source"]["image"] == {"__typename": "ImageView"}
    assert vm["flavor"] == {"__typename": "FlavorView"}
    assert vm["created_at"] in {other["created_at"] for other in all_vms(admin)}


def test_introspection_describes_the_schema(admin):
    schema = graphql.build_client_schema(data(admin, graphql.get_introspection_query()))
    assert str(schema.type_map["NodeView"].fields["vms"].type) == "[VmView]"


def test_large_integers_new_enum_values_and_invalid_names_are_returned():
    fields = {"2nd-size": {"type": "integer"}, "state": {"enum": ["old"]}}
    page = {"content": {"application/json": {"schema": {"$ref": "#/Page"}}}}
    route = {"parameters": [{"name": "cursor", "in": "query"}], "responses": {"200": page}}
    schemas = {
        "Page": {"properties": {"items": {"items": {"$ref": "#/Disk[int]"}}}},
        "Disk[int]": {"properties": fields},
    }
    document = {"paths": {"/api/v1/big-disks": {"get": route}}, "components": {"schemas": schemas}}

    class OneDisk:
        fatal = None

        def rows(self, *_):
            return [lists.Row({"2nd-size": 2**60 + 1, "state": "new"}, None)]

    query = execution.parse_query("{ big_disks { _2nd_size state } }")
    result = execution.run_query(build_schema(document), query, {}, OneDisk())
    assert result == {"data": {"big_disks": [{"_2nd_size": 2**60 + 1, "state": "new"}]}}


def test_query_and_variables_come_from_files_stdin_and_options(admin, tmp_path, monkeypatch):
    query = """query ($label: [String], $count: Int!) {
        vms(label: $label) { name } nodes(limit: $count) { __typename } }"""
    expected = {"vms": [{"name": "web"}], "nodes": [{"__typename": "NodeView"}] * 2}
    (tmp_path / "query").write_text(query)
    options = ("--variable", "label=app.tier=front", "--variable", "count=2")
    assert data(admin, f"@{tmp_path}/query", *options) == expected
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(query.encode())))
    values = json.dumps({"label": ["app.tier=front"], "count": 2})
    assert data(admin, "-", "--variables", values) == expected


DEEP = "{ vms { ...a } } fragment a on VmView { " + "node { vms { " * 5 + "id" + " } }" * 5 + " }"


@pytest.mark.parametrize(
    ("arguments", "messages"),
    [
        (["{ vms { name }"], ["line 1, column 15: Syntax Error"]),
        (["{ vms { nmae }\n nods }"], ["line 1, column 9: ", "'name'", "line 2, column 2: "]),
        (["mutation { vms { id } }"], ["line 1, column 1: Only queries can run"]),
        ([DEEP], ["more than 10 levels deep: remove a join"]),
        (["{ vms { ...a } } fragment a on VmView { ...a }"], ["within itself"]),
        (["query ($n: Int!) { vms(limit: $n) { id } }"], ["'$n'", "--variable"]),
        ([EXAMPLE, "--variable", "n=1"], ["does not declare $n"]),
        ([EXAMPLE, "--variables", "[]"], ["not a JSON object"]),
    ],
)
def test_invalid_query_is_refused_before_any_list_is_fetched(admin, requests, arguments, messages):
    said = admin.run("graphql", *arguments, status=Exit.USAGE)
    assert all(message in said for message in messages), said
    assert set(requests) <= {"GET openapi.json"}


def test_cyclic_joins_with_aliases_are_refused(admin):
    query = "{ vms { ...f0 } } fragment f4 on VmView { id }"
    for level in range(4):
        joins = " ".join(f"a{n}: tenant {{ vms {{ ...f{level + 1} }} }}" for n in range(20))
        query += f" fragment f{level} on VmView {{ {joins} }}"
    assert "more than 1,000,000 values" in admin.run("graphql", query, status=Exit.ERROR)
    assert admin.stdout == ""


@pytest.mark.parametrize(("limit", "value"), [("ROWS_MAX", 4), ("LISTS_MAX", 1)])
def test_query_stops_fetching_at_a_limit(admin, requests, monkeypatch, limit, value):
    monkeypatch.setattr(lists, limit, value)
    said = admin.run("graphql", "{ vms { id } nodes { id } pools { id } }", status=Exit.ERROR)
    assert f"the query reads more than {value} " in said
    assert "GET pools" not in requests


@pytest.mark.parametrize(
    ("marker", "remedy"),
    [
        ("other", "pip install '.[graphql]'"),
        ("venv/packaged", "touch /etc/novacron/extra-graphql"),
        ("extras/graphql", "extras/graphql/requirements.txt"),
    ],
)
def test_missing_library_is_reported_with_its_remedy(admin, monkeypatch, tmp_path, marker, remedy):
    (tmp_path / marker).mkdir(parents=True)
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "venv"))
    monkeypatch.setitem(sys.modules, "graphql", None)
    assert remedy in admin.run("graphql", EXAMPLE, status=Exit.ERROR)


def test_command_is_loaded_without_the_library():
    program = "import sys; sys.modules['graphql'] = None; import controlplane.cli.reports.commands"
    subprocess.run([sys.executable, "-c", program], check=True, cwd=ROOT)
