"""Shares the fixtures of ``tests/system/features/test_backup_faults.py``."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.wait import has_ended
from sdk.views.operation import OperationView
from shared.text.units import MIB
from tests.lab.link import wait_until
from tests.lab.scenarios.backup_cell import BackupCell, backup_cell

NAME = "web"
# Reconnections take up to 30 s, and a saga waits for them.
SETTLE_LIMIT_S = 180.0
# A full backup of it takes some seconds, in which the faults come.
LARGE_BYTES = 400 * MIB


@pytest.fixture(scope="module")
def cell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BackupCell]:
    content = tmp_path_factory.mktemp("images") / "large"
    content.write_bytes(os.urandom(LARGE_BYTES))
    with backup_cell() as built:
        built.create(NAME, content)
        built.back_up(NAME)
        yield built


def until_ended(cell: BackupCell, asked: OperationView) -> OperationView:
    """Return the operation once it has ended, also if the API is away for a while."""
    found: list[OperationView] = []

    def ended() -> bool:
        try:
            found[:] = [cell.api.operation(asked.id)]
        except CliError:
            return False
        return has_ended(found[0])

    wait_until(ended, "the backup to end", limit_s=SETTLE_LIMIT_S)
    return found[0]
