"""Tests that manifests and markers are authenticated, and that those of a release still open."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.worlds.vault.copied_target import seal
from vault.bucket import manifest
from vault.bucket.manifest import MANIFEST, OWNER, Head, Repository, objects_of
from vault.engine.faults import Fault

# Buckets keep these for years, so the files never change.
SAMPLES = Path(__file__).parents[3] / "data/bucket/format-1"
SAMPLE = (SAMPLES / MANIFEST).read_bytes()


def test_the_samples_open() -> None:
    found = seal().read_manifest(SAMPLE)

    assert found is not None
    assert found.head.keys() == Head.__annotations__.keys()
    assert all(it.keys() == Repository.__annotations__.keys() for it in found.repositories.values())
    assert (found.head["backups"], len(objects_of(found.repositories))) == (3, 14)
    owner = seal().read_owner((SAMPLES / OWNER).read_bytes())
    assert owner == {"writer": "id of vault-a", "vault": "vault-a"}


@pytest.mark.parametrize(
    "data",
    [
        SAMPLE.replace(b'"sequence":1', b'"sequence":2'),
        SAMPLE.replace(b'"a1"', b'"a9"'),
        SAMPLE[:-1],
        (SAMPLES / OWNER).read_bytes(),
        b'{"hmac":"\\u00e4","manifest":1}',
        b"[" * 4000,
        b"\xff",
        None,
    ],
    ids=["head", "body", "cut", "marker", "not ASCII", "nested", "binary", "missing"],
)
def test_nothing_else_opens(data: bytes | None) -> None:
    assert seal().read_manifest(data) is None


def test_another_passphrase_opens_nothing() -> None:
    assert seal("another passphrase").read_head(SAMPLE) is None


@pytest.mark.parametrize(
    "change", [{"name": ".."}, {"folder": "/etc"}, {"files": {"../config": {"size": 1}}}]
)
def test_a_manifest_chooses_no_path_outside_its_repositories(change: Any) -> None:
    found = seal().read_manifest(SAMPLE)
    assert found is not None
    next(iter(found.repositories.values())).update(change)

    assert seal().read_manifest(seal().manifest({**found.head}, found.repositories)) is None


def test_a_later_format_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifest, "FORMAT", 0)

    with pytest.raises(Fault, match="upgrade the vault"):
        seal().read_head(SAMPLE)
