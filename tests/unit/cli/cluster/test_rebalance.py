"""Tests `novacron cluster rebalance`, and rebalancings in `novacron op`."""

from __future__ import annotations

import json

import pytest

from controlplane.cli.core.errors import Exit
from tests.worlds.cli.fake_api import Cli, FakeTerminal, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

COMMAND = ("cluster", "rebalance")
STAYING = [
    {"reason": "local_disks", "message": "have local disks", "count": 12, "vms": ["a", "b"]},
    {"reason": "opted_out", "message": "have --no-rebalance", "count": 1, "vms": ["db"]},
]


def node(name, before, after, **more):
    figures = {"memory_before": before, "memory_after": after}
    return {"node": name, "name": name, "takes_part": True, **figures, **more}


def move(name, state="waiting", **more):
    way = {"source": "n1", "destination": "n2", "source_name": "n1", "destination_name": "n2"}
    figures = {"purpose": "even", "gain": 0.25, "copy_gib": 1.5}
    return {"name": name, "state": state, **way, **figures, **more}


def operation(state, *moves):
    kind = {"kind": "cluster.rebalance", "cancellable": state == "running"}
    return {"id": "op-1", "state": state, **kind, "details": {"moves": moves}}


def run_through(cli: Cli, *stages) -> None:
    """Let the API show a run at each of its stages, which are a state and the moves."""
    first, *later = [operation(*stage) for stage in stages]
    cli.api.on("POST", "rebalances", first)
    cli.api.on("GET", "operations/op-1", *(later or [first]))
    cli.api.on("GET", "rebalances/op-1", *({"moves": moves} for _, *moves in stages))


def test_plan_shows_nodes_moves_broken_rules_and_why_vms_stay(cli: Cli) -> None:
    plan = {
        "nodes": [
            node("n1", 0.9, 0.5, cpu_before=1.1, cpu_after=0.6),
            node("n2", 0.1, 0.5),
            node("n3", 0.2, 0.2, takes_part=False),
        ],
        "moves": [move("web-1", purpose="repair", reason="needs ssd=yes"), move("web-2")],
        "broken": [
            {"name": "web-1", "node_name": "n1", "reason": "needs ssd=yes"},
            {"name": "gpu", "node_name": "n1", "reason": "needs a=b", "kept_by": "has a device"},
        ],
        "staying": STAYING,
        "unevenness_before": 0.6,
        "unevenness_after": 0.1,
    }
    cli.api.on("POST", "rebalances", plan)

    assert cli.run(*COMMAND, "--dry-run", "--copy-disks") == 0

    assert cli.stdout.splitlines() == [
        "NODE   MEMORY        PEAK CPU      NOTE",
        "n1      90% -> 50%   110% -> 60%",
        "n2      10% -> 50%   -",
        "n3      20%          -             excluded from balancing",
        "",
        "VM      FROM   TO   TO COPY   BENEFIT",
        "web-1   n1     n2   1.5 GiB   fixes: needs ssd=yes",
        "web-2   n1     n2   1.5 GiB   imbalance -0.250",
        "",
        "2 moves, 3 GiB to copy; imbalance goes from 0.600 to 0.100.",
        "",
        "Remaining rule violations:",
        "  gpu on n1: needs a=b; has a device",
        "",
        "Why the other VMs stay:",
        "  12  have local disks",
        "        a, b, ...",
        "   1  have --no-rebalance",
        "        db",
    ]
    (request,) = cli.api.sent("POST")
    assert request.query == {"dry_run": ["true"]}
    assert request.json() == {"rules_only": False, "copy_disks": True}


def test_use_spare_capacity_is_sent(cli: Cli) -> None:
    cli.api.on("POST", "rebalances", {"nodes": [], "moves": []})

    assert cli.run("cluster", "rebalance", "--use-spare-capacity", "--dry-run") == 0

    (request,) = cli.api.sent("POST")
    assert request.json()["use_spare_capacity"] is True


def test_plan_of_300_nodes_lists_those_that_change_first_and_fits_a_screen(cli: Cli) -> None:
    nodes = [node(f"n{number}", number / 400, number / 400) for number in range(1, 301)]
    cli.api.on("POST", "rebalances", {"nodes": nodes, "moves": [move("web-1")]})

    assert cli.run(*COMMAND, "--dry-run") == 0

    lines = cli.stdout.splitlines()
    assert [line.split()[0] for line in lines[1:4]] == ["n2", "n1", "n300"]
    assert "and 276 more, with 1% to 70% of their memory" in cli.stdout
    assert len(lines) < 40


@pytest.mark.parametrize("form", ["table", "json"])
def test_plan_without_room_for_the_vm_is_printed_and_fails(cli: Cli, form: str) -> None:
    cli.api.on("POST", "rebalances", {"staying": STAYING})

    assert cli.run(*COMMAND, "--dry-run", "--for", "big", "-o", form) == Exit.UNSCHEDULABLE

    assert "have local disks" in cli.stdout
    assert "no moves free enough capacity for big" in cli.stderr


def test_run_tells_each_move_once_when_it_has_ended(cli: Cli) -> None:
    dropped = move("web-2", "dropped", outcome="it no longer helps")
    run_through(
        cli,
        ("running", move("web-1", "moving"), move("web-2")),
        ("running", move("web-1", "done"), move("web-2")),
        ("succeeded", move("web-1", "done"), dropped),
    )

    assert cli.run(*COMMAND) == 0

    assert [line for line in cli.stderr.splitlines() if line.startswith("web-")] == [
        "web-1 n1 -> n2: moved",
        "web-2 n1 -> n2: dropped: it no longer helps",
    ]
    assert cli.stdout.startswith("rebalanced: 1 moved, 1 dropped\n")


def test_run_without_moves_says_what_keeps_the_vms(cli: Cli) -> None:
    run_through(cli, ("succeeded",))
    cli.api.on("POST", "rebalances", operation("succeeded"), {"staying": STAYING})

    assert cli.run(*COMMAND) == 0

    assert cli.stdout.startswith("No VM was moved.\n\nWhy the VMs stay:\n  12  have local disks")
    assert [request.query for request in cli.api.sent("POST")] == [{}, {"dry_run": ["true"]}]


def test_run_that_is_not_awaited_prints_its_operation(cli: Cli) -> None:
    run_through(cli, ("running",))

    assert cli.run(*COMMAND, "--no-wait", "-o", "json") == 0

    assert json.loads(cli.stdout)["id"] == "op-1"


def test_ctrl_c_says_how_to_follow_and_cancel_the_run(cli: Cli) -> None:
    run_through(cli, ("running", move("web-1", "moving")))
    terminal = FakeTerminal()
    terminal.sleeps_left = 1

    assert cli.run(*COMMAND, terminal=terminal) == Exit.INTERRUPTED

    assert "follow it: novacron op wait op-1" in cli.stderr
    assert "cancel it: novacron op cancel op-1" in cli.stderr


def test_op_show_lists_the_moves(cli: Cli) -> None:
    run_through(cli, ("running", move("web-1", "failed", outcome="n2 is full"), move("web-2")))

    assert cli.run("op", "show", "op-1") == 0

    assert [line.strip() for line in cli.stdout.splitlines()[-3:]] == [
        "Moves:    1 failed, 1 waiting",
        "web-1 n1 -> n2: failed: n2 is full",
        "web-2 n1 -> n2: waiting",
    ]


@pytest.mark.parametrize(
    ("detail", "told"),
    [
        ("the API has no such path: /openapi.json lists all paths", "a release before 0.6"),
        ("there is no VM 'big'", "there is no VM 'big'"),
    ],
)
def test_old_replica_is_told_from_a_missing_vm(cli: Cli, detail: str, told: str) -> None:
    cli.api.on("POST", "rebalances", problem(404, "not_found", detail))

    assert cli.run(*COMMAND, "--for", "big") != 0

    assert told in cli.stderr


@pytest.mark.parametrize("words", [("--for", ""), ("--for", "big", "--rules-only")])
def test_wrong_options_send_nothing(cli: Cli, words: tuple[str, ...]) -> None:
    assert cli.run(*COMMAND, *words) == Exit.USAGE
    assert cli.api.requests == []
