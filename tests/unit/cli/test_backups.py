"""novacron backup: plans, targets and vaults, and what is done with backups."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi, FakeTerminal, an_operation, listing, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

TARGET: dict[str, Any] = {
    "id": "backup-target-1",
    "name": "nightly",
    "created_at": "2026-11-20T10:00:00Z",
    "vault_name": "cellar",
    "url": "/backup",
    "free_bytes": 3 * 1024**4,
    "problem": None,
    "passphrase": None,
}
PLAN: dict[str, Any] = {
    "id": "backup-plan-1",
    "name": "gold",
    "created_at": "2026-11-20T10:00:00Z",
    "labels": {"tier": "gold"},
    "tenant_names": [],
    "target_names": ["nightly", "away"],
    "schedule": {"at": ["02:00"], "days": ["sunday"], "timezone": "UTC", "window_min": 300},
    "keep": {"last": 3, "daily": 7, "weekly": 0, "monthly": 0},
    "alarm_h": 50,
    "verify_days": 7,
    "boot": True,
    "paused": False,
    "vms": 2,
}
BACKUP: dict[str, Any] = {
    "id": "backup-1",
    "vm": "vm-1",
    "vm_name": "web-1",
    "target_name": "nightly",
    "at": "2026-11-20T09:00:00Z",
    "mode": "incremental",
    "why_full": "",
    "disks": ["root", "data"],
    "size_gib": 25,
    "quiesced": True,
    "read_bytes": 2048,
    "kept_bytes": 1024,
    "took_s": 3.4,
    "plan_name": None,
    "verification": {"at": "2026-11-20T10:00:00Z", "booted": True, "problem": ""},
}
DONE = an_operation("succeeded", kind="vm.restore", target="vm-2")


def test_the_passphrase_of_a_target_is_printed_once(cli: Cli, api: FakeApi) -> None:
    create = ("backup", "target", "create", "nightly", "/backup")
    api.on("POST", "backup-targets", TARGET | {"passphrase": "wet owls"}, TARGET)
    assert cli.run(*create) == 0
    assert cli.stdout == "nightly created: /backup on vault cellar\nwet owls\n"
    assert "store this passphrase outside the cluster" in cli.stderr
    assert api.sent("POST")[0].json() == {"name": "nightly", "url": "/backup"}
    assert cli.run(*create, "--vault", "cellar") == 0
    assert "delete nightly and create it again" in cli.stderr, "the first answer was lost"
    assert api.sent("POST")[1].json()["vault"] == "cellar"
    api.on("POST", "backup-targets", TARGET | {"passphrase": "wet owls"})
    assert cli.run(*create, "-o", "name") == 0
    assert (cli.stdout, "wet owls" in cli.stderr) == ("nightly\n", True)


def test_a_target_is_adopted_with_the_passphrase_of_a_file(
    cli: Cli, api: FakeApi, tmp_path: Path
) -> None:
    file = tmp_path / "passphrase"
    file.write_text("wet owls\n")
    api.on("POST", "backup-targets/actions/adopt", TARGET)
    adopt = ("backup", "target", "adopt", "nightly", "/backup")
    assert cli.run(*adopt, "--passphrase-file", str(file)) == 0
    assert api.sent("POST")[0].json()["passphrase"] == "wet owls"
    assert cli.run(*adopt) == 2
    assert "use --passphrase-file" in cli.stderr
    assert cli.run(*adopt, terminal=FakeTerminal(typed=("dry owls",))) == 0
    assert api.sent("POST")[1].json()["passphrase"] == "dry owls"


def test_targets_and_vaults_are_listed_and_removed(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "backup-targets", listing(TARGET, TARGET | {"name": "x", "problem": "full"}))
    assert cli.run("backup", "target", "ls") == 0
    assert cli.stdout.splitlines() == [
        "NAME      VAULT    URL       FREE    PROBLEM",
        "nightly   cellar   /backup   3 TiB   -",
        "x         cellar   /backup   3 TiB   full",
    ]
    api.on("DELETE", "backup-targets/nightly", TARGET)
    assert cli.run("backup", "target", "rm", "nightly") == 2
    assert "The backups are kept" in cli.stderr
    assert cli.run("backup", "target", "rm", "nightly", "--yes") == 0
    assert cli.stdout == "nightly removed; its backups remain in /backup on vault cellar\n"
    vault = {"id": "vault-1", "name": "cellar", "address": "10.0.0.9:8446", "version": "0.5.0"}
    api.on("GET", "vaults/cellar", vault)
    assert cli.run("backup", "vault", "show", "cellar") == 0
    assert "10.0.0.9:8446" in cli.stdout


def test_a_token_for_a_vault_is_printed_alone(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "join-tokens", {"id": "join-1", "token": "njt_1", "vault": "cellar"})
    for form in ((), ("-o", "name")):
        assert cli.run("backup", "vault", "join-token", "cellar", *form) == 0
        assert cli.stdout == "njt_1\n"
    assert api.sent("POST")[0].json() == {"vault": "cellar"}


def test_a_plan_is_created_with_what_is_given(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "backup-plans", PLAN)
    create = ("backup", "plan", "create", "gold", "--target", "nightly")
    options = ("-l", "tier=gold", "--at", "02:00", "--day", "sunday", "--window", "2h")
    more = ("--keep-daily", "0", "--alarm-after", "2d", "--verify-every", "7d", "--boot")
    assert cli.run(*create, *options, *more) == 0
    assert cli.stdout == "gold created: 2 VMs, Sunday at 02:00 UTC, to nightly and away\n"
    assert api.sent("POST")[0].json() == {
        "name": "gold",
        "labels": {"tier": "gold"},
        "targets": ["nightly"],
        "schedule": {"at": ["02:00"], "days": ["sunday"], "window_min": 120},
        "keep": {"daily": 0},
        "alarm_h": 48,
        "verify_days": 7,
        "boot": True,
    }
    assert cli.run(*create, "--verify-every", "36h") == 2
    assert "'36h' is not a whole number of days" in cli.stderr
    faults = [
        {"pointer": "/schedule/timezone", "code": "not_found", "message": "there is no such zone"},
        {"pointer": "/targets/1", "code": "not_found", "message": "there is no such target"},
    ]
    api.on("POST", "backup-plans", problem(422, "validation", "wrong", errors=faults))
    assert cli.run(*create, "--timezone", "Europe/Bonn") == 1
    assert "try: correct --timezone, --target" in cli.stderr


def test_a_plan_is_changed_paused_and_shown(cli: Cli, api: FakeApi) -> None:
    api.on("PATCH", "backup-plans/gold", PLAN)
    change = ("backup", "plan", "set", "gold")
    assert cli.run(*change) == 2
    assert cli.run(*change, "--every-vm", "--every-day", "--no-verify", "--keep-last", "5") == 0
    assert api.sent("PATCH")[0].json() == {
        "labels": {},
        "tenants": [],
        "keep": {"last": 5},
        "schedule": {"days": []},
        "verify_days": 0,
        "boot": False,
    }
    for verb, paused in (("pause", True), ("resume", False)):
        assert cli.run("backup", "plan", verb, "gold") == 0
        assert api.sent("PATCH")[-1].json() == {"paused": paused}
    api.on("GET", "backup-plans", listing(PLAN, PLAN | {"labels": {}, "paused": True}))
    assert cli.run("backup", "plan", "ls") == 0
    assert "gold   active   2     tier=gold   Sunday at 02:00 UTC   nightly, away" in cli.stdout
    assert "gold   paused   2     all " in cli.stdout
    api.on("GET", "backup-plans/gold", PLAN)
    assert cli.run("backup", "plan", "show", "gold") == 0
    assert "every 7 days, with a boot test" in cli.stdout


def test_backups_are_listed_shown_made_checked_and_deleted(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "backups", listing(BACKUP))
    assert cli.run("backup", "ls", "--vm", "web-1", "--target", "nightly") == 0
    assert cli.stdout.splitlines() == [
        "ID         VM      TARGET    AGE   READ          DISKS    ADDED   VERIFIED",
        "backup-1   web-1   nightly   3h    incremental   25 GiB   1 KiB   booted",
    ]
    assert api.sent("GET")[0].query["vm"] == ["web-1"]
    api.on("GET", "backups/backup-1", BACKUP)
    assert cli.run("backup", "show", "backup-1") == 0
    assert "good, booted a guest" in cli.stdout
    api.on("POST", "vms/web-1/actions/backup", DONE)
    assert cli.run("backup", "run", "web-1", "--target", "nightly") == 0
    assert cli.stdout == "web-1 backed up\n"
    api.on("POST", "backups/backup-1/actions/verify", DONE)
    assert cli.run("backup", "verify", "backup-1", "--boot") == 0
    assert (cli.stdout, api.sent("POST")[-1].json()) == ("backup-1 verified\n", {"boot": True})
    api.on("DELETE", "backups/backup-1", BACKUP)
    assert cli.run("backup", "rm", "backup-1") == 2
    assert cli.run("backup", "rm", "backup-1", "--yes") == 0


def test_a_check_that_could_not_be_made_is_shown(cli: Cli, api: FakeApi) -> None:
    failure = {"at": BACKUP["at"], "detail": "the target is not mounted", "count": 2}
    unchecked = BACKUP | {"verification": None, "check_failure": failure}
    api.on("GET", "backups", listing(unchecked))
    assert cli.run("backup", "ls") == 0
    assert cli.stdout.splitlines()[1].endswith("failed")
    api.on("GET", "backups/backup-1", unchecked)
    assert cli.run("backup", "show", "backup-1") == 0
    assert "the target is not mounted (this does not mean that the data is damaged)" in cli.stdout


@pytest.mark.parametrize(
    ("options", "body", "says"),
    [
        (
            ("--name", "web-2", "--at-once", "--keep-addresses"),
            {"into": "new-vm", "name": "web-2", "at_once": True, "keep_addresses": True},
            "restored as web-2",
        ),
        (
            ("--name", "web-2", "--pool", "fast", "--nic", "lan"),
            {
                "into": "new-vm",
                "name": "web-2",
                "pool": "fast",
                "spec": {"nics": [{"network": "lan"}]},
            },
            "restored as web-2",
        ),
        (
            (
                *("--name", "web-2", "--cpu", "x86-64-v2", "--hugepages", "2M", "--device", "gpu"),
                *("--node-label", "zone=b", "--node-rule", "ssd"),
            ),
            {
                "into": "new-vm",
                "name": "web-2",
                "spec": {
                    "cpu": "x86-64-v2",
                    "hugepages_mib": 2,
                    "devices": [{"name": "gpu"}],
                    "placement": {
                        "node_labels": {"zone": "b"},
                        "node_rules": [{"label": "ssd", "operator": "exists"}],
                    },
                },
            },
            "restored as web-2",
        ),
        (
            (
                *("--name", "web-2", "--cpu", "none", "--hugepages", "none", "--no-devices"),
                *("--no-node-labels", "--no-node-rules"),
            ),
            {
                "into": "new-vm",
                "name": "web-2",
                "spec": {
                    "cpu": None,
                    "hugepages_mib": None,
                    "devices": [],
                    "placement": {"node_labels": None, "node_rules": []},
                },
            },
            "restored as web-2",
        ),
        (
            ("--over", "web-1", "--yes", "--stopped", "--disk", "data"),
            {"into": "same-vm", "start": False, "disks": ["data"]},
            "restored over web-1",
        ),
        (
            ("--name", "web-2", "--allow-damaged"),
            {"into": "new-vm", "name": "web-2", "allow_damaged": True},
            "restored as web-2",
        ),
        (
            ("--volume", "old", "--disk", "root", "--attach", "web-3"),
            {"into": "volume", "name": "old", "disk": "root", "attach_to": "web-3"},
            "restored as volume old",
        ),
    ],
)
def test_a_restore_says_what_it_makes(
    cli: Cli, api: FakeApi, options: tuple[str, ...], body: dict[str, Any], says: str
) -> None:
    api.on("GET", "backups/backup-1", BACKUP)
    api.on("POST", "backups/backup-1/actions/restore", DONE)
    assert cli.run("backup", "restore", "backup-1", *options) == 0
    assert (api.sent("POST")[0].json(), cli.stdout) == (body, f"backup-1 {says}\n")


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ((), "specify how to restore"),
        (("--name", "a", "--over", "web-1"), "specify how to restore"),
        (("--over", "web-2"), "is a backup of web-1, not of web-2"),
        (("--over", "web-1"), "Replace the disks of web-1"),
        (("--name", "a", "--disk", "root"), "--disk requires --volume or --over"),
        (("--name", "a", "--attach", "web-1"), "--attach requires --volume"),
        (("--volume", "a", "--at-once"), "cannot be used with --volume"),
        (("--over", "web-1", "--pool", "fast"), "keeps the disks' pools"),
        (("--over", "web-1", "--nic", "lan"), "--nic: valid only with --name"),
        (("--over", "web-1", "--cpu", "none", "--no-devices"), "--cpu, --no-devices: valid only"),
        (("--name", "a", "--device", "gpu", "--no-devices"), "are mutually exclusive"),
        (("--volume", "a", "--disk", "root", "--disk", "data"), "specify --disk only once"),
    ],
)
def test_a_restore_that_cannot_be_meant_is_not_sent(
    cli: Cli, api: FakeApi, options: tuple[str, ...], says: str
) -> None:
    api.on("GET", "backups/backup-1", BACKUP)
    assert cli.run("backup", "restore", "backup-1", *options) == 2
    assert says in cli.stderr
    assert api.sent("POST") == []


def test_a_restore_can_be_planned(cli: Cli, api: FakeApi) -> None:
    planned = {"vm_name": "web-2", "action": "create", "node_name": "n1"}
    api.on("POST", "backups/backup-1/actions/restore", {"kind": "vm.restore", "vms": [planned]})
    assert cli.run("backup", "restore", "backup-1", "--name", "web-2", "--dry-run") == 0
    assert "web-2   create   n1" in cli.stdout
    assert api.sent("POST")[0].query == {"dry_run": ["true"]}


def test_options_of_which_one_would_be_ignored_are_refused(cli: Cli, api: FakeApi) -> None:
    for options, reason in (
        (("--label", "env=prod", "--label", "env=test"), "env has two values"),
        (("--every-vm", "--label", "env=prod"), "--every-vm and --label are mutually exclusive"),
        (("--every-day", "--day", "monday"), "--every-day and --day are mutually exclusive"),
        (("--no-verify", "--boot"), "--no-verify and --boot are mutually exclusive"),
    ):
        assert cli.run("backup", "plan", "set", "gold", *options) == 2
        assert reason in cli.stderr
    assert api.requests == []


def test_an_unusual_backup_is_marked_and_accepted(cli: Cli, api: FakeApi) -> None:
    held = BACKUP | {"held_by": "backup-2", "held_until": "2026-12-20T09:00:00Z"}
    found = {"verdict": "unusual", "usual_kept_bytes": 512, "holds": ["backup-1"]}
    outlier = held | {"id": "backup-2", "judgement": found}
    api.on("GET", "backups", listing(outlier, held))
    assert cli.run("backup", "ls") == 0
    assert [line.split()[-2] for line in cli.stdout.splitlines()[1:]] == ["unusual", "held"]
    api.on("GET", "backups/backup-2", outlier)
    assert cli.run("backup", "show", "backup-2") == 0
    assert all(part in cli.stdout for part in ("add 512 B", "backup accept backup-2", "backup-1"))
    api.on("POST", "backups/backup-2/actions/accept", outlier)
    assert cli.run("backup", "accept", "backup-2") == 0
    assert cli.stdout == "backup-2 accepted\n"
