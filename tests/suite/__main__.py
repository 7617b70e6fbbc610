"""The command line of `./dev test`, and the summary of a run."""

from __future__ import annotations

import argparse
import math
import os
import re
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

from tests.lab.layout import SLOT, SLOTS_MAX
from tests.suite import changes, selection
from tests.suite.durations import duration
from tests.suite.runner import Runner, save_flaky_logs
from tests.suite.schedule import Schedule
from tests.suite.times import (
    RECORDING_VARIABLE,
    Cost,
    count_tests,
    read_times,
    untimed_targets,
    update_times,
)

FLAKY_LOGS = Path(".cache/flaky")
# Each worker may run a lab, with a few GiB of guests.
WORKERS_MAX = 4
# With one of these options, or with a path, the arguments go to a single pytest process.
_PYTEST_SELECTION = re.compile(
    r"--(long|machines|collect-only|co)|--(shard|account)(=.*)?|-[km].*|tests/.*"
)


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./dev test",
        allow_abbrev=False,
        description="Run the default suite: all unit tests, a slice of the simulation, and one "
        "path through each real component.",
        epilog="Other options go to pytest; -x stops all workers. With a path, -k, -m, --long, "
        "--machines or --shard I/N, one pytest process runs that selection of all tests. "
        "--machines also takes --debian 12 and --keep-machines.",
    )
    suite = parser.add_mutually_exclusive_group()
    suite.add_argument("--quick", action="store_true", help="tests without libvirt, QEMU or etcd")
    suite.add_argument("--full", action="store_true", help="all tests but the long ones")
    suite.add_argument("--untimed", action="store_true", help="the modules without a recorded time")
    suite.add_argument(
        "--changed",
        nargs="?",
        const="HEAD",
        metavar="REV",
        help="the tests of --full that concern the changes since REV (default: HEAD)",
    )
    suite.add_argument(
        "--budget",
        type=duration,
        metavar="TIME",
        help="the default suite, then as much of --full as fits into TIME, such as 30m or 90s",
    )
    parser.add_argument("--list", action="store_true", help="print the selection; run nothing")
    parser.add_argument(
        "--resume", metavar="FILE", help="list the passed tests there, and leave out those it has"
    )
    parser.add_argument("--record-times", action="store_true", help="update tests/suite/times.txt")
    # The time that ./dev has spent on installing, which counts against the budget.
    parser.add_argument("--spent", type=float, default=0.0, help=argparse.SUPPRESS)
    return parser


def main(words: list[str]) -> int:
    started_at, root = time.monotonic(), Path.cwd()
    arguments, options = parser().parse_known_args(words)
    marks = ["-m", selection.QUICK_MARKS] if arguments.quick else []
    if arguments.resume:
        options.append(f"--resume={arguments.resume}")
    if any(map(_selects_tests, options)):
        _exec_pytest(arguments, [*marks, *options])
    if (arguments.quick or arguments.resume) and arguments.record_times:
        parser().error("--quick and --resume run parts of modules, so no times can be recorded")
    stages = _stages(arguments, root)
    targets = [target for stage in stages for target in stage]
    if arguments.list or not targets:
        unchanged = f"no file has changed since {arguments.changed}"
        print("\n".join(targets) or (unchanged if arguments.changed else "no time is missing"))
        return 0
    if arguments.record_times:
        os.environ[RECORDING_VARIABLE] = "1"
    deadline = started_at - arguments.spent + (arguments.budget or math.inf)
    # One more than there are cores: tests of real processes spend much of their time waiting.
    workers = min(len(os.sched_getaffinity(0)) + 1, WORKERS_MAX)
    slots = [(SLOT - 1 + worker) % SLOTS_MAX + 1 for worker in range(workers)]
    options += [*marks, "-p", "no:cacheprovider", "--continue-on-collection-errors"]
    times = read_times(root)
    with tempfile.TemporaryDirectory(prefix="novacron-tests-") as directory:
        schedule = Schedule(stages, {target: cost.seconds for target, cost in times.items()})
        runner = Runner(schedule, options, slots, Path(directory), deadline)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda *_: setattr(runner, "is_cancelled", True))
        runner.run(fail_fast="-x" in options or "--exitfirst" in options)
    if arguments.record_times:
        update_times(root, runner.measured)
    _print_summary(runner, time.monotonic() - started_at)
    if arguments.budget:
        _print_left_out(runner, root, times)
    if runner.is_cancelled:
        return 128 + signal.SIGINT
    # A module without a time may have only long tests, and a resumed run may have none left.
    has_run = runner.results or ((arguments.untimed or arguments.resume) and runner.measured)
    return 1 if runner.failures or not has_run else 0


def _selects_tests(option: str) -> bool:
    return bool(_PYTEST_SELECTION.fullmatch(option)) or Path(selection.module_of(option)).exists()


def _exec_pytest(arguments: argparse.Namespace, options: list[str]) -> None:
    is_suite = arguments.changed or arguments.budget or arguments.untimed
    if is_suite or arguments.list or arguments.record_times:
        parser().error(
            "--changed, --budget, --untimed, --list and --record-times work on whole suites: "
            "leave them out, or leave out the paths and options that select tests"
        )
    if any(option.startswith("--account") for option in options):
        options = [selection.ACCOUNT, "-s", *options]
    if "--machines" in options:
        options = [*selection.MACHINES_OPTIONS, *options]
    os.execv(sys.executable, [sys.executable, "-m", "pytest", *options])


def _stages(arguments: argparse.Namespace, root: Path) -> list[list[str]]:
    modules = selection.all_modules(root)
    if arguments.full:
        return [modules]
    if arguments.untimed:
        return [untimed_targets(root)]
    if arguments.quick:
        return [selection.quick_suite(modules)]
    if arguments.changed:
        try:
            changed = changes.changed_files(root, arguments.changed)
        except changes.GitError as error:
            parser().error(f"--changed {arguments.changed}: {error}")
        concerned = changes.concerned_modules(root, changed, modules)
        # Unit tests first: they report most mistakes within seconds.
        units = [module for module in concerned if module.startswith("tests/unit/")]
        return [units, [module for module in concerned if module not in units]]
    if arguments.budget:
        try:
            commit = changes.head_commit(root)
            changed = changes.changed_files(root, changes.before_recent_commits(root))
        except changes.GitError as error:
            print(f"warning: recent commits are unknown, so no test goes first for them: {error}")
            commit, changed = "", []
        concerned = changes.concerned_modules(root, changed, modules)
        return selection.budget_stages(modules, concerned, commit)
    return [selection.default_suite(modules)]


def _print_summary(runner: Runner, seconds: float) -> None:
    results = runner.results.values()
    skipped = Counter(result.details for result in results if result.outcome == "skipped")
    for reason, count in skipped.items():
        print(f"SKIPPED [{count}] {reason}")
    if runner.flaky:
        save_flaky_logs(runner.flaky, FLAKY_LOGS)
    for result in runner.flaky:
        print(f"FLAKY {result.test}: passed when retried; the failure is in {FLAKY_LOGS}")
    for result in runner.failures:
        print(f"FAILED {result.test}")
        # A log's end may be all that is kept of a run.
        errors = [line for line in result.details.splitlines() if line.startswith("E  ")]
        for line in errors[:1]:
            print(f"    {line[1:].strip()[:200]}")
    ending = "interrupted" if runner.is_cancelled else "finished"
    print(f"{ending} after {seconds // 60:.0f} min {seconds % 60 // 1:.0f} s")
    counts = Counter(result.outcome for result in results)
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")


def _print_left_out(runner: Runner, root: Path, times: Mapping[str, Cost]) -> None:
    finished: dict[str, list[str]] = {}
    for test in runner.results:
        finished.setdefault(selection.module_of(test), []).append(test)

    def left_out(target: str) -> int:
        tests = finished.get(selection.module_of(target), ())
        count = runner.test_counts.get(target, count_tests(root, target, times))
        return max(0, count - sum(selection.contains(target, test) for test in tests))

    modules = selection.all_modules(root)
    counts = [count for count in map(left_out, modules) if count]
    of_default = sum(map(left_out, selection.default_suite(modules)))
    print(
        f"left out: {sum(counts)} tests in {len(counts)} modules"
        + (f"; {of_default} of these tests belong to the default suite" if of_default else "")
    )


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)
    sys.exit(main(sys.argv[1:]))
