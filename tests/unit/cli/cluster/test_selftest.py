"""Tests `novacron cluster selftest`."""

from __future__ import annotations

import json
from typing import Any

from controlplane.cli.core.errors import Exit
from tests.worlds.cli.fake_api import Cli, FakeTerminal, listing, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

COMMAND = ("cluster", "selftest")
PASSED = {"kind": "start", "state": "passed", "duration_s": 1.26}
SKIPPED = {"kind": "backup", "state": "skipped", "detail": "the cluster has no backup target"}
PENDING = {"kind": "migrate", "state": "pending", "destination": "n2"}
FAILED = PENDING | {"state": "failed", "code": "hypervisor", "detail": "no route", "remedy": "open"}


class ImpatientTerminal(FakeTerminal):
    """Presses Ctrl-C in the first sleep."""

    is_pressed = False

    def sleep(self, seconds: float) -> None:
        if not self.is_pressed:
            self.is_pressed = True
            raise KeyboardInterrupt
        super().sleep(seconds)


def report(state: str, *checks: dict[str, Any], **more: Any) -> dict[str, Any]:
    cases = [{"node": "n1", "pool": "default", "checks": checks}]
    return {"id": "op-1", "state": state, "cases": cases, **more}


def serve(cli: Cli, *replies: Any) -> None:
    cli.api.on("POST", "selftests", {"id": "op-1", "state": "running"})
    cli.api.on("GET", "selftests/op-1", *replies)


def test_the_table_has_times_remedies_and_reasons(cli: Cli) -> None:
    ended = report("failed", PASSED, SKIPPED, FAILED, error={"code": "selftest_failed"})
    serve(cli, report("running", PASSED, SKIPPED, PENDING), ended)

    assert cli.run(*COMMAND, "--node", "n1") == Exit.ERROR

    assert cli.stdout.splitlines() == [
        "NODE   POOL      START   BACKUP    MIGRATE",
        "n1     default   1.3s    skipped   FAILED",
        "",
        "FAILED: migrate to n2 on n1/default",
        "  cause:  no route (hypervisor)",
        "  remedy: open",
        "",
        "Skipped: backup",
        "  reason: the cluster has no backup target",
        "",
        "1 passed, 1 failed, 1 skipped (op-1)",
    ]
    assert "testing n1/default (1 of 1): migrate to n2" in cli.stderr
    assert cli.api.sent("POST")[0].json() == {"nodes": ["n1"], "pools": [], "target": None}


def test_json_is_the_report_also_after_a_failure(cli: Cli) -> None:
    ended = report("failed", FAILED, error={"code": "selftest_failed"})
    serve(cli, ended)

    assert cli.run(*COMMAND, "-o", "json") == Exit.ERROR

    assert json.loads(cli.stdout) == json.loads(json.dumps(ended))


def test_the_command_waits_through_a_change_of_leader(cli: Cli) -> None:
    away = [problem(503, "no_leader", retryable=True)] * 12
    serve(cli, *away, report("succeeded", PASSED))

    assert cli.run(*COMMAND) == Exit.OK


def test_ctrl_c_cancels_the_test_and_waits_for_the_cleanup(cli: Cli) -> None:
    cancelled = report(
        "cancelled", PASSED, error={"code": "cancelled", "detail": "cancelled by me"}
    )
    serve(cli, report("running", PENDING), report("cancelling", PASSED), cancelled)
    cli.api.on("POST", "operations/op-1/actions/cancel", {})

    assert cli.run(*COMMAND, terminal=ImpatientTerminal()) == Exit.INTERRUPTED

    assert cli.api.sent("POST")[-1].path.endswith("operations/op-1/actions/cancel")
    assert "the self-test was cancelled by me" in cli.stderr


def test_ctrl_c_does_not_cancel_a_test_that_is_only_shown(cli: Cli) -> None:
    serve(cli, report("running", PENDING))
    cli.api.on("GET", "selftests", listing(report("running")))

    assert cli.run(*COMMAND, "--show", "last", terminal=ImpatientTerminal()) == Exit.INTERRUPTED

    assert cli.api.sent("POST") == []
    assert "novacron cluster selftest --show op-1" in cli.stderr


def test_a_delayed_cleanup_does_not_hold_the_report_back(cli: Cli) -> None:
    serve(cli, report("running", FAILED, notes=["the cleanup continues"]))

    assert cli.run(*COMMAND) == Exit.ERROR

    assert cli.stdout.endswith("Note: the cleanup continues\n")


def test_show_excludes_the_options_of_a_new_test(cli: Cli) -> None:
    assert cli.run(*COMMAND, "--show", "last", "--node", "n1") == Exit.USAGE
    assert cli.api.requests == []


def test_passed_check_says_what_it_left_unchecked(cli: Cli) -> None:
    serve(cli, report("succeeded", PENDING | {"state": "passed", "detail": "no MTU"}))
    cli.run(*COMMAND)
    assert "Note on migrate to n2 on n1/default: no MTU" in cli.stdout
