"""Chooses and cuts the suites: ``--long``, ``--machines``, ``--shard i/n`` and ``--resume FILE``.

Without ``--long`` the tests marked ``long`` are left out; with it, only they run. The same goes for
``--machines``. A shard is chosen by a hash of each test's name, or of its module's for the steps of
a story, so that it stays the same whatever else is added. The resume file lists the tests that
passed, one a line; a later run with the same file leaves them out. Both keep the earlier steps that
a chosen test may build on.

With ``-n 2`` each worker has a slot for labs of its own, and the process that started them writes
the resume file. `./dev test` runs whole suites with its own runner instead (`tests/suite`).

A coroutine test marked ``virtual_clock`` runs on the simulation's loop: hours pass in milliseconds,
and nothing in it may wait for a file descriptor or a thread.

Property-based tests try the same cases in each run, so that a change is never blamed for bad luck,
and have no time limits, so that they pass on a busy machine.

Whatever a test runs may set up logging for its process: each test finds it as pytest set it up.
"""

from __future__ import annotations

import functools
import gc
import hashlib
import importlib.util
import inspect
import logging
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.entropy import deterministic_PRNG

from tests.sim.virtual_loop import COLLECT_AFTER, run_virtual

pytest.register_assert_rewrite("tests.worlds", "tests.lab.sites.shop")

VIRTUAL_CLOCK = "virtual_clock"

# With Python's own thresholds, a tenth of the unit tests' time goes to collections.
gc.set_threshold(*COLLECT_AFTER)
# httpx tries this import twice in each request, and Python would search all paths each time.
if importlib.util.find_spec("sniffio") is None:
    sys.modules["sniffio"] = None  # type: ignore[assignment]


settings.register_profile(
    "seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("seeded")
# Hypothesis also draws from the constants of all imported modules, so a test's cases would depend
# on the tests that run beside it. It has no setting for that.
assert hasattr(providers, "_get_local_constants")
providers._get_local_constants = lambda: providers._local_constants


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("novacron")
    group.addoption("--long", action="store_true", help="run the long tests, and only them")
    group.addoption("--machines", action="store_true", help="run the stories on full machines")
    group.addoption("--account", type=Path, metavar="FILE", help="run a round trip at that cloud")
    group.addoption("--debian", type=int, choices=(12, 13), default=13, help="of these machines")
    group.addoption("--rotations", type=int, default=30, help="of snapshots on these machines")
    group.addoption("--keep-machines", action="store_true", help="leave them running at the end")
    group.addoption("--shard", type=_shard, metavar="I/N", help="run the I-th of N parts")
    group.addoption("--resume", type=Path, metavar="FILE", help="leave out what passed before")


def pytest_configure(config: pytest.Config) -> None:
    worker = _worker(config)
    if worker is not None:
        # Before any module of the lab is imported: its names follow from the slot.
        first = int(os.environ.get("LAB_SLOT", "1"))
        os.environ["LAB_SLOT"] = str(first + int(worker["workerid"].removeprefix("gw")))
    path = config.getoption("resume")
    if path is not None and worker is None:
        config.pluginmanager.register(_Passed(path), "novacron-passed")


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Have a worker leave out what its starter does: the file may have grown meanwhile."""
    node.workerinput["done"] = sorted(_done(node.config))


def _worker(config: pytest.Config) -> dict[str, Any] | None:
    """Return what a worker was given by the process that started it; None in any other process."""
    return getattr(config, "workerinput", None)


def _done(config: pytest.Config) -> frozenset[str]:
    worker = _worker(config)
    if worker is not None:
        return frozenset(worker["done"])
    passed = config.pluginmanager.get_plugin("novacron-passed")
    return passed.done if isinstance(passed, _Passed) else frozenset()


def pytest_collectstart(collector: pytest.Collector) -> None:
    """Have a module's tests that are marked `virtual_clock`, or all of them, run on that clock."""
    if not isinstance(collector, pytest.Module):
        return
    try:
        module = collector.obj
    except (Exception, pytest.skip.Exception):
        return  # the collection fails in the same way, and reports it
    whole = _is_virtual(module)
    for name, test in list(vars(module).items()):
        is_test = name.startswith("test_") and inspect.iscoroutinefunction(test)
        if is_test and (whole or _is_virtual(test)):
            setattr(module, name, _on_virtual_clock(test))


def _is_virtual(marked: object) -> bool:
    marks = getattr(marked, "pytestmark", [])
    return any(mark.name == VIRTUAL_CLOCK for mark in (marks if type(marks) is list else [marks]))


def _on_virtual_clock(test: Callable[..., Any]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(*arguments: Any, **named: Any) -> None:
        run_virtual(test(*arguments, **named))

    return run


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give each of Schemathesis' cases its own id, or one that passes would count for all."""
    if isinstance(item, pytest.Function) and item.id.params is None and "[" in item.name:
        item._id = item.id.with_params(item.name.partition("[")[2].removesuffix("]"))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    wanted = {mark: bool(config.getoption(mark)) for mark in ("long", "machines", "account")}
    shard: tuple[int, int] | None = config.getoption("shard")
    fitting = [
        item
        for item in items
        if wanted == {mark: item.get_closest_marker(mark) is not None for mark in wanted}
    ]
    elsewhere = {item.nodeid for item in fitting if shard and _part(item, shard[1]) != shard[0]}
    chosen = _still_to_run(fitting, _done(config) | elsewhere)
    if left := [item for item in items if item not in chosen]:
        config.hook.pytest_deselected(items=left)
        items[:] = [item for item in items if item in chosen]


def _still_to_run(items: list[pytest.Item], done: frozenset[str]) -> set[pytest.Item]:
    """Return the tests that are not done, and the done ones that these may build on.

    Those come earlier, and share a fixture of the module. Cases of a parametrized test must not
    depend on each other, so that a fault matrix resumes where it has stopped.
    """
    chosen: set[pytest.Item] = set()
    needed: set[tuple[Path, str]] = set()
    for item in reversed(items):
        shared = _module_fixtures(item)
        if item.nodeid not in done or (shared & needed and item.id.params is None):
            chosen.add(item)
            needed |= shared
    return chosen


def _module_fixtures(item: pytest.Item) -> set[tuple[Path, str]]:
    fixtures = item._fixtureinfo.name2fixturedefs if isinstance(item, pytest.Function) else {}
    return {(item.path, name) for name, defs in fixtures.items() if defs[-1].scope == "module"}


def pytest_collection_finish() -> None:
    """Spare every later garbage collection the modules and tests, which live until the end."""
    # At its first use, Hypothesis asks the collector who holds its generator. That does not see
    # frozen objects, and Hypothesis would warn.
    with deterministic_PRNG():
        pass
    gc.freeze()


@pytest.fixture(autouse=True)
def logging_as_it_was() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


class _Passed:
    """Appends each passed test to the resume file at once, so that a killed run counts too.

    A listed test that is repeated and fails gets a second line, which revokes the first.
    """

    _FAILED = "failed "

    def __init__(self, path: Path) -> None:
        self._path = path
        lines = path.read_text().splitlines() if path.exists() else []
        last = {line.removeprefix(self._FAILED): line for line in lines}
        self.done = frozenset(test for test, line in last.items() if test == line)
        # Workers' reports come mixed.
        self._passed_calls: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        # The last phase: a test whose clean-up fails has not passed.
        if report.when == "call" and report.passed:
            self._passed_calls.add(report.nodeid)
        if report.when == "teardown" and report.passed and report.nodeid in self._passed_calls:
            self._append(report.nodeid)
        if report.failed and report.nodeid in self.done:
            self._append(self._FAILED + report.nodeid)

    def _append(self, line: str) -> None:
        with self._path.open("a") as file:
            file.write(line + "\n")


def _shard(text: str) -> tuple[int, int]:
    """Take ``i/n`` apart, with i from 1 to n; returns (i, n)."""
    first, _, second = text.partition("/")
    if not (first.isdigit() and second.isdigit() and 1 <= int(first) <= int(second)):
        raise pytest.UsageError(f"--shard {text}: give i/n with i from 1 to n")
    return int(first), int(second)


def _part(item: pytest.Item, parts: int) -> int:
    is_step = item.id.params is None and _module_fixtures(item)
    name = item.nodeid.partition("::")[0] if is_step else item.nodeid
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big") % parts + 1
