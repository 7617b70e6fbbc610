"""Tests the runner of `./dev test` on small suites, with real pytest processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time

import psutil
import pytest

from tests.source_tree import ROOT
from tests.suite import job, runner
from tests.suite.runner import Runner
from tests.suite.schedule import Schedule
from tests.suite.times import RECORDING_VARIABLE, TIMES_FILE, read_times, untimed_targets

PASSES = "def test_passes(): pass\n"
FAILS = "def test_fails(): assert 1 == 2\n"
# Fails as often as the file `failures` says.
SOMETIMES_FAILS = """
import pathlib, pytest

{mark}
def test_sometimes():
    count = int(pathlib.Path("failures").read_text())
    pathlib.Path("failures").write_text(str(count - 1))
    assert count <= 0
"""
# Starts a daemon, and never ends.
SLEEPS = """
import pathlib, signal, subprocess, time

def test_sleeps():
    {prologue}
    daemon = subprocess.Popen(["sleep", "600"], start_new_session=True)
    pathlib.Path("draft").write_text(str(daemon.pid))
    pathlib.Path("draft").rename("daemon")
    time.sleep(600)
"""
LIMIT_S = 120


@pytest.fixture
def tree(tmp_path, monkeypatch):
    """Return a function that writes test modules, with their recorded times, and lists them."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    # Loading the plugins of all that is installed takes seconds.
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = etcd\n")
    (tmp_path / TIMES_FILE).parent.mkdir(parents=True)

    def write(**modules):
        rows = {}
        for name, module in modules.items():
            source, seconds = (module, 1) if isinstance(module, str) else module
            path = f"tests/{name}.py"
            (tmp_path / path).write_text(source)
            rows[path] = f"{seconds} {source.count('def test_')} {path}\n"
        (tmp_path / TIMES_FILE).write_text("".join(rows.values()))
        return list(rows)

    return write


def dev_test(*words):
    command = [sys.executable, "-m", "tests.suite", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=LIMIT_S)


def new_runner(targets, directory):
    return Runner(Schedule([targets], dict.fromkeys(targets, 0.0)), [], [1], directory)


def await_daemon(directory):
    deadline = time.monotonic() + LIMIT_S
    while not (directory / "daemon").exists():
        assert time.monotonic() < deadline
        time.sleep(0.02)
    return psutil.Process(int((directory / "daemon").read_text()))


def assert_ends(process):
    deadline = time.monotonic() + LIMIT_S
    try:
        while process.status() != psutil.STATUS_ZOMBIE:
            assert time.monotonic() < deadline
            time.sleep(0.02)
    except psutil.NoSuchProcess:
        pass


def test_passing_suite_succeeds_and_records_its_times(tree, tmp_path):
    tree(test_a=(PASSES, 100), test_gone=PASSES)
    (tmp_path / "tests/test_gone.py").unlink()
    done = dev_test("--full", "--record-times")
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "1 passed, 0 failed, 0 skipped")
    ((target, (seconds, tests)),) = read_times(tmp_path).items()
    assert (target, tests) == ("tests/test_a.py", 1)
    assert 0 < seconds != 100


def test_resumed_suite_runs_only_what_has_not_passed(tree, tmp_path):
    tree(test_a=PASSES + FAILS)
    # The plugin that keeps the list, which this tree lacks.
    words = ("--full", "--resume", "passed", "-p", "tests.conftest")
    (tmp_path / "passed").write_text("tests/test_a.py::test_fails\n")
    assert dev_test(*words).stdout.splitlines()[-1] == "1 passed, 0 failed, 0 skipped"
    done = dev_test(*words)
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "0 passed, 0 failed, 0 skipped")


def test_untimed_run_records_only_the_missing_times(tree, tmp_path):
    tree(test_timed=(FAILS, 100))
    (tmp_path / "tests/test_new.py").write_text(
        f"import os\ndef test_knows(): assert os.environ[{RECORDING_VARIABLE!r}]\n"
    )
    assert untimed_targets(tmp_path) == ["tests/test_new.py"]
    assert dev_test("--untimed", "--record-times").returncode == 0
    assert untimed_targets(tmp_path) == []
    assert read_times(tmp_path)["tests/test_timed.py"].seconds == 100


@pytest.mark.parametrize(
    ("source", "name", "cause"),
    [
        (FAILS, "tests/test_b.py::test_fails", "assert 1 == 2"),
        ("import missing_module", "tests/test_b.py", "No module named"),
        ("import os\ndef test_dies(): os._exit(0)", "tests/test_b.py::test_dies", "status 0"),
    ],
    ids=["assertion", "import", "crash"],
)
def test_any_kind_of_failure_fails_the_run(tree, source, name, cause):
    tree(test_a=PASSES, test_b=source)
    done = dev_test("--full")
    assert done.returncode == 1
    assert cause in done.stdout
    assert f"FAILED {name}\n" in done.stdout
    assert done.stdout.endswith("1 passed, 1 failed, 0 skipped\n")


@pytest.mark.parametrize(
    ("mark", "failures", "status"), [("etcd", 1, 0), ("etcd", 2, 1), ("", 1, 1)]
)
def test_only_a_test_of_real_processes_is_retried_and_only_once(
    tree, tmp_path, mark, failures, status
):
    tree(test_a=SOMETIMES_FAILS.format(mark=mark and f"@pytest.mark.{mark}"))
    (tmp_path / "failures").write_text(str(failures))
    done = dev_test("--full")
    assert done.returncode == status, done.stdout
    assert f"{'FAILED' if status else 'FLAKY'} tests/test_a.py::test_sometimes" in done.stdout
    assert len(list(tmp_path.glob(".cache/flaky/*.log"))) == 1 - status


def test_many_failures_are_not_retried(tree, tmp_path):
    marks = f"@pytest.mark.etcd\n@pytest.mark.parametrize('_', range({runner.RETRIES_MAX + 1}))"
    tree(test_a=SOMETIMES_FAILS.format(mark=marks).replace("sometimes()", "sometimes(_)"))
    (tmp_path / "failures").write_text(str(runner.RETRIES_MAX + 1))
    done = dev_test("--full")
    assert (done.returncode, "retrying" in done.stdout) == (1, False)


def test_budget_leaves_out_what_does_not_fit_and_counts_it(tree, tmp_path):
    two_tests = FAILS + FAILS.replace("fails", "fails_too")
    tree(test_short=PASSES, test_long=(two_tests, 3600))
    # The real default suite names modules that are not here.
    without = "from tests.suite import selection as s; s.REAL_PATHS, s.SIMULATION_SLICE = {}, ()"
    script = f"{without}; import runpy; runpy.run_module('tests.suite', run_name='__main__')"
    command = [sys.executable, "-c", script, "--budget", "10m"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=LIMIT_S)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[-2:] == [
        "1 passed, 0 failed, 0 skipped",
        "left out: 2 tests in 1 modules; 2 of these tests belong to the default suite",
    ]


def test_option_that_pytest_refuses_ends_the_run_at_once(tree):
    tree(**{f"test_{number}": (PASSES, 1000) for number in range(10)})
    done = dev_test("--full", "--no-such-option")
    assert done.returncode == 1
    assert 0 < done.stdout.count("unrecognized arguments: --no-such-option") < 10


def test_a_run_without_any_test_fails(tree):
    tree(test_a="")
    assert dev_test("--full").returncode == 1


def test_hung_test_fails_with_its_stack_even_if_it_ignores_the_interrupt(
    tree, tmp_path, monkeypatch
):
    targets = tree(test_a=SLEEPS.format(prologue="signal.signal(signal.SIGINT, signal.SIG_IGN)"))
    monkeypatch.setattr(job, "TEARDOWN_S", 0.1)
    # Time passes only once the test sleeps: starting pytest may take long on a busy machine.
    stalled = property(lambda _: 1e6 if (tmp_path / "daemon").exists() else 0.0)
    monkeypatch.setattr(job.Job, "stalled_s", stalled)
    run = new_runner(targets, tmp_path)
    run.run()
    (failure,) = run.failures
    assert failure.test == "tests/test_a.py::test_sleeps"
    assert failure.details.startswith("hung")
    assert "in test_sleeps" in failure.details
    pid = int((tmp_path / "daemon").read_text())
    if psutil.pid_exists(pid):
        assert_ends(psutil.Process(pid))


@pytest.mark.parametrize(("stalled_s", "failures"), [(1.0, 0), (runner.DEADLINE_GRACE_S + 1, 1)])
def test_test_running_at_the_deadline_is_left_out_unless_it_is_overdue(
    tree, tmp_path, monkeypatch, stalled_s, failures
):
    targets = tree(test_a=PASSES + SLEEPS.format(prologue="pass"))
    run = new_runner(targets, tmp_path)

    def stalled(_):
        if not (tmp_path / "daemon").exists():
            return 0.0
        run._stop_at = 0.0
        return stalled_s

    monkeypatch.setattr(job.Job, "stalled_s", property(stalled))
    run.run()
    outcomes = [result.outcome for result in run.results.values()]
    assert outcomes == ["passed", *["failed"] * failures]


def test_ctrl_c_ends_the_jobs_and_what_they_started(tree, tmp_path):
    tree(test_a=SLEEPS.format(prologue="pass"))
    with subprocess.Popen([sys.executable, "-m", "tests.suite", "--full"]) as process:
        daemon = await_daemon(tmp_path)
        process.send_signal(signal.SIGINT)
        assert process.wait(LIMIT_S) == 130
    assert_ends(daemon)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--budget", "soon"], "give one such as 30m"),
        (["--changed", "no-such-revision"], "--changed no-such-revision"),
        (["--full", "--quick"], "not allowed with"),
        (["--budget", "5m", "-k", "name"], "work on whole suites"),
    ],
)
def test_wrong_arguments_are_refused_with_a_remedy(tree, words, message):
    tree(test_a=PASSES)
    done = dev_test(*words)
    assert (done.returncode, done.stdout) == (2, "")
    assert message in done.stderr


@pytest.mark.parametrize(("failing", "calls"), [("none", 2), ("check", 1), ("test", 2)])
def test_ci_checks_then_tests_within_its_budget_and_fails_with_either(tmp_path, failing, calls):
    (tmp_path / ".ci").mkdir()
    (tmp_path / ".ci/run").write_text((ROOT / ".ci/run").read_text())
    (tmp_path / "dev").write_text(f'#!/bin/sh\necho "$@"\n[ "$1" != {failing} ]\n')
    (tmp_path / "dev").chmod(0o755)
    environment = {"PATH": os.environ["PATH"]}
    done = subprocess.run(
        ["bash", tmp_path / ".ci/run"], env=environment, capture_output=True, text=True, check=False
    )
    assert (done.returncode != 0) == (failing != "none")
    check, *tests = done.stdout.splitlines()
    assert (check, len(tests)) == ("check", calls - 1)
    for test in tests:
        assert 60 * 60 < int(test.removeprefix("test --budget ").removesuffix("s")) < 70 * 60
