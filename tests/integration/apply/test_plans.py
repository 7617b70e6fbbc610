"""`novacron apply` shows a plan, changes only what it may, and ignores what the cluster does."""

from __future__ import annotations

import json

import pytest

from sdk.objects.dry_runs import Objection, Verdict
from tests.worlds.integration.declared import Team

VM = """
    kind: vm
    name: web
    spec:
      vcpus: 1
      memory_mib: 512
      power: running
      disks: [{name: root, size_gib: 2, pool: shared}]
      boot: {kernel: tiny-kernel}
"""
GROUP = """
    template: [{name: base, spec: {vcpus: 1, memory_mib: 256, boot: {kernel: tiny-kernel}}}]
    vm-group: [{name: workers, template: base, count: 2}]
"""


@pytest.fixture
def web(team):
    team.write(VM)
    team.apply()
    return team


def status_of(team, name="web"):
    vm = team.get(f"/vms/{name}")
    return vm["status"]["phase"], vm["status"]["generation"], vm["labels"]


def test_plan_shows_each_field_and_a_dry_run_changes_nothing(team):
    team.write(VM)

    assert team.plan().splitlines() == [
        "+ vm web",
        "    spec.vcpus: 1",
        "    spec.memory_mib: 512",
        '    spec.power: "running"',
        '    spec.disks[0].name: "root"',
        "    spec.disks[0].size_gib: 2",
        '    spec.disks[0].pool: "shared"',
        '    spec.boot.kernel: "tiny-kernel"',
        "Plan: 1 to create, 0 to update, 0 to replace, 0 unchanged.",
    ]
    assert "confirm with --yes" in team.run("apply", "-f", team.directory, status=2)
    assert team.ids("vm") == {}


def test_plan_warns_of_more_volumes_than_a_running_vm_takes(team):
    team.write(f"{VM}      hot_plug_ports: 1\n")
    team.write(
        "volume: [{name: a, size_gib: 1, vm: web}, {name: b, size_gib: 1, vm: web}]", "v.yml"
    )

    assert team.plan().count("warning: the running vm web takes at most 1") == 1


def test_resize_needs_stop_and_starts_the_vm_again(web):
    _, generation, _ = status_of(web)
    web.edit("memory_mib: 512", "memory_mib: 1024", "name: web", "name: web\ndescription: Shop")

    assert "refused: add --stop web" in web.apply(status=4)
    assert web.get("/vms/web")["description"] == ""
    web.apply("--stop", "w*")

    phase, later, labels = status_of(web)
    assert (phase, labels, web.get("/vms/web")["spec"]["memory_mib"]) == ("Running", {}, 1024)
    assert later > generation
    web.assert_no_drift()


def test_size_that_the_node_lacks_is_refused_before_the_shutdown(web):
    before = status_of(web)
    web.edit("memory_mib: 512", "memory_mib: 4194304")

    assert "main.yaml:5: vm web: spec.memory_mib" in web.apply("--stop", "web", status=2)
    assert status_of(web) == before


def test_vm_runs_again_if_its_change_fails_and_no_other_is_stopped(team, monkeypatch):
    team.write(f"{VM}      nics: []\n    ---{VM.replace('web', 'db')}      nics: []\n")
    team.apply()
    before = status_of(team, "db")
    team.edit("nics: []", "nics: [{network: missing, slot: 192}]")
    assert "vm db: spec.nics[0].network" in team.apply("--stop", "*", status=2)
    # As if the network had been deleted since the plan.
    monkeypatch.setattr("controlplane.cli.apply.plan.try_change", lambda *_: Verdict())

    output = team.apply("--stop", "*", status=9)

    assert "vm db: error: not stopped" in output
    assert (status_of(team)[::2], status_of(team, "db")) == (("Running", {}), before)


def test_flavor_and_nics_change_in_one_stop(team):
    team.write("""
        flavor: [{name: s, vcpus: 1, memory_mib: 256}, {name: m, vcpus: 2, memory_mib: 512}]
        network: [{name: a, overlay: true}, {name: b, overlay: true}, {name: c, overlay: true}]
        vm:
          - name: web
            spec: {nics: [{network: a}, {network: b}], boot: {kernel: tiny-kernel}}
            flavor: s
    """)
    team.apply()
    kept = team.get("/vms/web")["status"]["nics"][1]
    team.edit("flavor: s", "flavor: m", "{network: a}, {network: b}", "{network: b}, {network: c}")

    team.apply("--stop", "web")

    vm = team.get("/vms/web")
    assert (vm["flavor"], vm["spec"]["vcpus"], vm["status"]["phase"]) == ("m", 2, "Running")
    assert [nic["network"] for nic in vm["status"]["nics"]] == ["b", "c"]
    assert vm["status"]["nics"][0] == kept
    assert len(team.get("/operations?kind=vm.shutdown")["items"]) == 1
    team.assert_no_drift()
    team.edit("{name: b, overlay: true}", "{name: b, overlay: true, guarded: false}")
    assert "VMs use it" in team.apply("--replace", "b", status=4)


@pytest.mark.parametrize(("after", "kept"), [("dbc", {1: 1, 2: 2}), ("cba", {0: 2, 1: 1, 2: 0})])
def test_nics_behind_a_new_one_keep_their_addresses_and_groups(team, after, kept):
    def write(networks):
        nics = ", ".join(f"{{network: {name}}}" for name in networks)
        team.write(f"{VM.replace('running', 'stopped')}      nics: [{nics}]\n")

    for name in "abcd":
        team.run("network", "create", name, "--overlay")
    team.run("security-group", "create", "admin")
    write("abc")
    team.apply()
    team.run("api", "PATCH", "/api/v1/vms/web/nics/b", '{"groups": ["admin"]}')
    before = team.get("/vms/web/nics")["items"]

    write(after)
    team.apply()

    nics = team.get("/vms/web/nics")["items"]
    assert "".join(nic["network"] for nic in nics) == after
    for new, old in kept.items():
        assert nics[new] | {"gateway": None} == before[old] | {"gateway": None}
    team.assert_no_drift()


def test_plan_tests_the_address_that_a_moved_nic_keeps(team, monkeypatch):
    for name in "ab":
        team.run("network", "create", name, "--overlay")
    team.write(f"{VM.replace('running', 'stopped')}      nics: [{{network: a}}]\n")
    team.apply()
    (before,) = team.get("/vms/web/nics")["items"]

    def refusing(_inventory, _kind, fields, _replaces):
        nics = enumerate(fields["spec"]["nics"])
        kept = [("spec", "nics", at, "mac") for at, nic in nics if nic.get("mac") == before["mac"]]
        return Verdict(objections=[Objection(path, "not_allowed", "is refused") for path in kept])

    monkeypatch.setattr("sdk.objects.dry_runs.try_creation", refusing)
    team.edit("[{network: a}]", "[{network: b}, {network: a}]")

    assert "is refused" in team.apply(status=2)
    assert team.get("/vms/web/nics")["items"] == [before]


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("size_gib: 2", "size_gib: 1", "a disk cannot shrink"),
        ("name: root", "name: system", "cannot be added or removed"),
        ("power: running", "display: false", "cannot change in place"),
    ],
)
def test_vm_is_never_replaced(web, old, new, reason):
    before = web.ids("vm")
    web.edit(old, new)

    output = web.apply("--replace", "web", "--stop", "web", status=4)

    assert reason in output
    assert "holds data and is never replaced" in output
    assert web.ids("vm") == before


def test_object_without_data_is_replaced_only_by_name_and_restored_if_that_fails(team, monkeypatch):
    team.write("{kind: template, name: base, spec: {vcpus: 1}}")
    team.apply()
    team.edit("vcpus: 1", "vcpus: 2")

    assert "add --replace base" in team.apply(status=4)
    assert "did you mean base?" in team.apply("--replace", "bse", status=2)
    team.apply("--replace", "template/base")
    team.assert_no_drift()

    team.edit("vcpus: 2", "vcpus: 3, nics: [{network: missing}]")
    before = team.ids("template")
    assert "template base: spec.nics[0].network" in team.apply("--replace", "base", status=2)
    assert team.ids("template") == before

    # As if the network had been deleted since the plan.
    monkeypatch.setattr("controlplane.cli.apply.plan.try_creation", lambda *_: Verdict())
    assert "restored, because" in team.apply("--replace", "base", status=9)
    assert team.get("/templates/base")["spec"] == {"vcpus": 2}


def test_lowering_a_count_needs_replace_and_autoscaling_owns_the_count(team):
    team.write(GROUP)
    team.apply()
    team.edit("count: 2", "count: 1")
    assert "deletes 1 of the members" in team.apply(status=4)
    team.edit("count: 1", "scaling: {max: 1}")
    assert "deletes 1 of the members" in team.apply(status=4)

    team.edit("scaling: {max: 1}", "count: 2, scaling: {min: 1, max: 4}")
    team.apply()
    team.run("api", "PATCH", "/api/v1/vm-groups/workers", '{"count": 4}')

    team.assert_no_drift()


def test_what_happens_to_a_vm_is_no_drift(web):
    web.run("backup", "target", "create", "main", "/srv/backups")
    for line in (
        "vm migrate web",
        "vm snapshot create web before",
        "volume create data --size 1 --pool shared",
        "volume attach data web",
        "backup run web",
        "vm stop web",
    ):
        web.run(*line.split())
    assert 'spec.power: "stopped" -> "running"' in web.plan()
    backup = web.get("/backups")["items"][0]["id"]
    web.run("backup", "restore", backup, "--over", "web", "--yes")
    web.assert_no_drift()

    web.run("vm", "label", "web", "env=dev")
    web.run("schedule", "create", "night", "--label", "env=dev", "--shutdown", "19:00")
    web.run("vm", "stop", "web")
    web.assert_no_drift()


def test_deleted_object_is_planned_again_and_undeclared_ones_stay(web):
    web.run("vm", "create", "stray", "--vcpus", "1", "--memory", "256", "--kernel", "tiny-kernel")
    web.run("vm", "rm", "web", "--yes")

    output = web.apply("--others")

    assert "+ vm web" in output
    assert "? vm stray" in output
    assert web.ids("vm").keys() == {"web", "stray"}


def test_errors_that_only_the_cluster_knows_come_at_once_with_their_lines(team):
    team.write("""
        network: [{name: new, overlay: true}]
        vm:
          - {name: a, spec: {<<: &boot {boot: {kernel: tiny-kernel}}, vcpus: 1, memory_mib: 256}}
          - {name: b, flavor: nope, spec: {<<: *boot, nics: [{network: new}]}}
        volume:
          - {name: data, size_gib: 1, vm: aa}
          - {name: other, size_gib: 1, tenant: nobody}
    """)

    lines = team.apply(status=2).replace(f"{team.directory}/", "").splitlines()

    assert [line.split(" ")[:4] for line in lines[:-1]] == [
        ["main.yaml:4:", "vm", "b:", "flavor:"],
        ["main.yaml:6:", "volume", "data:", "vm:"],
        ["main.yaml:7:", "volume", "nobody/other:", "tenant:"],
    ]
    assert "did you mean a?" in lines[1]
    assert "new" not in team.ids("network")


def test_dry_run_finds_what_the_run_would_refuse_in_any_kind_and_tenant(team):
    team.write("""
        admission-rule: [{name: bad, message: Too large, expression: "vm.spec.vcpus <= 8 &&"}]
        security-group:
          - {name: web, allow: ["tcp:80800@web"]}
          - {name: db, allow: ["tcp:80800"], tenant: later}
          - {name: fine, allow: [tcp:22@other], tenant: later}
          - {name: other, tenant: later}
        network: [{name: dmz, bridge: br0, subnet: 10.1.0.0/24, gateway: 10.2.0.1}]
        tenant: [{name: later}]
    """)

    lines = team.plan(status=2).replace(f"{team.directory}/", "").splitlines()

    assert [line.split(" ")[:4] for line in lines[:-1]] == [
        ["main.yaml:1:", "admission-rule", "bad:", "expression:"],
        ["main.yaml:3:", "security-group", "web:", "allow[0]:"],
        ["main.yaml:4:", "security-group", "later/db:", "allow[0]:"],
        ["main.yaml:7:", "network", "dmz:", "gateway:"],
    ]


def test_dry_run_finds_an_invalid_change_and_the_use_of_a_replaced_object(team):
    team.write("""
        event-rule: [{name: checked, on: [vm.crashed], action: snapshot, condition: "true"}]
        network: [{name: used, overlay: true, guarded: true}]
        template: [{name: member, spec: {nics: [{network: used}], vcpus: 1, memory_mib: 256,
          boot: {kernel: tiny-kernel}}}]
        vm-group: [{name: empty, template: member, count: 0}]
    """)
    team.apply()
    team.edit("guarded: true", "guarded: false")
    assert "cannot be replaced: the VM group 'empty'" in team.apply("--replace", "*", status=4)

    team.edit('"true"', '"true &&"')
    assert "main.yaml:1: event-rule checked: condition:" in team.plan(status=2)


def test_plan_only_key_plans_without_the_secrets_and_applies_nothing(web, login, tmp_path):
    web.run("service-account", "create", "ci")
    web.run("service-account", "grant", "ci", "operator", "--in", web.environ["NOVACRON_TENANT"])
    web.run("api-key", "create", "plan", "--service-account", "ci", "--plan-only", "-o", "json")
    planner = Team(
        web.environ | {"NOVACRON_TOKEN": json.loads(web.stdout)["token"]}, tmp_path / "ci"
    )
    planner.write(VM.replace("web", "db") + "    cloud_init: {user_data: {from: env DATA}}\n")

    planner.plan("-o", "json")

    (step,) = json.loads(planner.stdout)["items"]
    assert (step["action"], step["name"]) == ("create", "db")
    assert "needs the environment variable DATA" in step["warnings"][0]
    assert "needs the environment variable DATA" in planner.apply(status=2)
    planner.environ["DATA"] = "#cloud-config\n{}"
    planner.apply(status=9)
    assert web.ids("vm").keys() == {"web"}
