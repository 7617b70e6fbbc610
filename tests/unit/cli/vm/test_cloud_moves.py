"""Tests the commands that move VMs to clouds, and what others show of such VMs."""

from __future__ import annotations

import json

import pytest

from tests.worlds.cli.fake_api import FakeTerminal, a_vm, an_operation, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

MOVE = "vms/web-1/actions/migrate-to-cloud"
PRICE = {"currency": "EUR", "running": "15.40", "stopped": "1.00"}
PLAN = {
    "name": "web-1",
    "cloud": "amazon",
    "type": "t3.small",
    "size_gib": 10,
    "upload_s": 205,
    "price": PRICE,
    "original_name": "web-1-moved",
    "guest_changes": ["it has no\x1b[2J screen"],
}
DONE = an_operation("succeeded", notes=["serial log: login:", "its boot is unverified"])
SOURCE = {"id": "s-1", "name": "rented", "url": "cloud://amazon", "kind": "cloud"}


@pytest.fixture
def questions(monkeypatch):
    """Collect the questions, and answer each with yes."""
    asked = []
    monkeypatch.setattr("click.confirm", lambda question, err: asked.append(question) or True)
    return asked


def changes(api):
    return [sent.json() for sent in api.sent("POST") if "dry_run" not in dict(sent.query)]


def words(text):
    return " ".join(text.split())


@pytest.mark.parametrize(
    ("line", "errors"),
    [
        ("vm migrate a b --cloud c --to n2 --back", ("--to, --back: not valid", "exactly one VM")),
        ("vm migrate --back --nic lan -l a=b", ("--label, --nic: not valid with --back", "one VM")),
        ("vm migrate a --target t --confirm-off", ("--target: valid only", "--confirm-off: valid")),
        ("backup restore b --cloud c --over a --nic n=10.0.0.1", ("--over: not", "--nic takes")),
        ("backup restore b --name a --flavor f", ("--flavor: valid only with --cloud",)),
        ("import source create a cloud://c --host-key SHA256:a", ("--host-key: not valid",)),
    ],
)
def test_options_that_do_not_fit_together_are_all_named(cli, api, line, errors):
    assert cli.run(*line.split()) == 2
    assert [error for error in errors if error not in cli.stderr] == []
    assert api.requests == []


def test_dry_run_states_size_time_price_and_changes(cli, api):
    api.on("POST", MOVE, PLAN)
    assert cli.run("vm", "migrate", "web-1", "--cloud", "amazon", "--dry-run") == 0
    assert "up to 10 GiB, in about 3 min Price: 15.40 EUR per month" in words(cli.stdout)
    assert "it has no�[2J screen" in cli.stdout
    assert changes(api) == []


def test_move_needs_a_confirmation_and_ends_with_its_notes(cli, api):
    api.on("POST", MOVE, PLAN, PLAN, DONE)
    line = "vm migrate web-1 --cloud amazon --flavor m --nic lan --target t --shutdown-timeout 2m"
    assert cli.run(*line.split()) == 2
    assert changes(api) == []

    assert cli.run(*line.split(), "--yes") == 0
    place = {"cloud": "amazon", "flavor": "m", "networks": ["lan"]}
    assert changes(api) == [place | {"target": "t", "shutdown_timeout_s": 120}]
    assert cli.stdout == "web-1 moved to cloud amazon\n"
    assert "stays here as web-1-moved" in cli.stderr
    assert cli.stderr.endswith("web-1: serial log: login:\nweb-1: its boot is unverified\n")


def test_yes_does_not_confirm_that_encrypted_disks_leave(cli, api, questions):
    fault = {"pointer": "/allow_clear", "code": "leaves_in_clear", "message": "sent in clear: ok?"}
    refusal = problem(422, "validation", errors=[fault])
    api.on("POST", MOVE, refusal, refusal, PLAN, DONE)
    line = ("vm", "migrate", "web-1", "--cloud", "amazon", "--yes")
    assert cli.run(*line) == 1
    assert "--allow-clear: sent in clear" in cli.stderr

    assert cli.run(*line, terminal=FakeTerminal(typed=("y",))) == 0
    assert questions == ["Sent in clear. Continue?"]
    assert changes(api) == [{"cloud": "amazon", "allow_clear": True}]


def test_return_first_says_that_data_is_not_brought_back(cli, api, questions):
    plan = {"name": "web-1", "cloud": "amazon", "notes": ["data is not brought back"]}
    api.on("POST", "vms/web-1/actions/migrate-back", plan, DONE)
    line = ("vm", "migrate", "web-1", "--back", "--confirm-off")
    assert cli.run(*line, terminal=FakeTerminal(typed=("y",))) == 0
    assert words(cli.stderr).startswith("Warning: data is not brought back")
    assert (len(questions), changes(api)) == (1, [{"confirm_off": True}])


def test_restore_asks_first_and_prints_only_its_operation_as_json(cli, api):
    api.on("POST", "backups/b-1/actions/restore-to-cloud", PLAN, PLAN, DONE)
    line = "backup restore b-1 --name web-1 --cloud amazon --nic lan -o json"
    assert cli.run(*line.split()) != 0
    assert changes(api) == []

    assert cli.run(*line.split(), "--yes") == 0
    assert changes(api) == [{"cloud": "amazon", "networks": ["lan"], "name": "web-1"}]
    assert json.loads(cli.stdout)["state"] == "succeeded"


def test_list_marks_a_held_original_and_a_held_instance(cli, api):
    row = {"phase": "Stopped", "created_at": "2026-11-20T11:50:00Z"}
    rows = [
        row | {"name": "a-moved", "moved_to": "amazon"},
        row | {"name": "b-cloud", "cloud": "amazon", "cloud_held": True},
    ]
    api.on("GET", "vms?view=row", {"items": rows})
    assert cli.run("vm", "ls") == 0
    assert "a-moved Stopped, held (move to amazon)" in words(cli.stdout)
    assert "b-cloud Stopped, held cloud amazon" in words(cli.stdout)


def test_show_has_the_hold_and_the_price_of_an_image(cli, api):
    image = {"kind": "image", "id": "img-1", "size_gib": 10, "price": "0.54"}
    api.on("GET", "vms/web-1", a_vm() | {"cloud": {"name": "ovh", "held": True}})
    api.on("GET", "vms/vm-web-1-id/cloud-price", PRICE | {"artifacts": [image]})
    assert cli.run("vm", "show", "web-1") == 0
    assert "Held: its original was freed" in words(cli.stdout)
    assert "Also billed: image img-1, 10 GiB; per month: 0.54 EUR" in words(cli.stdout)


def test_cloud_source_is_created_without_a_probe(cli, api):
    api.on("POST", "import-sources", SOURCE)
    assert cli.run("import", "source", "create", "rented", "cloud://amazon") == 0
    assert changes(api) == [{"name": "rented", "url": "cloud://amazon"}]


def resources(*prices, **unlisted):
    disks = [{"kind": "disk", "instance": "i-1", "price": price} for price in prices]
    others = [{"id": "i-1", "price": "17.86"}, {"instance": "i-2", "price": "5.00"}]
    return {"currency": "EUR", "items": [*disks, *others], "unlisted": unlisted}


@pytest.mark.parametrize(
    ("listing", "cost"),
    [
        (resources("0.95", "1.90"), "2.85 EUR for its disks and addresses, plus 17.86 EUR"),
        (resources("0.95", None), "unknown for its disks"),
        (resources(disk="denied"), "unknown for its disks"),
        (problem(403, "forbidden"), "unknown\n"),
    ],
)
def test_end_of_an_import_says_what_its_instance_costs(cli, api, listing, cost):
    record = {"id": "import-1", "name": "shop", "source": "s-1", "key": "i-1", "phase": "started"}
    api.on("GET", "imports/shop", record)
    api.on("DELETE", "imports/import-1", record)
    api.on("GET", "import-sources/s-1", SOURCE)
    api.on("GET", "clouds/amazon/resources", listing)
    assert cli.run("import", "rm", "shop") == 0
    assert f"the instance i-1 is not deleted; its monthly cost is {cost}" in cli.stdout
