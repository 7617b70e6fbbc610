"""Shares the fixtures of ``tests/unit/core/sessions/test_agent_sessions_moves.py``."""

from __future__ import annotations

import asyncio

from controlplane.commands.sagas import Effect, FinishStep, UpdateJournal, unchanged
from controlplane.commands.vm.migration_queue import admit
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.migrations import MigrationLimits, claim_destination, switch, to_stage
from controlplane.sagas.migrate import MIGRATION
from shared.journals.migration import EndState, Leftover, MigrationStage
from shared.messages.protocol import (
    Desired,
    FilesOffer,
    MigrationOrder,
    MigrationReport,
    MigrationRole,
    MigrationTarget,
    VmReport,
)
from shared.model import ObservedPower
from tests.worlds.agent.pipes import PipeEnd
from tests.worlds.core.agent_sessions import Site, a_report, greeted
from tests.worlds.core.world import USER, no_check


class Move:
    """A VM that runs on n1 and moves to n2; both agents have been greeted."""

    def __init__(self, it: Site, vm_id: str, operation_id: str) -> None:
        self.site = it
        self.vm_id = vm_id
        self.operation_id = operation_id

    async def finish(self, step: str, effect: Effect = unchanged) -> None:
        await self.site.submit(FinishStep(operation_id=self.operation_id, step=step, effect=effect))

    async def stage(self, stage: MigrationStage) -> None:
        await self.site.submit(
            UpdateJournal(operation_id=self.operation_id, step="transfer", effect=to_stage(stage))
        )

    async def to_finalize(self) -> None:
        await self.finish("transfer")
        await self.finish("switch", switch(ObservedPower.RUNNING))

    @property
    def leftovers(self) -> tuple[Leftover, ...]:
        return self.site.state.vms[self.vm_id].record.status.leftovers

    def reported(self, node: str) -> MigrationReport | None:
        node_id = self.site.state.node_id_by_name(node)
        assert node_id is not None
        return self.site.agent_sessions.migration_report(self.vm_id, node_id)


async def a_move(it: Site) -> Move:
    """Bring a migration to its step ``transfer``."""
    vm_id = await it.permitted_vm()
    request = RequestMigration(
        vm_id=vm_id,
        destination=None,
        steps=MIGRATION.names,
        no_return=MIGRATION.no_return,
        by=USER,
    )
    move = Move(it, vm_id, await it.submit(request))
    other = it.state.node_id_by_name("n2")
    assert other is not None
    await move.finish("admit", admit(other, MigrationLimits()))
    await move.finish("precheck")
    await move.finish("claim", claim_destination(no_check, ()))
    await move.finish("prepare", to_stage(MigrationStage.TRANSFER))
    return move


async def ready(it: Site) -> tuple[PipeEnd, PipeEnd, Move]:
    source, destination = await greeted(it, "n1"), await greeted(it, "n2")
    running = asyncio.ensure_future(_observe_running(it, source))
    move = await a_move(it)
    await running
    return source, destination, move


async def _observe_running(it: Site, source: PipeEnd) -> None:
    desired = await source.expect(Desired)
    await source.send(a_report(desired.vm_id, ObservedPower.RUNNING))


def report_of(
    vm_id: str,
    role: MigrationRole,
    stage: MigrationStage = MigrationStage.TRANSFER,
    claim_generation: int = 2,
    generation: int = 2,
    settled: bool = False,
    target: MigrationTarget | None = None,
    files: FilesOffer | None = None,
) -> VmReport:
    return VmReport(
        vm_id=vm_id,
        generation=generation,
        power=ObservedPower.ABSENT,
        permit_used=True,
        migration=MigrationReport(
            generation=claim_generation,
            role=role,
            stage=stage,
            end=EndState.ABSENT,
            settled=settled,
            target=target,
            files=files,
        ),
    )


def orders(stream: PipeEnd) -> list[MigrationOrder]:
    """Return the orders that an agent was sent."""
    messages = [each for each in stream.peer.sent if isinstance(each, Desired)]
    return [each.migration for each in messages if each.migration is not None]
