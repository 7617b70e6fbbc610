"""The vault orders upload rounds, and keeps a copy's key, with engines that the test plays."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future, wait
from datetime import datetime, timedelta
from pathlib import Path
from queue import Queue
from typing import Any
from unittest import mock

import pytest

from shared.errors import ValidationFailed
from shared.messages.buckets import BucketKey, SetCopy
from shared.messages.vault import TargetState
from shared.parts.cluster.buckets import BucketPlace
from shared.runtime.clock import SystemClock
from vault import doctor
from vault.bucket import protection
from vault.copies import schedule
from vault.copies.calls import Copies
from vault.engine.faults import Fault
from vault.faults import EngineFault
from vault.target_files import KnownTarget, TargetFiles

KEY = BucketKey(access_key_id="id", secret_access_key="secret")
SET = SetCopy(target="target-1", vault="v1", place=BucketPlace(url="s3://acme/main"), key=KEY)


class PlayedEngine:
    def __init__(self, order: dict[str, Any]) -> None:
        self.order, self.result = order, Future[Any]()

    def end(self, **changes: Any) -> None:
        result = {"at_s": 0, "backups": {}, "manifest_bytes": 0, "sent_bytes": 1, "again": False}
        self.result.set_result(result | {"findings": [], "problems": []} | changes)

    def kill(self) -> None:
        if not self.result.done():
            self.result.set_exception(EngineFault("unavailable", "killed"))

    def wait(self) -> None:
        wait([self.result])


class World(SystemClock):
    """Plays the engines and the clock of a vault with one target."""

    def __init__(self, directory: Path) -> None:
        self.url, self.shift, self.rounds = str(directory / "t"), timedelta(), Queue[PlayedEngine]()
        self.targets = TargetFiles(directory / "targets")
        self.targets.put(KnownTarget(target="target-1", url=self.url, passphrase="p"))
        self.on_change: Any = None
        engines: Any = self
        self.copies = Copies(self.targets, engines, directory, 7, self)

    def now(self) -> datetime:
        return super().now() + self.shift

    def boottime_s(self) -> float:
        return 0.0

    def start(self, order: dict[str, Any], report: Any) -> PlayedEngine:
        self.report = report
        engine = PlayedEngine(order)
        if order["do"] == "claim":
            engine.end(protection=[], pending=0)
        else:
            self.rounds.put(engine)
        return engine

    def next(self) -> PlayedEngine:
        return self.rounds.get(timeout=30)

    def after(self, engine: PlayedEngine, **result: Any) -> PlayedEngine:
        """End a round during which the target has changed twice, and return the next."""
        self.on_change(self.url)
        self.on_change(self.url)
        assert self.rounds.empty()
        engine.end(**result)
        return self.next()


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    made = World(tmp_path)
    yield made
    made.copies.stop()


def test_rounds_compare_daily_and_while_a_problem_lasts(world: World) -> None:
    world.copies.set_copy(SET)
    rounds = [world.next()]
    rounds.append(world.after(rounds[-1]))
    rounds.append(world.after(rounds[-1], problems=["objects are missing"]))
    world.shift = timedelta(hours=25)
    rounds.append(world.after(rounds[-1]))
    orders = [(it.order["compares"], it.order["inspects"]) for it in rounds]
    assert orders == [(True, True), (False, False), (True, False), (True, True)]


def test_the_gap_grows_with_the_manifest(world: World) -> None:
    world.copies.set_copy(SET)
    second = world.after(world.next())
    third = world.after(second, manifest_bytes=2 * 1024**2)
    assert (second.order["delay_s"], third.order["delay_s"]) == (1, 121)


def test_unfinished_rounds_are_repeated(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule, "RETRY_S", 0.0)
    world.copies.set_copy(SET)
    world.next().end(again=True)
    world.next().kill()
    world.next()
    state = world.copies.with_copy(TargetState(target="target-1", url=world.url)).copy
    assert state is not None
    assert (state.problems, state.pending_bytes) == (("killed",), None)


def test_an_ssh_target_is_refused(world: World) -> None:
    world.targets.change("target-1", url="ssh://borg@host.invalid/main")
    with pytest.raises(ValidationFailed, match="is an SSH target"):
        world.copies.set_copy(SET)


def test_a_target_file_of_0_7_has_no_copy(tmp_path: Path) -> None:
    text = '{"target":"target-1","url":"/srv/b","passphrase":"p","is_used":true}'
    (tmp_path / "target-1.json").write_text(text)
    assert TargetFiles(tmp_path).get("target-1").copy is None


def test_doctor_names_a_missing_rclone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "apt install rclone" in repr(doctor.rclone())


def test_damage_outlasts_a_repair_that_fails(world: World, tmp_path: Path) -> None:
    def stored() -> schedule.Outcome:
        return schedule._restored(tmp_path / "copies/target-1.json", settings)

    world.copies.set_copy(SET)
    settings: Any = world.targets.get("target-1").copy
    engine = world.after(world.next(), backups={"vm-a": ["a1"], "vm-b": ["b1"]})
    revisions = {stored().state.revision}
    for code, whole in (("bucket_full", {"vm-b": ("b1",)}), ("no_bucket", {})):
        world.report({"finding": "damage", "whole": {"vm-b": ["b1"]}})
        assert stored().backups == {"vm-b": ("b1",)}
        world.on_change(world.url)
        engine.result.set_exception(EngineFault(code, code))
        engine = world.next()
        assert (stored().backups, len(stored().state.findings)) == (whole, 1)
        revisions.add(stored().state.revision)
    assert len(revisions) == 3


def test_a_check_without_an_answer_is_unknown_unless_it_has_failed(world: World) -> None:
    bucket = mock.Mock()
    bucket.client.document.side_effect = bucket.client.send.side_effect = Fault("unreachable", "")
    world.copies.set_copy(SET)
    first = world.next()
    earlier = {"versioning": "failed", "lifecycle": "passed"}
    second = world.after(first, protection=[{"check": k, "verdict": v} for k, v in earlier.items()])
    world.shift = timedelta(hours=25)
    world.after(world.after(second), protection=protection.check(bucket, 7, is_in_use=True))
    state = world.copies.with_copy(TargetState(target="target-1", url=world.url)).copy
    assert state is not None
    assert [it.verdict.value for it in state.protection] == ["failed", "unknown", "unknown"]
