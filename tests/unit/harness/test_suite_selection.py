"""Tests which targets `./dev test` selects, and in which order it starts them."""

from __future__ import annotations

import os
import re
import subprocess
from fnmatch import fnmatch

import pytest

from tests.source_tree import ROOT, text
from tests.suite import changes, selection
from tests.suite.schedule import JOB_MAX_S, JOB_MIN_S, Schedule
from tests.suite.times import read_times

MODULES = selection.all_modules(ROOT)


def jobs_of(schedule, left_s=1e9):
    return list(iter(lambda: schedule.take(left_s), []))


def test_every_target_of_the_default_suite_exists():
    for target in selection.default_suite(MODULES):
        module, _, test = target.partition("::")
        assert module in MODULES
        assert not test or f"def {test.partition('[')[0]}(" in text(module), target


def test_readme_gives_the_time_of_the_full_suite_by_the_recorded_times():
    unwrapped = " ".join(text("README.md").split())
    (minutes,) = re.findall(r"`--full` takes about (\d+) minutes", unwrapped)
    recorded_s = sum(cost.seconds for name, cost in read_times(ROOT).items() if "::" not in name)
    workers = 3
    assert int(minutes) == pytest.approx(recorded_s / 60 / workers, rel=0.2), "update README.md"


def test_target_contains_its_cases_but_no_test_with_a_longer_name():
    assert selection.contains("a.py", "a.py::test_x")
    assert selection.contains("a.py::test_x", "a.py::test_x[1]")
    assert not selection.contains("a.py::test_x", "a.py::test_xy")


def test_budget_takes_the_default_suite_then_the_concerned_modules_then_all_others():
    concerned = {
        "tests/system/deployment/test_site.py",
        "tests/unit/core/commands/resources/test_flavors.py",
    }
    default, first, others = selection.budget_stages(MODULES, concerned, "commit")
    assert default == selection.default_suite(MODULES)
    assert first == ["tests/system/deployment/test_site.py"]
    assert sorted(name for name in (*default, *first, *others) if "::" not in name) == MODULES


def test_a_few_commits_reach_every_module_with_time_for_half_of_them():
    reached = set()
    # Eight random halves miss a module for one in 16 sizes of the suite; these for one in 2,000.
    for commit in "abcdefghijklmnop":
        default, _, others = selection.budget_stages(MODULES, (), commit)
        reached.update(default, others[: len(others) // 2])
    assert reached >= set(MODULES)


def test_jobs_have_one_folder_and_keep_the_order_of_stages():
    stages = [["b/1", "a/1", "b/2"], ["b/3"]]
    schedule = Schedule(stages, dict.fromkeys([*stages[0], *stages[1]], 1.0))
    assert jobs_of(schedule) == [["b/1", "b/2"], ["a/1"], ["b/3"]]


def test_unit_tests_of_all_folders_share_jobs_that_get_shorter_towards_the_end():
    units = [f"tests/unit/{folder}/test_a.py" for folder in range(200)]
    jobs = jobs_of(Schedule([units], dict.fromkeys(units, 5.0)))
    seconds = [5.0 * len(job) for job in jobs]
    assert [target for job in jobs for target in job] == units
    assert seconds == sorted(seconds, reverse=True)
    assert seconds[0] == JOB_MAX_S
    assert max(seconds[-3:]) <= JOB_MIN_S


def test_long_module_starts_first_in_its_stage():
    schedule = Schedule([["a/short", "b/long"]], {"a/short": 1.0, "b/long": JOB_MAX_S + 1})
    assert jobs_of(schedule) == [["b/long"], ["a/short"]]


def test_target_that_does_not_fit_is_passed_over_for_a_shorter_one():
    schedule = Schedule([["a/long"], ["a/short"]], {"a/long": 100.0, "a/short": 10.0})
    assert jobs_of(schedule, left_s=100.0) == [["a/short"]]


def test_worker_that_may_not_run_a_lab_takes_something_else():
    schedule = Schedule([["tests/system/test_a.py", "tests/unit/test_b.py"]], {})
    assert schedule.take(with_lab=False) == ["tests/unit/test_b.py"]
    assert schedule.take(with_lab=False) == []


def test_less_fits_on_a_machine_that_has_proved_slow():
    times = {"a/done": 100.0, "a/next": 50.0}
    fast, slow = Schedule([["a/next"]], times), Schedule([["a/next"]], times)
    fast.observe(["a/done"], 100.0)
    slow.observe(["a/done"], 300.0)
    assert (fast.take(100.0), slow.take(100.0)) == (["a/next"], [])


TREE = {
    "shared/deep.py": "",
    "shared/engine.py": "from shared.deep import X",
    "tests/lab/rig.py": "from shared import (\n    engine,\n)",
    "tests/lab/test_one.py": "from tests.lab.rig import Y",
    "tests/unit/test_two.py": "from shared.engine import Z\nfrom shared.deleted import W",
    "tests/unit/test_migrations.py": "",
    "tests/unit/commands/test_flavors.py": "",
    "tests/browser/conftest.py": "from tests.lab.rig import Y",
    "tests/browser/test_three.py": "",
}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("tests/unit/test_two.py", {"two"}),
        ("tests/lab/rig.py", {"one", "three"}),
        ("shared/engine.py", {"two"}),
        ("shared/deleted.py", {"two"}),
        ("shared/deep.py", {"two"}),
        ("agent/migrate.py", {"migrations"}),
        ("controlplane/commands/migrate.py", {"migrations"}),
        ("pyproject.toml", {"one", "two", "three", "migrations", "flavors"}),
        ("LICENSE", set()),
    ],
)
def test_changed_file_selects_by_import_name_or_path(tmp_path, changed, expected):
    for name, source in TREE.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(source)
    found = changes.concerned_modules(tmp_path, [changed], selection.all_modules(tmp_path))
    assert {module.rpartition("test_")[2].removesuffix(".py") for module in found} == expected


def test_migration_saga_selects_real_migrations_but_no_webhooks():
    found = changes.concerned_modules(ROOT, ["controlplane/sagas/migrate.py"], MODULES)
    assert {
        "tests/system/migration/test_migration_faults.py",
        "tests/sim/migration/test_migration.py",
    } <= set(found)
    assert {"tests/sim/test_simulation.py", "tests/test_tidy.py"} <= set(found)
    assert [module for module in found if "webhook" in module] == []


def test_every_pattern_of_the_rule_matches_a_file():
    for pattern, selected in changes.BY_PATH.items():
        assert any(ROOT.glob(pattern)), pattern
        for name in (*selected, *changes.ALWAYS):
            assert any(fnmatch(module, name) for module in MODULES), name


def test_recent_changes_are_the_last_hours_of_commits_and_all_uncommitted_files(tmp_path):
    def commit(name, hour):
        (tmp_path / name).touch()
        when = {"GIT_COMMITTER_DATE": f"@{1_700_000_000 + hour * 3600} +0000"}
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.net")
        for words in (("init", "-q"), ("add", name), (*identity, "commit", "-qm", name)):
            subprocess.run(["git", *words], cwd=tmp_path, env=os.environ | when, check=True)

    commit("first", 0)
    commit("old", 10)
    commit("recent", 10 + changes.RECENT_HOURS)
    commit("last", 11 + changes.RECENT_HOURS)
    (tmp_path / "first").unlink()
    (tmp_path / "new büro").touch()
    base = changes.before_recent_commits(tmp_path)
    assert changes.changed_files(tmp_path, base) == ["first", "last", "new büro", "recent"]
    assert changes.changed_files(tmp_path, "HEAD") == ["first", "new büro"]
