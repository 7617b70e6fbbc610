"""Provides a bucket in memory, with versions, a clock of its own, and a kill at any request."""

from __future__ import annotations

import hashlib
import itertools
import random
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from vault.bucket.port import Progress, Stored


class Killed(BaseException):
    """The client's process has ended."""


@dataclass
class Version:
    """A delete marker has no ``data``."""

    id: str
    data: bytes | None
    at_s: float
    is_archived: bool = False


class MemoryBucket:
    """A ``Bucket``. ``put``, ``remove`` and ``content`` are those of another client.

    ``on_step`` is called before each request, and after each that changes something, with a text
    such as ``put KEY`` or ``after put KEY``. It may raise, or change the bucket.
    """

    def __init__(
        self, url: str = "s3://acme/main", *, is_versioned: bool = True, seed: int = 0
    ) -> None:
        self.url, self.endpoint, self.is_versioned = url, "", is_versioned
        self.now_s = 1_800_000_000.0
        # The versions of each key, the oldest first.
        self.history: dict[str, list[Version]] = {}
        self.steps: list[str] = []
        self.on_step: Callable[[str], None] = lambda step: None
        self._random, self._ids = random.Random(seed), itertools.count(1)

    @property
    def address(self) -> str:
        return self.endpoint + self.url

    def kill_at(self, step: int | str) -> None:
        """Raise Killed once: after so many further steps, or at one that begins with a text."""
        steps = itertools.count()

        def kill(text: str) -> None:
            if text.startswith(step) if isinstance(step, str) else next(steps) == step:
                self.on_step = lambda step: None
                raise Killed(text)

        self.on_step = kill

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def expire(self, noncurrent_s: float) -> None:
        """Apply a lifecycle rule: end the versions that were replaced so long ago."""
        for key, versions in self.history.items():
            pairs = itertools.pairwise(versions)
            kept = [old for old, new in pairs if self.now_s - new.at_s < noncurrent_s]
            self.history[key] = [*kept, versions[-1]]

    def put(self, key: str, data: bytes | None) -> None:
        self.now_s += 0.01
        kept = self.history.get(key, []) if self.is_versioned else []
        name = f"v{next(self._ids)}" if self.is_versioned else "null"
        self.history[key] = [*kept, Version(name, data, self.now_s)]

    def remove(self, key: str) -> None:
        self.put(key, None)

    def content(self) -> dict[str, bytes]:
        """Return the current objects."""
        current = {key: versions[-1].data for key, versions in sorted(self.history.items())}
        return {key: data for key, data in current.items() if data is not None}

    def objects(self, prefix: str = "") -> Iterator[Stored]:
        return (found._replace(version="") for found in self.versions(prefix) if found.is_current)

    def versions(self, prefix: str = "") -> Iterator[Stored]:
        self._step(f"list {prefix}")
        for key in sorted(key for key in self.history if key.startswith(prefix)):
            for age, it in enumerate(self.history[key][::-1]):
                if it.data is not None:
                    etag = hashlib.md5(it.data, usedforsecurity=False).hexdigest()
                    yield Stored(key, len(it.data), etag, it.at_s, it.id, age == 0, it.is_archived)

    def read(self, key: str, version: str = "", limit: int | None = None) -> bytes | None:
        self._step(f"get {key}")
        found = [it.data for it in self.history.get(key, []) if version in ("", it.id)]
        return None if not found or found[-1] is None else found[-1][:limit]

    def save(self, stored: Stored, path: Path) -> None:
        data = self.read(stored.key, stored.version)
        assert data is not None, "it was listed"
        path.write_bytes(data)

    def write(self, key: str, data: bytes) -> None:
        self._change(f"put {key}", key, data)

    def delete(self, keys: Collection[str]) -> None:
        for key in self._shuffled(keys):
            self._change(f"delete {key}", key, None)

    def upload(self, root: Path, keys: Sequence[str], progress: Progress, *, force: bool) -> None:
        total, done = sum((root / key).stat().st_size for key in keys), 0
        for key in self._shuffled(keys):
            data = (root / key).read_bytes()
            if force or key not in self.history or self.history[key][-1].data != data:
                self._change(f"put {key}", key, data)
            done += len(data)
            progress(done, total)

    def download(self, root: Path, keys: Sequence[str], at_s: float, progress: Progress) -> None:
        done = 0
        for key in self._shuffled(keys):
            early = [it.data for it in self.history.get(key, []) if it.at_s <= int(at_s)]
            if early and (data := early[-1]) is not None:
                (root / key).parent.mkdir(parents=True, exist_ok=True)
                (root / key).write_bytes(data[: len(data) // 2])
                self._step(f"get {key}")
                (root / key).write_bytes(data)
                done += len(data)
                progress(done, done)

    def _change(self, step: str, key: str, data: bytes | None) -> None:
        self._step(step)
        self.put(key, data)
        self._step(f"after {step}")

    def _step(self, step: str) -> None:
        self.steps.append(step)
        self.on_step(step)

    def _shuffled(self, keys: Collection[str]) -> list[str]:
        return self._random.sample(sorted(keys), len(keys))
