"""Tests progress: steps in words, the bar, the time left, and plain lines."""

from __future__ import annotations

import pytest

from controlplane.cli.core.progress_line import ProgressLine
from controlplane.cli.core.step_words import describe_step
from controlplane.cli.core.terminal import CLEAR_LINE
from controlplane.commands.operations import GOALS
from controlplane.commands.resources.images import COPY, RECEIVE
from controlplane.registry import SAGAS
from sdk.views.operation import Progress
from tests.worlds.cli.fake_api import (
    Cli,
    FakeApi,
    FakeTerminal,
    an_operation,
)
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]


class Screen(FakeTerminal):
    """Has a width, and a clock that only the test advances."""

    status_columns = 79

    def monotonic_s(self) -> float:
        return self.now_s

    @property
    def line(self) -> str:
        return self.stderr.rpartition(CLEAR_LINE)[2]


def copy(screen: Screen, *percents: float) -> ProgressLine:
    """Report a percentage every ten seconds."""
    line = ProgressLine(screen)
    for percent in percents:
        screen.now_s += 10
        line.show("a: copying", Progress(percent))
    return line


def test_every_step_has_words() -> None:
    steps = {(kind, goal.name) for kind, goals in GOALS.items() for goal in goals}
    steps |= {(kind, step.name) for kind, saga in SAGAS.items() for step in saga.steps}
    steps |= {("image.import", RECEIVE), ("image.import", COPY)}

    assert [step for kind, step in steps if describe_step(kind, step) == step] == []
    assert describe_step("vm.clone", "undo-copy") == "rolling back (copying disks)"


@pytest.mark.parametrize(
    ("percents", "shown"),
    [
        pytest.param((0, 10), "[##------------------]  10%  1m 30s left", id="steady"),
        pytest.param((80, 81), "[################----]  81%  3m 10s left", id="resumed"),
        pytest.param((50, 90, 0, 50), "[##########----------]  50%  10s left", id="restarted"),
        pytest.param((0, 50, 50, 50, 50), "[##########----------]  50%", id="stalled"),
        pytest.param((99.9,), "[###################-]  99%", id="almost done"),
        pytest.param((50, 118), "[####################] 100%", id="beyond its total"),
    ],
)
def test_a_copy_shows_a_bar_and_the_time_left(percents: tuple[float, ...], shown: str) -> None:
    copy(screen := Screen(tty=True), *percents)

    assert screen.line == f"a: copying  {shown}"


def test_the_next_activity_has_its_own_estimate() -> None:
    line = copy(screen := Screen(tty=True), 0, 10)

    line.show("a: verifying", Progress(50, bytes_done=1024, bytes_total=2048))

    assert screen.line.endswith("]  50%  1 KiB of 2 KiB")


@pytest.mark.parametrize("columns", [5, 39, 79])
def test_the_line_never_wraps(columns: int) -> None:
    screen = Screen(tty=True)
    screen.status_columns = columns

    ProgressLine(screen).show("a" * 63, Progress(5, 900_000, bytes_done=5, bytes_total=100))

    assert len(screen.line) == columns
    assert screen.line.endswith("left") is (columns > 5)


def test_a_message_clears_the_bar_first() -> None:
    copy(screen := Screen(tty=True), 10)

    screen.tell("retrying")

    assert screen.line == "retrying\n"


def test_a_log_gets_a_plain_line_for_each_tenth() -> None:
    copy(screen := Screen(), *range(100)).close()

    assert len(screen.stderr.splitlines()) == 10
    assert screen.stderr.endswith("\na: copying, 90%, 1m 40s left\n")


def test_the_progress_of_an_earlier_step_is_not_shown(cli: Cli, api: FakeApi) -> None:
    fields = {"kind": "vm.restore", "progress": {"percent": 97, "as_of": "2026-11-20T11:59:10Z"}}
    fetched = [{"name": "fetch", "state": "done", "at": "2026-11-20T11:59:11Z"}]
    states = [an_operation(phase=phase, **fields) for phase in ("fetch", "run")]
    states.append(an_operation(phase="follow", steps=fetched, **fields))
    api.on("GET", "operations/op-1", *states, an_operation("succeeded", ""))

    assert cli.run("op", "wait", "op-1") == 0
    assert cli.stderr.splitlines() == [
        "op-1: restoring disks, 97%",
        "op-1: starting the guest",
        "op-1: copying the remaining data",
    ]
