"""Shows the committed state of a directory target's repositories, for its copy in a bucket."""

from __future__ import annotations

import configparser
import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from vault.bucket.port import Committed, Present
from vault.engine import archives, targets
from vault.engine.faults import Fault, explained
from vault.engine.repositories import (
    TARGET,
    Place,
    deletion_mark,
    deletion_marks,
    frozen,
    is_being_created,
    without_compaction,
)


class DirectorySource:
    def __init__(self, place: Place) -> None:
        self._place = place
        self.path = Path(place.url)

    def require(self) -> None:
        targets.require(self._place)

    def repositories(self) -> list[Present]:
        found = []
        for name in (TARGET, *targets.vms(self._place)):
            config = configparser.ConfigParser(interpolation=None)
            # One without a readable id counts as vanished, and so stays in the bucket.
            try:
                config.read(self.path / name / "config")
                found.append(
                    Present(name, config["repository"]["id"], _last_index(self.path / name))
                )
            except (configparser.Error, KeyError, UnicodeError):
                found.append(Present(name, "", None))
        return found

    @contextlib.contextmanager
    def committed(self, name: str) -> Iterator[Committed]:
        path = self.path / name
        with contextlib.ExitStack() as stack:
            try:
                opened = stack.enter_context(frozen(self._place, name))
                number = opened.repository.get_transaction_id()
                segments = _segments(opened.repository, number)
                others = (
                    "config",
                    "README",
                    *(f"{kind}.{number}" for kind in ("index", "hints", "integrity")),
                )
                files = (
                    *(str(file.relative_to(path)) for file in segments),
                    *(n for n in others if (path / n).exists()),
                )
                nonce = (path / "nonce").read_text() if (path / "nonce").exists() else ""
            except Exception as error:
                fault = explained(error, str(path))
                # ``frozen`` raises Fault only for a lock that it has waited for.
                if fault.code == "unavailable" and fault is not error:
                    fault = Fault("unreadable", fault.detail)
                if is_being_created(str(path)):
                    fault = Fault("unavailable", fault.detail)
                raise fault from error
            listed = opened.manifest.archives.list(sort_by=["name"])
            backups = {it.name: it.id.hex() for it in listed if it.name != archives.UNFINISHED}
            yield Committed(path, number, files, nonce, backups)

    def without_compaction(self, name: str) -> contextlib.AbstractContextManager[None]:
        return without_compaction(self._place, name)

    def was_deleted(self, repository_id: str) -> bool:
        return deletion_mark(self.path, repository_id).exists()

    def deletions(self) -> set[str]:
        return {unquote(mark.name) for mark in deletion_marks(self.path).glob("*")}

    def forget_deletion(self, repository_id: str) -> None:
        deletion_mark(self.path, repository_id).unlink(missing_ok=True)


def _segments(repository: Any, last: int) -> list[Path]:
    """Return the committed segments. Raises Fault if one is lost, which the bucket must keep.

    borg's hints would be quicker to read, but may count a segment that a killed compaction deleted.
    """
    found = {n: Path(file) for n, file in repository.io.segment_iterator() if n <= last}
    if lost := {entry[0] for _, entry in repository.index.iteritems()} - found.keys():
        raise Fault(
            "backup_damaged",
            f"{repository.io.segment_filename(min(lost))} is lost, and backups need it. The bucket "
            "keeps what it has: get the file from there with novacron-vault fetch --only, before "
            "any `borg check --repair`",
        )
    return list(found.values())


def _last_index(path: Path) -> int | None:
    numbers = (file.suffix[1:] for file in path.glob("index.*"))
    return max(map(int, filter(str.isdigit, numbers)), default=None)
