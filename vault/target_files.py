"""Stores this vault's targets: one file for each, with its passphrase, which nobody else has."""

from __future__ import annotations

import itertools
import logging
import threading
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from shared.errors import FieldError, NotFound, ValidationFailed
from shared.messages.buckets import BucketKey
from shared.parts.cluster.buckets import BucketPlace
from shared.runtime import durable_files
from vault.engine.order_types import Access

log = logging.getLogger(__name__)

SECRET_MODE = 0o600
_SUFFIX = ".json"
# Forgotten by a call of the control plane, and of use to a person who did not mean that.
_FORGOTTEN = ".forgotten"


class CopySettings(Struct, frozen=True, kw_only=True):
    """A target's copy in a bucket, as ``SetCopy`` has set it up at ``since``."""

    place: BucketPlace
    key: BucketKey
    vault: str
    since: datetime
    mib_per_s: int = 0
    allow_unprotected: bool = False


class KnownTarget(Struct, frozen=True, kw_only=True):
    """``is_used``: it has backups, so that its passphrase is not given away any more."""

    target: str
    url: str
    passphrase: str
    is_used: bool = False
    copy: CopySettings | None = None

    @property
    def access(self) -> Access:
        """Return what each order to an engine has to know of the target."""
        return {"url": self.url, "passphrase": self.passphrase}

    def __repr__(self) -> str:
        return f"KnownTarget({self.target!r}, ...)"  # the passphrase stays out of logs


class TargetFiles:
    """All targets by id; safe to use from several threads."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.RLock()
        self._known: dict[str, KnownTarget] = {}
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in sorted(directory.glob(f"*{_SUFFIX}")):
            try:
                found = msgspec.json.decode(path.read_bytes(), type=KnownTarget)
            except (OSError, msgspec.DecodeError) as error:
                log.error("the target in %s cannot be read: %s", path, error)
            else:
                self._known[found.target] = found

    def all(self) -> tuple[KnownTarget, ...]:
        with self._lock:
            return tuple(self._known.values())

    def find(self, target: str) -> KnownTarget | None:
        with self._lock:
            return self._known.get(target)

    def get(self, target: str) -> KnownTarget:
        """Return a target. Raises NotFound."""
        found = self.find(target)
        if found is None:
            raise NotFound(
                f"the target {target} is not registered on this vault: adopt it with its passphrase"
            )
        return found

    def put(self, known: KnownTarget) -> None:
        """Store a target; another one with its URL is replaced. Raises OSError."""
        with self._lock:
            for old in self._known.values():
                is_replaced = old.target == known.target or old.url == known.url
                if is_replaced and old.passphrase != known.passphrase:
                    self._retain(old)
            path = self._path(known.target)
            durable_files.replace(path, msgspec.json.encode(known), SECRET_MODE)
            self._known[known.target] = known
            for other in [each for each in self._known.values() if each.url == known.url]:
                if other.target != known.target:
                    del self._known[other.target]
                    self._path(other.target).unlink(missing_ok=True)

    def change(self, target: str, **changes: Any) -> None:
        """Store some fields of a target. Raises NotFound, OSError."""
        with self._lock:
            self.put(replace(self.get(target), **changes))

    def forget(self, target: str) -> None:
        """Forget a target; its file stays for people, under another name and without a key."""
        with self._lock:
            if (known := self._known.get(target)) is not None:
                self._retain(known)
                self.drop(target)

    def drop(self, target: str) -> None:
        """Remove a target with its file, as for one that could not be made."""
        with self._lock:
            self._known.pop(target, None)
            self._path(target).unlink(missing_ok=True)

    def check_place(self, url: str, state_dir: Path, pointer: str = "/url") -> None:
        """Raise ValidationFailed for a URL within another target, around one, or among the vault's
        own files.
        """
        in_use = {each.url: f"the target {each.target}" for each in self.all() if each.url != url}
        in_use[str(state_dir)] = "the vault's own files"
        for other, whose in in_use.items():
            if _overlap(url, other):
                message = f"{url} overlaps with {other}, the location of {whose}"
                raise ValidationFailed((FieldError(pointer, "not_empty", message),))

    def check_same(self, new: KnownTarget) -> None:
        """Raise ValidationFailed if a used target would be replaced by one at another place.

        Each target gets its own passphrase, so only the target and its copies have that.
        """
        old = self.find(new.target)
        if old and old.is_used and old.url != new.url and old.passphrase != new.passphrase:
            message = (
                f"the target of this name, at {old.url}, has backups and another passphrase: "
                f"check the passphrase, or if {new.url} is another target, adopt it under another "
                "name"
            )
            raise ValidationFailed((FieldError("/passphrase", "wrong_passphrase", message),))

    def _retain(self, known: KnownTarget) -> None:
        """Write a target without its bucket's key to a file that replaces no earlier one."""
        data = msgspec.json.encode(replace(known, copy=None))
        for number in itertools.count(1):
            stem = known.target if number == 1 else f"{known.target}.{number}"
            path = self._directory / f"{stem}{_FORGOTTEN}"
            if not path.exists() or path.read_bytes() == data:
                durable_files.replace(path, data, SECRET_MODE)
                return

    def _path(self, target: str) -> Path:
        return self._directory / f"{target}{_SUFFIX}"


def _overlap(one: str, other: str) -> bool:
    first, second = PurePosixPath(one), PurePosixPath(other)
    return first.is_relative_to(second) or second.is_relative_to(first)
