"""Tests that an entry of the machine's cache is built once, and is complete or absent."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests import machine_cache
from tests.machine_cache import ENTRIES_MAX, cached


@pytest.fixture(autouse=True)
def own_cache(tmp_path, monkeypatch):
    monkeypatch.setattr(machine_cache, "MACHINE_CACHE", tmp_path / "cache")


def build_nothing(directory):
    pass


def test_simultaneous_callers_build_one_entry():
    built = []

    def build(directory):
        built.append(directory)
        time.sleep(0.1)  # lets the other caller in, if it can
        (directory / "whole").touch()

    with ThreadPoolExecutor(2) as pool:
        calls = [pool.submit(cached, "root", ["recipe"], build) for _ in range(2)]
        entries = {call.result() for call in calls}
    assert len(built) == 1
    assert [(entry / "whole").exists() for entry in entries] == [True]


def test_a_complete_entry_does_not_wait_for_the_build_of_another():
    complete = cached("root", ["one"], build_nothing)
    with ThreadPoolExecutor(1) as pool:

        def build(directory):
            assert pool.submit(cached, "root", ["one"], build_nothing).result(30) == complete

        cached("root", ["two"], build)


def test_an_interrupted_build_leaves_nothing_in_the_next_one():
    def interrupted(directory):
        (directory / "half").mkdir()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cached("root", ["recipe"], interrupted)
    assert list(cached("root", ["recipe"], build_nothing).iterdir()) == []


def test_a_recipe_file_counts_by_its_content_not_by_its_path(tmp_path: Path):
    here, there = tmp_path / "here.py", tmp_path / "there.py"
    here.write_text("one")
    there.write_text("one")
    first = cached("root", [here], build_nothing)
    assert cached("root", [there], build_nothing) == first
    there.write_text("two")
    assert cached("root", [there], build_nothing) != first


def test_the_least_recently_used_entry_is_evicted():
    entries = []
    for number in [*range(ENTRIES_MAX), 0, ENTRIES_MAX]:
        entries.append(cached("root", [str(number)], build_nothing))
        time.sleep(0.02)  # longer than a tick of the file system's clock
    assert [entry for entry in entries if not entry.exists()] == [entries[1]]
