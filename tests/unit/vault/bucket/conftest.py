"""Provides a target with a copy."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.worlds.vault.copied_target import Target, copied


@pytest.fixture
def target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Target:
    """Its backups ``keys``, ``a1``, ``a2`` and ``b1`` are off-site."""
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return copied(tmp_path)
