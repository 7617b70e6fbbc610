"""Shares the fixtures of ``tests/unit/core/commands/node/test_admission.py``."""

from __future__ import annotations

from datetime import timedelta

import pytest

from controlplane.commands.node.admission import MakeJoinToken
from tests.worlds.core.world import BORN, USER, CoreWorld

UNTIL = BORN + timedelta(days=7)
MINUTES_15 = 15 * 60.0


@pytest.fixture
def world() -> CoreWorld:
    return CoreWorld()


def made(world: CoreWorld, *nodes: str, needs_approval: bool = False, number: int = 1) -> str:
    return world.apply(
        MakeJoinToken(
            id=f"join-{number}",
            sha256="00",
            nodes=nodes,
            needs_approval=needs_approval,
            lifetime_s=MINUTES_15,
            by=USER,
        )
    )
