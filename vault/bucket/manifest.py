"""Defines the manifest of a copy, and its owner's marker; the passphrase authenticates both.

Each is a line of JSON with its HMAC before it. A manifest has its repositories in a second line,
whose SHA-256 is in the first, so that recovery points can be listed from their first bytes.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import re
from pathlib import Path
from typing import Any, NamedTuple, TypedDict

from vault.bucket.fault import Fault

FORMAT = 1
MANIFEST, OWNER = "manifest.json", "owner.json"
# In the target: the manifest that is being sent, and the links to the files of an upload.
NEXT, STAGING = ".manifest-next.json", ".novacron-upload"
# In the target, while the last round has reached its end and has left no damaged object.
SOUND = ".manifest-sound"
# The target's own repository, without which a directory is no target.
OWN = "novacron"
HEAD_BYTES_MAX = 4096
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._~-]*")
_FILE = re.compile(r"config|README|(index|hints|integrity)\.\d+|data/\d+/\d+")


class File(TypedDict):
    """``mtime_ns`` saves hashing a file again, and ``etag`` shows that its object was replaced."""

    size: int
    sha256: str
    mtime_ns: int
    etag: str


class Repository(TypedDict):
    """``folder`` has its objects. ``backups`` has its archives' ids. It has ``vanished`` from the
    target without a deletion by the vault. ``differs`` says why the target's does not continue it.
    """

    name: str
    folder: str
    transaction: int
    nonce: str
    backups: dict[str, str]
    vanished: bool
    differs: str
    files: dict[str, File]


class Head(TypedDict):
    """``id`` is random, and ``copy`` is the id of the first manifest. ``sequence`` rises by one
    with each manifest, whoever writes it. ``after_s`` is the server's time of the one before.
    ``url`` is the bucket's ``address``.
    """

    format: int
    id: str
    copy: str
    sequence: int
    after_s: float
    url: str
    at_s: float
    writer: str
    size: int
    backups: int
    sha256: str


class Owner(TypedDict):
    """``writer`` is the vault's random id, and ``vault`` its name."""

    writer: str
    vault: str


class Manifest(NamedTuple):
    """``repositories`` are by borg's id."""

    head: Head
    repositories: dict[str, Repository]


def objects_of(repositories: dict[str, Repository]) -> dict[str, File]:
    return {
        f"{repository['folder']}/{name}": file
        for repository in repositories.values()
        for name, file in repository["files"].items()
    }


def is_repository_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def is_repository_file(name: str) -> bool:
    return _FILE.fullmatch(name) is not None


def sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


class Seal:
    """Writes and reads what the passphrase authenticates. A reader returns None for all else."""

    def __init__(self, passphrase: str) -> None:
        self._key = hashlib.pbkdf2_hmac("sha256", passphrase.encode(), b"novacron-copy", 100_000)

    def manifest(self, head: dict[str, Any], repositories: dict[str, Repository]) -> bytes:
        body = _line(repositories)
        figures = {
            "format": FORMAT,
            "size": sum(file["size"] for file in objects_of(repositories).values()),
            "backups": sum(len(r["backups"]) for r in repositories.values() if r["name"] != OWN),
            "sha256": hashlib.sha256(body).hexdigest(),
        }
        return self._sealed("manifest", head | figures) + body

    def owner(self, owner: Owner) -> bytes:
        return self._sealed("owner", owner)

    def read_owner(self, data: bytes | None) -> Owner | None:
        owner: Owner | None = self._opened("owner", data)
        return owner

    def read_head(self, data: bytes | None) -> Head | None:
        """Raises Fault for the manifest of a later release."""
        head: Head | None = self._opened("manifest", data)
        if head is not None and head["format"] > FORMAT:
            raise Fault("unavailable", "a later release has written this copy: upgrade the vault")
        return head

    def read_manifest(self, data: bytes | None) -> Manifest | None:
        head, body = self.read_head(data), (data or b"").partition(b"\n")[2]
        if head is None or hashlib.sha256(body).hexdigest() != head["sha256"]:
            return None
        repositories: dict[str, Repository] = json.loads(body)
        # An intruder on the vault has the passphrase, and must not choose paths at a recovery.
        for repository in repositories.values():
            names = repository["name"], repository["folder"]
            if not all((*map(_NAME.fullmatch, names), *map(_FILE.fullmatch, repository["files"]))):
                return None
        return Manifest(head, repositories)

    def _sealed(self, kind: str, content: object) -> bytes:
        return _line({"hmac": self._mac(kind, content), kind: content})

    def _opened(self, kind: str, data: bytes | None) -> Any:
        try:
            found = json.loads((data or b"")[:HEAD_BYTES_MAX].partition(b"\n")[0])
            is_ours = hmac.compare_digest(found["hmac"], self._mac(kind, found[kind]))
        except (ValueError, TypeError, KeyError, RecursionError):
            return None
        return found[kind] if is_ours else None

    def _mac(self, kind: str, content: object) -> str:
        return hmac.new(self._key, kind.encode() + _line(content), "sha256").hexdigest()


def _line(content: object) -> bytes:
    return json.dumps(content, sort_keys=True, separators=(",", ":")).encode() + b"\n"
