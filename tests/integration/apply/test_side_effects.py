"""`novacron apply` loses nothing and changes nothing that its plan did not show."""

from __future__ import annotations

import json

import pytest

from sdk.objects import KINDS
from sdk.objects.dry_runs import Verdict
from tests.worlds.integration.declared import Team

SIZE = "vcpus: 1, memory_mib: 256, boot: {kernel: tiny-kernel}"


def applied(team, text, *options):
    team.write(text.replace("SIZE", SIZE))
    team.apply(*options)
    return team


def phase_of(team):
    return team.get("/vms/web")["status"]["phase"]


def test_paused_vm_is_stopped_only_with_consent(team):
    applied(team, "vm: [{name: web, spec: {SIZE, power: running}}]").run("vm", "pause", "web")
    team.edit("running", "stopped")

    assert "add --stop web" in team.apply(status=4)
    assert phase_of(team) == "Paused"
    team.apply("--stop", "web")
    assert phase_of(team) == "Stopped"


def test_volume_returns_to_its_vm_if_the_other_cannot_take_it(team):
    applied(
        team,
        """
        volume: [{name: data, size_gib: 1, vm: web}]
        vm:
          - {name: web, spec: &apart {SIZE, placement: {anti_affinity: [{group: x}]}}}
          - {name: far, spec: *apart}
        """,
    ).edit("vm: web", "vm: far")

    assert "unmount it in the guest first" in team.apply(status=9)
    assert team.get("/volumes/data")["vm_name"] == "web"


def test_cd_declared_by_id_stays_and_another_drive_needs_a_stop(team):
    applied(
        team,
        """
        image: [{name: one, catalog: debian-13}, {name: two, catalog: debian-13}]
        vm: [{name: web, spec: {SIZE, cdroms: [{image: one}]}}]
        """,
    ).edit("{image: one}", f"{{image: {team.ids('image')['one']}}}, {{image: two}}")

    assert "add --stop web" in team.apply(status=4)
    team.apply("--stop", "web")
    team.assert_no_drift()


def test_what_deletes_backups_or_copies_needs_consent_or_warns(team):
    applied(
        team,
        """
        backup-target: [{name: main, url: /srv/backups}]
        backup-plan: [{name: nightly, targets: [main], keep: {daily: 7}}]
        schedule: [{name: hourly, labels: {a: b}, snapshot: true, every_s: 3600, keep: 7}]
        standby: [{name: copies, labels: {copy: db}}]
        vm: [{name: web, labels: {copy: db}, expiry: {for_s: 9000, keep_s: 9000}, spec: {SIZE}}]
        """,
        *("--save-secrets", team.directory.parent / "secrets"),
    ).edit(": 7", ": 2", "copy: db", "copy: all", "keep_s: 9000", "keep_s: 60")

    output = team.apply(status=4)

    for name in ("nightly", "hourly", "copies"):
        assert f"add --replace {name} to allow the deletion" in output
    assert "its copies are deleted" in output
    assert "the VM is deleted earlier" in output
    team.apply("--replace", "*")
    team.assert_no_drift()


def test_key_that_cannot_read_standbys_is_warned_of_a_changed_label(team, tmp_path):
    applied(team, "vm: [{name: web, labels: {copy: db}, spec: {SIZE}}]")
    team.run("service-account", "create", "vms")
    team.run("service-account", "grant", "vms", "operator", "--in", team.environ["NOVACRON_TENANT"])
    scopes = ("--scope", "vms:read", "--scope", "vms:write")
    team.run("api-key", "create", "vms", "--service-account", "vms", *scopes, "-o", "json")
    token = json.loads(team.stdout)["token"]
    limited = Team(team.environ | {"NOVACRON_TOKEN": token}, tmp_path / "limited")

    for labels, is_warned in (("copy: all", True), ("copy: db, tier: one", False)):
        limited.write(f"vm: [{{name: web, labels: {{{labels}}}, spec: {{{SIZE}}}}}]")
        assert ("standbys:read" in limited.plan()) == is_warned


def test_new_cloud_init_does_not_bring_a_replaced_template_into_a_group(team):
    applied(
        team,
        """
        template: [{name: base, spec: {SIZE}}]
        vm-group: [{name: web, template: base, count: 0, cloud_init: {user_data: "#!/bin/a"}}]
        """,
    ).edit("vcpus: 1", "vcpus: 2")
    team.apply("--replace", "base")
    team.edit('{user_data: "#!/bin/a"}', "null", "count: 0", "count: 1")

    assert "cloud_init: (secret)" in team.apply()

    team.until(lambda: team.ids("vm"))
    assert team.get("/vms/web-1")["spec"]["vcpus"] == 1
    team.assert_no_drift()


def test_replacement_names_what_it_resets_and_keeps_shares_and_providers(team):
    applied(
        team,
        """
        flavor: [{name: gpu, vcpus: 1, memory_mib: 256, root_gib: 5}]
        identity-provider: [{name: sso, issuer: "https://sso.example.com", client_id: one}]
        """,
    ).edit("256, root_gib: 5", "512", "one", "two")
    assert "does not declare: root_gib" in team.plan("--replace", "*")
    team.run("tenant", "share", "flavor", "gpu", "--with", "default")

    output = team.apply("--replace", "*", status=4)

    assert "would lose its share" in output
    assert "never replaced: revert client_id" in output


def test_overlay_network_is_told_from_the_cluster_network_of_its_name(team):
    other = Team(team.environ, team.directory.parent / "other").in_new_tenant()
    applied(team, "network: [{name: twin, overlay: true}]")
    applied(other, "network: [{name: twin, nat: true}]")

    team.assert_no_drift()
    team.write("network: [{name: twin, nat: true}]")
    team.assert_no_drift()


def test_key_has_no_drift_and_is_not_called_restored_without_its_token(team, monkeypatch):
    saved = team.directory.parent / "secrets"
    saved.touch(0o644)
    text = """
        service-account: [{name: ci}]
        api-key: [{name: key, service_account: ci, addresses: [10.0.0.1/8]}]
    """
    applied(team, text, "--save-secrets", saved).assert_no_drift()
    assert saved.stat().st_mode & 0o777 == 0o600
    team.edit("10.0.0.1/8", "10.0.0.0/99")
    assert "addresses[0]" in team.apply("--replace", "key", "--save-secrets", saved, status=2)
    monkeypatch.setattr("controlplane.cli.apply.plan.try_creation", lambda *_: Verdict())

    output = team.apply("--replace", "key", "--save-secrets", saved, status=9)

    assert "deleted, and its replacement was refused" in output


@pytest.mark.parametrize("url", ["ada:hunter2@example.com/a", "example.com/a?key=hunter2"])
def test_plan_hides_a_password_in_a_url(team, url):
    team.write(f"image: [{{name: disk, source: {{url: 'https://{url}'}}}}]")

    assert "hunter2" not in team.plan()


def test_member_exports_what_applies_and_learns_what_is_forbidden(team):
    applied(team, "service-account: [{name: ci}]")
    team.run("backup", "target", "create", "hidden", "/srv/hidden")
    team.run("service-account", "grant", "ci", "viewer", "--in", team.environ["NOVACRON_TENANT"])
    team.run("api-key", "create", "key", "--service-account", "ci", "-o", "json")
    token = {"NOVACRON_TOKEN": json.loads(team.stdout)["token"]}
    member = Team(team.environ | token, team.directory.parent / "member")

    member.run("apply", "--write", member.directory)

    member.assert_no_drift()
    member.write("user: [{name: ada}]")
    assert "main.yaml:1: user ada: ci does not have the permission" in member.plan(status=2)


def test_adopted_vm_without_recorded_ports_is_compared_and_not_stopped(team, monkeypatch):
    applied(
        team,
        """
        network: [{name: inner, overlay: true}]
        vm: [{name: web, spec: {SIZE, nics: [{network: inner}]}}]
        """,
    )
    find = KINDS["vm"].find

    def as_old_and_adopted(inventory, fields):
        view = find(inventory, fields)
        return view | {"adoption": {"stage": "managed"}, "status": view["status"] | {"nics": []}}

    monkeypatch.setattr(KINDS["vm"], "find", as_old_and_adopted)
    team.assert_no_drift()
    team.edit("[{network: inner}]", "[]")
    assert "it was adopted" in team.apply("--stop", "web", status=4)
