"""Follows a migration by its log lines, from its request over a change of leaders to its end."""

from __future__ import annotations

import logging
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.commands.vm.migrations import MIGRATE
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.migrations import migrate_vm
from shared.model import OperationState
from shared.runtime.tracing import bound
from tests.log_lines import LogLines, collected
from tests.sim.cluster import ADMIN
from tests.sim.components.process import current
from tests.sim.saga_world import SETUPS, Kill, SagaWorld, play

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
# The destination has prepared itself, and the transfer begins.
IN_THE_MIDDLE = 5


class LinesOfProcesses(LogLines):
    """Notes in which process a line was written."""

    def emit(self, record: logging.LogRecord) -> None:
        process = current()
        record.__dict__["process"] = "" if process is None else process.incarnation
        super().emit(record)


async def _migrate(world: SagaWorld, target: str) -> None:
    with bound(trace=TRACE):
        await migrate_vm(world.cluster.context(), ADMIN, target, MigrateOrder())


def test_a_migration_is_followed_over_a_change_of_leaders() -> None:
    traced = replace(SETUPS[MIGRATE], ask=_migrate)
    with patch.dict(SETUPS, {MIGRATE: traced}), collected(LinesOfProcesses()) as lines:
        played = play(MIGRATE, kill=Kill(IN_THE_MIDDLE))

    ended = played.ended
    assert (played.killed, ended.state, ended.trace) == (1, OperationState.SUCCEEDED, TRACE)
    found = [r for r in lines.records if r.__dict__.get("trace") == TRACE]
    assert {r.__dict__["operation"] for r in found} == {ended.id}
    assert {r.__dict__["vm"] for r in found} == {ended.target}
    assert [
        m for m in lines.about(trace=TRACE) if "migrating to" in m or "ready for migration" in m
    ]
    processes = {str(r.__dict__["process"]).partition(".")[0] for r in found}
    assert {"node-1", "node-2"} < processes
    assert len(processes) == 4, "both leaders and both agents"
    # Nothing else is taken for a part of it.
    assert lines.about(trace=TRACE, name="controlplane.election") == []
