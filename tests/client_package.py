"""Makes the SDK importable under its public name, without building its wheel."""

from __future__ import annotations

from pathlib import Path

from tests.source_tree import ROOT


def client_path(directory: Path) -> Path:
    """Return a new directory in ``directory`` for PYTHONPATH, which has ``novacron_client``."""
    path = directory / "python-path"
    path.mkdir()
    (path / "novacron_client").symlink_to(ROOT / "sdk")
    return path
