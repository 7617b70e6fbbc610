"""Guests that are too busy to migrate without auto-converge or a longer downtime."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.services.node.drains import drain_node
from controlplane.services.schemas.requests import DrainOrder, MigrateOrder
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.migrations import migrate_vm, plan_migration
from shared.errors import StateConflict, UpgradeUnfinished
from shared.model import OperationState
from shared.parts.spec_parts import MigrationSpec
from tests.sim.bench import ADMIN, Bench, run

BOTH: dict[str, Any] = {"auto_converge": True, "max_downtime_ms": 5000}
THROTTLED = "throttled by up to 99%, 100 ms of downtime"


async def start_busy(bench: Bench, **spec: Any) -> str:
    """Run a guest that needs a pause of two seconds, and return its node's name."""
    vm_id = await bench.start(**spec)
    home = bench.places()["web-1"]
    bench.cluster.nodes[home].state.domains[vm_id].needs_pause_ms = 2000
    return home


async def migrate(bench: Bench, **options: Any) -> OperationView:
    return await migrate_vm(bench.cluster.context(), ADMIN, "web-1", MigrateOrder(**options))


async def failure_of(bench: Bench, operation: OperationView) -> str:
    await asyncio.sleep(100)
    error = (await bench.ended(operation)).error
    assert error is not None
    assert error.code == "migration_stalled"
    return error.detail


def test_option_applies_to_one_migration_and_a_stall_suggests_it() -> None:
    async def story(bench: Bench) -> None:
        await start_busy(bench)
        detail = await failure_of(bench, await migrate(bench))
        assert detail.endswith("try again with --auto-converge or --max-downtime-ms 5000")
        ended = await bench.ended(await migrate(bench, max_downtime_ms=5000))
        assert ended.notes == ("not throttled, 2000 ms of downtime",)
        assert bench.judge.replay.vms[ended.target].spec.migration == MigrationSpec()

    run(story, kvm=True)


def test_drain_throttles_a_busy_guest_and_reports_it() -> None:
    async def story(bench: Bench) -> None:
        home, context = await start_busy(bench), bench.cluster.context
        drain = await drain_node(context(), ADMIN, home, DrainOrder(auto_converge=True))
        assert (await drain_node(context(), ADMIN, home, DrainOrder())).id == drain.id
        with pytest.raises(StateConflict, match="without these options"):
            await drain_node(context(), ADMIN, home, DrainOrder(**BOTH))
        ended = await bench.ended(drain)
        assert (ended.state, ended.notes) == (OperationState.SUCCEEDED, (f"web-1: {THROTTLED}",))

    run(story, kvm=True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("option", "note"),
    [({"auto_converge": True}, THROTTLED), ({"max_downtime_ms": 5000}, "2000 ms of downtime")],
)
def test_restarted_agent_keeps_the_option(option: dict[str, Any], note: str) -> None:
    async def story(bench: Bench) -> None:
        home = await start_busy(bench)
        source = bench.cluster.nodes[home]
        operation = await migrate(bench, **option)
        await bench.until(lambda: bool(bench.on_the_move()))
        await asyncio.sleep(3)
        source.crash_agent()
        source.start_agent()
        (seen,) = (await bench.ended(operation)).notes
        assert seen.endswith(note)

    run(story, kvm=True)


def test_emulated_guest_gets_neither_option_nor_its_own_longer_downtime() -> None:
    async def story(bench: Bench) -> None:
        home = await start_busy(bench, migration=MigrationSpec(max_downtime_ms=5000))
        plan = await plan_migration(bench.cluster.context(), ADMIN, "web-1", MigrateOrder(**BOTH))
        (withheld,) = plan.vms[0].notes
        assert withheld.startswith("an emulated guest gets neither")
        detail = await failure_of(bench, await migrate(bench, **BOTH))
        assert withheld in detail
        assert "--" not in detail
        (domain,) = bench.cluster.nodes[home].state.domains.values()
        domain.needs_pause_ms = 0
        ended = await bench.ended(await migrate(bench, **BOTH))
        assert ended.notes == (withheld, "not throttled, 100 ms of downtime")

    run(story)


def test_options_wait_for_the_finalized_upgrade() -> None:
    async def story(bench: Bench) -> None:
        home = await start_busy(bench)
        for name, value in BOTH.items():
            with pytest.raises(UpgradeUnfinished):
                await migrate(bench, **{name: value})
            with pytest.raises(UpgradeUnfinished):
                await drain_node(bench.cluster.context(), ADMIN, home, DrainOrder(**{name: value}))

    run(story, schema_level=TOPOLOGY_LEVEL)
