"""Tests what a vault says of the backups and restores under way."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any, cast

from shared.messages.vault import OfferDisks, SaveDisks
from shared.runtime.clock import SystemClock
from vault.jobs import Jobs

SAVE = SaveDisks(
    target="target-1", vm="vm-1", backup="backup-2", sizes_bytes={"root": 1, "data": 1}
)
OFFER = OfferDisks(target="target-1", vm="vm-1", backup="backup-1", work="op-1", disks=("root",))


class Engine:
    """Is ready at once, and accepts every connection."""

    def __init__(self, report: Callable[[Mapping[str, Any]], None]) -> None:
        self.result: Future[Mapping[str, Any]] = Future()
        report({"event": "ready"})

    def connect(self, disk: str) -> str:
        return disk

    def kill(self) -> None:
        """There is no process."""

    def wait(self) -> None:
        """It has ended."""


class Engines:
    def start(
        self, order: Mapping[str, Any], report: Callable[[Mapping[str, Any]], None]
    ) -> Engine:
        return Engine(report)


def works(directory: Path) -> Jobs:
    engines = cast(Any, Engines())
    return Jobs(engines, directory, SystemClock(), lambda *_: cast(Any, {}))


def test_a_token_that_was_used_is_told_to_no_other_agent(tmp_path: Path) -> None:
    made = works(tmp_path)
    tokens = made.poll("backup-2", SAVE).tokens
    made.admit(bytes.fromhex(tokens["root"]))
    assert made.poll("backup-2", SAVE).tokens == {"data": tokens["data"]}
    made.admit(bytes.fromhex(tokens["data"]))
    assert made.poll("backup-2", SAVE).tokens == {}


def test_backups_read_by_a_restore_are_known_until_it_ends(tmp_path: Path) -> None:
    made = works(tmp_path)
    made.poll("backup-2", SAVE)
    made.poll("op-1", OFFER)
    assert made.read_now("target-1", "vm-1") == {"backup-1"}
    assert made.read_now("target-1", "vm-2") == set()
    # A guest still reads from there after the vault has restarted.
    assert works(tmp_path).read_now("target-1", "vm-1") == {"backup-1"}
    made.end("op-1")
    assert made.read_now("target-1", "vm-1") == set()
