"""Stores what a vault must not forget of a VM at an import source, also when it restarts."""

from __future__ import annotations

import hashlib
from pathlib import Path

import msgspec
from msgspec import Struct

from shared.errors import Unavailable
from shared.messages.source_calls import Decided
from shared.runtime import durable_files
from vault.target_files import SECRET_MODE


class KnownVm(Struct, frozen=True, kw_only=True):
    """``decided`` is the highest of all requests for the VM.

    ``stamp`` is the last one that the source has shown. A host forgets a start as it rotates its
    logs, which must not look like another start.
    """

    key: str
    decided: Decided
    stamp: str = ""


class SourceFiles:
    """One file for each VM for which a request was decided. Methods raise Unavailable."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def find(self, source: str, key: str) -> KnownVm | None:
        path = self._path(source, key)
        try:
            return msgspec.json.decode(path.read_bytes(), type=KnownVm)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.DecodeError) as error:
            raise Unavailable(f"the vault cannot read {path}: {error}") from error

    def put(self, source: str, known: KnownVm) -> None:
        path = self._path(source, known.key)
        try:
            if not self._directory.exists():
                self._directory.mkdir(mode=0o700)
                durable_files.sync_directory(self._directory.parent)
            durable_files.replace(path, msgspec.json.encode(known), SECRET_MODE)
        except OSError as error:
            raise Unavailable(f"the vault cannot write {path}: {error.strerror}") from error

    def _path(self, source: str, key: str) -> Path:
        return self._directory / f"{source}.{hashlib.sha256(key.encode()).hexdigest()}.json"
