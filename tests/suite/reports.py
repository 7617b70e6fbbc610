"""A pytest plugin that reports its process's progress to the runner, as JSON lines in a file."""

from __future__ import annotations

import faulthandler
import signal
from collections.abc import Generator
from pathlib import Path
from typing import Literal

import _pytest.pathlib
import msgspec
import pytest
from msgspec import Struct

# Tests with these marks drive real processes, and may be retried.
REAL_MARKS = ("lab", "libvirt", "etcd")
# Makes the process write the stacks of its threads.
STACK_SIGNAL = signal.SIGUSR2


class Collected(Struct, tag=True):
    tests: list[str]


class Started(Struct, tag=True):
    test: str


class Result(Struct, tag=True):
    """The outcome of a test with its setup and teardown, or of a module that was not collected."""

    test: str
    outcome: Literal["passed", "failed", "skipped"] = "passed"
    seconds: float = 0.0
    retriable: bool = False
    details: str = ""


Report = Collected | Started | Result


def stack_file(report_file: Path) -> Path:
    return report_file.with_suffix(".stack")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--report", type=Path, metavar="FILE", help="report to the runner there")


def _remove_dead_links(root: Path) -> None:
    """Replace pytest's own, which fails if another worker removes a link at the same time."""
    for entry in root.iterdir():
        if entry.is_symlink() and not entry.exists():
            entry.unlink(missing_ok=True)


def pytest_configure(config: pytest.Config) -> None:
    _pytest.pathlib.cleanup_dead_symlinks = _remove_dead_links
    config.pluginmanager.register(Reporter(config.getoption("report")))


class Reporter:
    """Writes each line at once, so a killed process has reported, too."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("ab", buffering=0)
        self._stacks = stack_file(path).open("w")
        faulthandler.register(STACK_SIGNAL, self._stacks)
        self._result = Result("")

    def pytest_unconfigure(self) -> None:
        faulthandler.unregister(STACK_SIGNAL)
        self._stacks.close()
        self._file.close()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._write(Result(report.nodeid, "failed", details=report.longreprtext))

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._write(Collected([item.nodeid for item in session.items]))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._write(Started(item.nodeid))
        retriable = any(item.get_closest_marker(mark) for mark in REAL_MARKS)
        self._result = Result(item.nodeid, retriable=retriable)
        try:
            answer = yield
        except BaseException:
            # An interrupt during the teardown must not hide that the test has failed.
            if self._result.outcome == "failed":
                self._write(self._result)
            raise
        self._write(self._result)
        return answer

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        result = self._result
        result.seconds += report.duration
        if report.failed:
            result.outcome = "failed"
            result.details += report.longreprtext
        elif report.skipped and result.outcome == "passed":
            result.outcome = "skipped"
            is_skip = isinstance(report.longrepr, tuple)
            result.details = report.longrepr[-1] if is_skip else "expected failure"

    def _write(self, report: Report) -> None:
        self._file.write(msgspec.json.encode(report) + b"\n")


class ReportReader:
    """Follows the file of a running `Reporter`."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self._path = path
        self._offset = 0

    def read_new(self) -> list[Report]:
        with self._path.open("rb") as file:
            file.seek(self._offset)
            # In one piece: read line by line, one that is being written would come as two.
            *lines, _ = file.read().split(b"\n")
        self._offset += sum(len(line) + 1 for line in lines)
        return [msgspec.json.decode(line, type=Report) for line in lines]
