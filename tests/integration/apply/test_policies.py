"""The commands of admission rules and event rules, and rules in `novacron apply`."""

from __future__ import annotations

import csv

import pytest

OWNER = "'owner' in vm.labels"
SPEC = "{vcpus: 1, memory_mib: 256, power: stopped, boot: {kernel: tiny-kernel}}"


@pytest.fixture
def rule(team):
    """Return an auditing rule of the team's tenant, which its VM ``web`` violates."""
    tenant = team.environ["NOVACRON_TENANT"]
    team.write(f"""
        admission-rule:
          - {{name: {tenant}, of_tenant: {tenant}, expression: "{OWNER}", message: Name an owner}}
        vm: [{{name: web, spec: {SPEC}}}, {{name: db, labels: {{owner: ada}}, spec: {SPEC}}}]
        """)
    team.apply()
    return tenant


def test_report_reads_all_pages_and_fails_unless_the_vm_is_exempt(team, rule, monkeypatch):
    monkeypatch.setattr("controlplane.features.policies.services.violations.PAGE_VMS_MAX", 1)
    summary = f"2 VMs of tenant {rule} checked: 1"

    assert f"{summary} violated" in team.run("violations", "--fail", status=1)
    assert f"{summary} violated" in team.run("admission-rule", "check", OWNER, "--of-tenant", rule)
    assert f"{rule} (audit, violated): Name an owner" in team.run("vm", "show", "web")
    team.run("admission-rule", "exempt", rule, "web", "--until", "2099-01-01", "--reason", "old")
    team.edit("Name an owner", "Add the label owner")
    team.apply()
    assert f"{summary} exempt" in team.run("violations", "--fail")
    team.run("admission-rule", "unexempt", rule, "web")
    team.run("violations", "--csv", "--fail", status=1)
    (row,) = csv.DictReader(team.stdout.splitlines())
    assert (row["vm_name"], row["message"]) == ("web", "Add the label owner")


def test_warnings_and_refusals_name_the_rule_and_the_vm(team, rule):
    message = f"admission rule {rule}: Name an owner"
    team.write(f"vm: [{{name: new, spec: {SPEC}}}]")
    create = ("vm", "create", "new", "--vcpus", "1", "--memory", "256", "--kernel", "tiny-kernel")

    team.run("admission-rule", "set", rule, "--mode", "warn")
    assert f"warning: db: {message}" in team.run("vm", "label", "db", "owner-")
    assert f"warning: db: {message}" in team.run("vm", "set", "db", "--description", "x")
    assert message in team.run(*create, "--dry-run")
    assert message in team.plan()
    team.run("admission-rule", "set", rule, "--mode", "deny")
    assert f"admission rules\n  {message}\n" in team.run(*create, status=1)
    assert any("new" in line and message in line for line in team.plan(status=2).splitlines())


def test_refusal_during_a_run_is_reported_for_its_vm(team, rule):
    # The VM waits for its flavor, by when the rule denies.
    team.edit("message:", "mode: deny, message:")
    team.write(
        """
        flavor: [{name: late, vcpus: 1, memory_mib: 256}]
        vm: [{name: new, flavor: late, spec: {boot: {kernel: tiny-kernel}}}]
        """,
        "more.yaml",
    )

    output = team.apply(status=9)

    assert any("vm new" in line and "Name an owner" in line for line in output.splitlines()), output


def test_declaring_an_event_rule_keeps_it_enabled(team):
    team.write("event-rule: [{name: crash, on: [vm.crashed], action: snapshot}]")
    team.apply()
    team.run("event-rule", "enable", "crash")
    team.edit("vm.crashed", "vm.io_failed")
    team.apply()

    assert team.get("/event-rules/crash")["state"] == "enabled"
    team.edit("snapshot", "backup")
    assert "--replace crash" in team.apply(status=4)
    assert "--if: " in team.run("event-rule", "set", "crash", "--if", "event.kin == 1", status=1)
