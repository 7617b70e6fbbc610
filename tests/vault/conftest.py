"""Provides a running vault with one target for a module of tests."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from shared.messages.vault import MakeTarget, TargetMade
from tests.vault.saving import TARGET
from tests.vault.vault_process import VaultProcess, running_vault
from tests.worlds.agent.relay_world import Certificates


@pytest.fixture(scope="module")
def directory() -> Iterator[Path]:
    # A unix socket's path has to be short.
    with tempfile.TemporaryDirectory(prefix="ncv") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def certificates(directory: Path) -> Certificates:
    return Certificates(directory)


@pytest.fixture(scope="module")
def vault(directory: Path, certificates: Certificates) -> Iterator[VaultProcess]:
    with running_vault(directory, certificates) as running:
        running.call(MakeTarget(target=TARGET, url=str(directory / "backups")), TargetMade)
        yield running
