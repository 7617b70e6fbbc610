"""Tests self-tests in a whole cluster: what they find, what they skip, and what they leave behind.

``test_sagas.py`` fails and cancels each step, and kills the leader after each commit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from agent.simulated.guest import SimulatedDomain
from agent.simulated.storage import SimulatedStorage
from controlplane.features.selftest.sagas import steps
from controlplane.features.selftest.schemas import CheckView, NewSelftest, SelftestView
from controlplane.features.selftest.services.remedies import remedy_for
from controlplane.features.selftest.services.selftests import get_selftest, start_selftest
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder
from controlplane.services.schemas.views import OperationView
from shared.errors import StateConflict
from shared.journals.selftests import CheckKind, CheckState, SelftestCase, SelftestCheck
from shared.messages.queries import PathCheck
from shared.model import OperationState
from shared.records.backups import BackupSeries
from shared.records.images import Image
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.node import SHARED_POOL
from tests.sim.components.process import adopt_by_context
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.backups import add_vault
from tests.worlds.sim.drain import refuse, replace_call

FIRST = NewSelftest(nodes=("node-1",), pools=("default",))
RUN_LIMIT_S = 900.0


class Scene(Bench):
    """A cluster in which self-tests run."""

    async def begin(self, new: NewSelftest = FIRST) -> OperationView:
        return await start_selftest(self.cluster.context(), ADMIN, new)

    async def report(self, run: OperationView) -> SelftestView:
        return await get_selftest(self.cluster.context(), ADMIN, run.id)

    async def finish(self, run: OperationView) -> SelftestView:
        """Return the report, and assert that the test has left no VM, image or file."""
        await self.until(lambda: run.id in self.judge.replay.finished, RUN_LIMIT_S)
        await self.ended(run)  # The judge sees a commit before the replica applies it.
        await self.settled()
        state = self.cluster.context().state
        assert {stored.record.name for stored in state.vms.values()} <= {"web-1"}
        assert list(state.all_of(Image)) == []
        return await self.report(run)

    async def reach(self, run: OperationView, kind: CheckKind) -> None:
        """Wait until a check of the first case has started its operation."""
        for _ in range(10_000):
            if checks_of(await self.report(run))[kind].operation:
                return
            await asyncio.sleep(0.01)
        pytest.fail(f"the check {kind} does not start")


def play(story: Callable[[Scene], Awaitable[None]], *, vault: bool = True, **settings: Any) -> None:
    async def main() -> None:
        scene = Scene(backups=True, **settings)
        try:
            await scene.cluster.start()
            await scene.cluster.until_ready()
            if vault:
                await add_vault(scene.cluster)
            await story(scene)
        finally:
            await scene.cluster.stop()

    run_virtual(main(), adopt_by_context)


def checks_of(report: SelftestView, case: int = 0) -> dict[str, CheckView]:
    return {check.kind.value: check for check in report.cases[case].checks}


def in_state(report: SelftestView, state: CheckState, case: int = 0) -> dict[str, str]:
    """Return the code of each failed check, or the detail of each other one in a state."""
    checks = checks_of(report, case).items()
    return {kind: check.code or check.detail for kind, check in checks if check.state is state}


def test_every_pool_of_every_node_passes_and_no_other_vm_changes() -> None:
    async def story(scene: Scene) -> None:
        vm_id = await scene.make()
        await scene.settled()
        before = scene.judge.replay.vms[vm_id]

        report = await scene.finish(await scene.begin(NewSelftest()))

        assert report.state is OperationState.SUCCEEDED
        assert [(case.node, case.pool) for case in report.cases] == [
            (node, pool) for node in ("node-1", "node-2") for pool in ("default", SHARED_POOL)
        ]
        assert {check.state for case in report.cases for check in case.checks} == {"passed"}
        destinations = [checks_of(report, case)["migrate"].destination for case in range(4)]
        assert destinations == ["node-2", "node-2", "node-1", "node-1"]
        assert scene.judge.replay.vms[vm_id] == before

    play(story)


def test_checks_without_a_vault_or_a_neighbour_are_skipped_with_the_reason() -> None:
    async def story(scene: Scene) -> None:
        await set_cordon(scene.cluster.context(), ADMIN, "node-2", CordonOrder(), cordoned=True)

        report = await scene.finish(await scene.begin(NewSelftest(pools=("default",))))

        assert report.state is OperationState.SUCCEEDED
        assert in_state(report, CheckState.SKIPPED) == {
            "backup": "the cluster has no backup target",
            "migrate": "no other node that accepts VMs has the pool",
            "restore": "the cluster has no backup target",
        }
        assert {check.detail for check in report.cases[1].checks} == {"the node is cordoned"}

    play(story, vault=False)


def test_a_run_that_tests_nothing_does_not_succeed() -> None:
    async def story(scene: Scene) -> None:
        report = await scene.finish(await scene.begin())

        assert report.state is OperationState.FAILED
        assert report.error is not None
        assert report.error.detail.startswith("all checks were skipped")
        assert "does not fit on 'node-1'" in checks_of(report)["start"].detail

    play(story, node_memory_mib=560)


def test_a_merge_that_loses_data_fails_by_the_checksum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimulatedStorage, "commit", lambda *_: None)

    async def story(scene: Scene) -> None:
        report = await scene.finish(await scene.begin())

        assert report.state is OperationState.FAILED
        assert in_state(report, CheckState.FAILED) == {"merge": "disk_checksum"}
        assert list(in_state(report, CheckState.PASSED)) == [
            "start",
            "console",
            "snapshot",
            "delete",
        ]
        assert set(in_state(report, CheckState.SKIPPED).values()) == {"the check merge failed"}

    play(story)


def test_a_migration_that_loses_memory_fails_by_the_checksum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    arrive = SimulatedDomain.arrive

    def arrive_empty(domain: SimulatedDomain, origin: SimulatedDomain, *, paused: bool) -> None:
        arrive(domain, origin, paused=paused)
        domain.test_blocks.clear()

    monkeypatch.setattr(SimulatedDomain, "arrive", arrive_empty)

    async def story(scene: Scene) -> None:
        report = await scene.finish(await scene.begin())

        assert in_state(report, CheckState.FAILED) == {"migrate": "memory_checksum"}
        assert in_state(report, CheckState.SKIPPED) == {}

    play(story)


def test_an_mtu_that_cannot_be_checked_does_not_skip_the_migration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(steps, "check_path", AsyncMock(return_value=PathCheck(unchecked="no UDP")))

    async def story(scene: Scene) -> None:
        report = await scene.finish(await scene.begin())
        assert in_state(report, CheckState.PASSED)["migrate"].endswith("not be checked: no UDP")

    play(story, vault=False)


def test_a_refused_start_fails_on_its_own_node_and_the_next_case_runs() -> None:
    async def story(scene: Scene) -> None:
        replace_call(scene.cluster.nodes["node-1"], "start", refuse)

        report = await scene.finish(await scene.begin(NewSelftest(pools=(SHARED_POOL,))))

        assert list(in_state(report, CheckState.FAILED)) == ["start"]
        start = checks_of(report)["start"]
        assert "the pool refuses" in start.detail
        assert "novacron-agent doctor on node-1" in start.remedy
        assert in_state(report, CheckState.PASSED, case=1).keys() >= {"start", "restore"}

    play(story)


def test_a_start_without_permission_in_the_pool_names_root_squash() -> None:
    detail = "qemu-img: Could not create '/pool/disk.qcow2': Permission denied"
    check = SelftestCheck(kind=CheckKind.START, code="hypervisor", detail=detail)

    assert "no_root_squash" in remedy_for(SelftestCase(node="n1", pool="nfs", checks=()), check)


def test_an_unusable_pool_fails_with_its_fault_and_is_no_destination() -> None:
    async def story(scene: Scene) -> None:
        node, fault = scene.cluster.nodes["node-1"], "no volume can be created"
        node.state.facts = replace(node.state.facts, pool_faults={SHARED_POOL: fault})
        nodes = scene.judge.replay.nodes.values()
        await scene.until(lambda: any(n.inventory and n.inventory.pool_faults for n in nodes))

        report = await scene.finish(await scene.begin(NewSelftest(nodes=("node-1",))))

        assert in_state(report, CheckState.SKIPPED).keys() == {"move-disk", "move-back"}
        start = checks_of(report, case=1)["start"]
        assert (start.state, start.code, start.detail) == ("failed", "pool_unusable", fault)
        assert "no_root_squash" in start.remedy

    play(story)


@pytest.mark.parametrize("kind", [CheckKind.BACKUP, CheckKind.MIGRATE, CheckKind.RESTORE])
def test_a_cancelled_run_cleans_up_amid_an_operation(kind: CheckKind) -> None:
    async def story(scene: Scene) -> None:
        run = await scene.begin()
        await scene.reach(run, kind)

        await cancel_operation(scene.cluster.context(), ADMIN, run.id)

        report = await scene.finish(run)
        assert report.state is OperationState.CANCELLED
        assert in_state(report, CheckState.SKIPPED)[kind] == "the self-test ended early (cancelled)"
        assert in_state(report, CheckState.FAILED) == {}

    play(story)


def test_the_cleanup_waits_for_an_unreachable_node_and_blocks_no_other_run() -> None:
    async def story(scene: Scene) -> None:
        run, node = await scene.begin(), scene.cluster.nodes["node-1"]
        await scene.reach(run, CheckKind.SNAPSHOT)
        with pytest.raises(StateConflict, match=f"{run.id} is still running"):
            await scene.begin()

        node.crash_agent()

        await scene.until(lambda: bool(scene.judge.replay.operations[run.id].notes), RUN_LIMIT_S)
        report = await scene.report(run)
        assert set(in_state(report, CheckState.FAILED).values()) == {"timed_out"}
        assert "has not been deleted from node-1 (unreachable)" in report.notes[0]
        second = await scene.begin()
        await scene.ended(second)
        assert in_state(await scene.report(second), CheckState.FAILED) == {"start": "node_unusable"}
        node.start_agent()
        assert (await scene.finish(run)).notes == ()

    play(story)


def test_the_backups_are_deleted_once_the_vault_allows_it() -> None:
    async def story(scene: Scene) -> None:
        (await add_vault(scene.cluster)).min_age_days = 0.0
        state = scene.cluster.context().state

        report = await scene.finish(await scene.begin())

        assert checks_of(report)["backup"].state is CheckState.PASSED
        await scene.until(lambda: not list(state.all_of(BackupSeries)))

    play(story, vault=False)
