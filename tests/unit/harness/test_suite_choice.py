"""Tests the options of `./dev test`: exclusions, shards, and resuming a killed run."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.source_tree import ROOT

SUITE = """\
import os
import pytest

@pytest.mark.parametrize("number", range(12))
def test_short(number):
    assert number != int(os.environ.get("FAILS", "-1"))

@pytest.mark.long
def test_long():
    pass
"""
STORY = """\
import os
import pytest

FAILS = int(os.environ.get("FAILS", "-1"))

@pytest.fixture(scope="module")
def steps():
    return []

def test_first(steps):
    steps.append(1)
    assert FAILS != 1

def test_apart():
    pass

@pytest.mark.parametrize("case", range(2))
def test_matrix(steps, case):
    pass

def test_second(steps):
    assert steps == [1] and FAILS != 2

def test_third(steps):
    pass
"""
OPERATIONS = """\
import os
import schemathesis

GET = {"get": {"responses": {"200": {"description": ""}}}}
INFO = {"title": "", "version": ""}
DOCUMENT = {"openapi": "3.1.0", "info": INFO, "paths": {"/1": GET, "/2": GET}}

@schemathesis.openapi.from_dict(DOCUMENT).parametrize()
def test_operation(case):
    assert case.path != "/" + os.environ.get("FAILS", "")
"""


@pytest.fixture
def suite(tmp_path: Path) -> Path:
    path = tmp_path / "test_suite.py"
    path.write_text(SUITE)
    return path


def test_long_tests_run_when_asked_for_and_then_alone(suite: Path) -> None:
    assert _passed(_run(suite)) == 12
    assert _passed(_run(suite, "--long")) == 1


def test_shards_are_disjoint_and_leave_nothing_out(suite: Path) -> None:
    names = [_names(_run(suite, "-v", "--shard", f"{i}/3")) for i in (1, 2, 3)]
    assert sum(len(part) for part in names) == 12
    assert len(set().union(*names)) == 12


def test_a_shard_runs_no_test_without_the_steps_before_it(suite: Path) -> None:
    suite.write_text(STORY)
    parts = [_names(_run(suite, "-v", "--shard", f"{i}/2")) for i in (1, 2)]
    assert len(set().union(*parts)) == 6
    assert sum({"test_first", "test_second", "test_third"} <= part for part in parts) == 1
    assert all("test_first" in part for part in parts if part - {"test_apart"})


@pytest.mark.parametrize("shard", ["0/3", "4/3", "1", "a/b"])
def test_a_shard_that_does_not_exist_is_refused(suite: Path, shard: str) -> None:
    outcome = _run(suite, "--shard", shard)
    assert outcome.returncode == pytest.ExitCode.USAGE_ERROR
    assert "give i/n" in outcome.stderr


def test_a_resumed_run_leaves_out_what_passed(suite: Path, tmp_path: Path) -> None:
    record = str(tmp_path / "passed")
    assert _passed(_run(suite, "-p", "xdist", "-n2", "--resume", record, fails=5)) == 11
    assert _names(_run(suite, "-v", "--resume", record)) == {"test_short[5]"}
    assert _run(suite, "--resume", record).returncode == pytest.ExitCode.NO_TESTS_COLLECTED


def test_a_resumed_story_repeats_its_earlier_steps(suite: Path, tmp_path: Path) -> None:
    suite.write_text(STORY)
    resume = ("-v", "--resume", str(tmp_path / "passed"))
    assert _passed(_run(suite, *resume, fails=2)) == 5
    repeated = _run(suite, *resume, fails=1)
    assert "1 failed, 1 passed, 4 deselected" in repeated.stdout
    assert "1 passed, 5 deselected" in _run(suite, *resume).stdout


def test_each_operation_of_a_schema_is_resumed_by_itself(suite: Path, tmp_path: Path) -> None:
    suite.write_text(OPERATIONS)
    resume = ("-p", "schemathesis.pytest.plugin", "--resume", str(tmp_path / "passed"))
    assert "1 failed, 1 passed" in _run(suite, *resume, fails=2).stdout
    assert "1 passed, 1 deselected" in _run(suite, *resume).stdout


def test_a_module_that_cannot_be_imported_is_an_ordinary_error(suite: Path) -> None:
    suite.write_text("import missing_module")
    assert _run(suite).returncode == pytest.ExitCode.INTERRUPTED


def _run(suite: Path, *options: str, fails: int = -1) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-p", "no:cacheprovider"]
    markers = ["-o", "markers=long", f"--rootdir={suite.parent}", "-c", "/dev/null"]
    return subprocess.run(
        [*command, *markers, *options, str(suite)],
        cwd=ROOT,
        # Without the plugins of all that is installed, which take a second to load.
        env={
            "PATH": "/usr/bin:/bin",
            "FAILS": str(fails),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        },
        check=False,
        capture_output=True,
        text=True,
    )


def _passed(outcome: subprocess.CompletedProcess[str]) -> int:
    found = re.search(r"(\d+) passed", outcome.stdout)
    return int(found[1]) if found else 0


def _names(outcome: subprocess.CompletedProcess[str]) -> set[str]:
    return set(re.findall(r"::(\S+) PASSED", outcome.stdout))
