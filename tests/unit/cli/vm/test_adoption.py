"""Tests novacron node adopt and release: the preview, and the result for each domain."""

from __future__ import annotations

import json
from typing import Any

from controlplane.cli.core.errors import Exit
from tests.worlds.cli.fake_api import Cli, FakeApi, Reply, an_operation, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

DONE = an_operation("succeeded", "", kind="vm.adopt", target="vm-1")


def a_domain(name: str, *ties: str, refused: str = "") -> dict[str, Any]:
    spec = None if refused else {"vcpus": 2, "memory_mib": 2048}
    domain = {"name": name, "power": "running", "spec": spec, "ties": ties, "refused": refused}
    return domain | {"no_backup": ties[1:], "no_deletion": ties[1:]}


FOUND = {
    "items": [
        a_domain("Old One", "its NIC is of type network", "its disk vdb is of type block"),
        a_domain("odd", refused="it is transient"),
        a_domain("web"),
    ]
}


def test_a_dry_run_says_what_each_domain_can_do(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "nodes/n1/foreign-domains", FOUND)
    assert cli.run("node", "adopt", "n1", "--dry-run") == 0
    assert cli.stdout.splitlines() == [
        "DOMAIN    STATE     VCPU   MEMORY   CAN BE                      NOTE",
        "Old One   running   2      2 GiB    managed here                -",
        "odd       running   -      -        -                           it is transient",
        "web       running   2      2 GiB    managed, moved, backed up   -",
        "Old One cannot be migrated: its NIC is of type network; its disk vdb is of type block",
        "Old One cannot be backed up: its disk vdb is of type block",
        "Old One cannot be deleted: its disk vdb is of type block",
        "NovaCron cannot change the size, disks or snapshots of adopted VMs: use virsh",
    ]
    assert not api.sent("POST")


def test_a_dry_run_shows_only_the_named_domains(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "nodes/n1/foreign-domains", FOUND)
    assert cli.run("node", "adopt", "n1", "web", "--dry-run", "-o", "name") == 0
    assert cli.stdout == "web\n"
    assert cli.run("node", "adopt", "n1", "web", "--dry-run", "-o", "json") == 0
    assert [each["name"] for each in json.loads(cli.stdout)["items"]] == ["web"]
    assert cli.run("node", "adopt", "n1", "webb", "web", "--dry-run") == Exit.NOT_FOUND
    assert [line.split()[0] for line in cli.stdout.splitlines()] == ["DOMAIN", "web", "NovaCron"]
    assert "n1 has no domain 'webb' that can be adopted" in cli.stderr
    assert cli.run("node", "adopt", "n1", "webb", "--dry-run") == Exit.NOT_FOUND
    assert cli.stdout == ""


def test_an_adopted_vm_never_starts_on_another_node(cli: Cli, api: FakeApi) -> None:
    ha = {"restart": True, "on_node_loss": "restart"}
    vm = {"id": "vm-1", "name": "db", "spec": {"ha": ha}, "adoption": {"stage": "managed"}}
    api.on("GET", "vms/db", vm, vm | {"adoption": None})
    assert cli.run("vm", "show", "db") == 0
    assert "On node loss:  wait: only its node has the definition" in cli.stdout
    assert cli.run("vm", "show", "db") == 0
    assert "On node loss:  restart" in cli.stdout


def test_adoption_notes_are_shown_in_the_dry_run_and_in_vm_show(cli: Cli, api: FakeApi) -> None:
    note = "counts with all 8 vCPUs"
    api.on("GET", "nodes/n1/foreign-domains", {"items": [a_domain("db") | {"notes": [note]}]})
    assert cli.run("node", "adopt", "n1", "--dry-run") == 0
    assert cli.stdout.splitlines()[1].endswith(f"managed, moved, backed up   {note}")
    adopted = {"id": "vm-1", "name": "db", "adoption": {"stage": "managed", "notes": [note]}}
    api.on("GET", "vms/db", adopted)
    assert cli.run("vm", "show", "db") == 0
    assert note in cli.stdout


def test_node_adopt_adopts_all_fit_domains_or_only_the_named_ones(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "nodes/n1/foreign-domains", FOUND)
    api.on("POST", "nodes/n1/actions/adopt", Reply(DONE, 202))
    api.on("GET", "vms/vm-1", {"id": "vm-1", "name": "old-one"}, {"id": "vm-1", "name": "web-2"})
    assert cli.run("node", "adopt", "n1") == 0
    assert cli.stdout.splitlines() == [
        "Old One is now VM old-one, only watched (to manage it: novacron vm manage old-one)",
        "web is now VM web-2, only watched (to manage it: novacron vm manage web-2)",
    ]
    assert "odd cannot be adopted: it is transient" in cli.stderr
    assert cli.run("node", "adopt", "n1", "web", "--manage") == 0
    assert cli.stdout == "web is now VM web-2, managed\n"
    assert [request.json() for request in api.sent("POST")] == [
        {"domain": "Old One", "manage": False},
        {"domain": "web", "manage": False},
        {"domain": "web", "manage": True},
    ]


def test_node_adopt_says_why_no_domain_can_be_adopted(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "nodes/n1/foreign-domains", {"items": [a_domain("odd", refused="it is so")]})
    assert cli.run("node", "adopt", "n1") == 0
    assert cli.stdout == "n1 has no domains to adopt\n"
    assert "odd cannot be adopted: it is so" in cli.stderr


def test_a_node_gives_back_what_was_adopted_only(cli: Cli, api: FakeApi) -> None:
    vms = ({"id": "vm-1", "name": "web", "adoption": {"stage": "managed"}}, {"id": "vm-2"})
    api.on("GET", "vms", listing(*vms))
    api.on("POST", "vms/web/actions/release", Reply(DONE, 202))
    assert cli.run("node", "release", "n1", "--yes") == 0
    assert cli.stdout == "web released as a plain libvirt domain\n"


def test_a_dry_run_of_a_release_lists_what_changes(cli: Cli, api: FakeApi) -> None:
    notes = ["its volumes (data) leave NovaCron with it, as disks of that domain"]
    vm = {"vm_name": "web", "action": "release", "node_name": "n1", "notes": notes}
    api.on("POST", "vms/web/actions/release", {"kind": "vm.release", "vms": [vm], "blocked": 0})
    assert cli.run("vm", "release", "web", "--dry-run") == 0
    assert cli.stdout.splitlines()[-1] == f"web: {notes[0]}"
    assert [request.query for request in api.sent("POST")] == [{"dry_run": ["true"]}]
