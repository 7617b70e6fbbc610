"""The queue of migrations in the simulated cluster, and a guest too busy for the balancer."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import HARDWARE_LEVEL
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.vm_patch import ChangeVm, SpecPatch, VmPatch
from controlplane.sagas.context import StepContext
from controlplane.sagas.migrate import MIGRATION
from controlplane.services.context import Permission
from controlplane.services.history.operations import get_operation
from controlplane.services.node.nodes import set_cordon
from controlplane.services.operation_starts import start_operation
from controlplane.services.schemas.requests import (
    CordonOrder,
    MigrateOrder,
    MigrationQuery,
    WaitQuery,
)
from controlplane.services.schemas.rows import reason_to_wait
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.migrations import get_migration, list_migrations, migrate_vm
from shared.derived.vm_properties import condition
from shared.errors import UpgradeUnfinished
from shared.journals.migration import MigrationJournal
from shared.journals.rebalancing import TOO_BUSY
from shared.model import OperationState, Power, Vm
from shared.parts.spec_parts import MigrationSpec
from shared.records.spec_patch import MigrationPatch
from tests.sim.bench import Bench, run
from tests.sim.cluster import ADMIN

MEMBER = replace(ADMIN, permissions=ADMIN.permissions - {Permission.CLUSTER_READ})


def vm_of(bench: Bench, name: str) -> Vm:
    return next(vm for vm in bench.judge.replay.vms.values() if vm.name == name)


async def rebalance(bench: Bench, name: str) -> OperationView:
    request = RequestMigration(
        vm_id=vm_of(bench, name).id,
        destination=None,
        steps=MIGRATION.names,
        no_return=MIGRATION.no_return,
        by=ADMIN.author,
        rebalances=True,
    )
    return await start_operation(bench.cluster.context(), request)


async def opt_out(bench: Bench) -> None:
    patch = VmPatch(spec=SpecPatch(migration=MigrationPatch(rebalance=False)))
    change = ChangeVm(vm_id=vm_of(bench, "web-1").id, patch=patch, by=ADMIN.author)
    await bench.cluster.context().execute(change)


def set_busy(bench: Bench, name: str, needs_pause_ms: int) -> None:
    node = bench.cluster.nodes[bench.places()[name]]
    node.state.domains[vm_of(bench, name).domain_name].needs_pause_ms = needs_pause_ms


async def fill(bench: Bench, **homes: str) -> None:
    await bench.cluster.start()
    await bench.cluster.until_ready()
    for name, home in homes.items():
        await bench.create_on(home, name, (), Power.RUNNING)


def test_a_person_overtakes_the_balancer_and_the_list_says_who_waits() -> None:
    async def story(bench: Bench) -> None:
        home, _ = bench.cluster.nodes
        await fill(bench, **dict.fromkeys("abcd", home))
        context = bench.cluster.context()
        for name in "ab":
            set_busy(bench, name, 9000)
            await bench.migrate(name)
        balancer, person = await rebalance(bench, "c"), await bench.migrate("d")
        await asyncio.sleep(5)
        listed = (await list_migrations(context, ADMIN, MigrationQuery())).items
        full = "a slot: 2 VMs are leaving the source node (limit 2)"
        waits = {each.vm_name: each.waits_for for each in listed}
        assert waits == {"a": "", "b": "", "c": full, "d": full}
        assert (await get_migration(context, MEMBER, person.id)).waits_for == "its turn"

        set_busy(bench, "a", 0)
        await bench.until(lambda: bench.places()["d"] != home, look_s=0.02)
        assert bench.places()["c"] == home
        set_busy(bench, "b", 0)
        assert (await bench.ended(balancer)).state is OperationState.SUCCEEDED
        await bench.settled()

    run(story)


def test_one_whose_only_node_is_busy_says_so_and_takes_another_that_opens() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        one, two, three = bench.cluster.nodes
        await bench.cluster.until_ready()
        for name, home in {"a": one, "b": one, "c": two}.items():
            await bench.create_on(home, name, (), Power.RUNNING)
        context = bench.cluster.context()
        for name in "ab":
            set_busy(bench, name, 9000)
            await migrate_vm(context, ADMIN, name, MigrateOrder(destination=three))
        await set_cordon(context, ADMIN, one, CordonOrder(), cordoned=True)
        waiting = await bench.migrate("c")
        await asyncio.sleep(5)

        assert (await get_migration(context, ADMIN, waiting.id)).waits_for.startswith(
            f"a slot on {three}: "
        )
        for who, count in ((ADMIN, 1), (MEMBER, 0)):
            journal = (await get_operation(context, who, waiting.id, WaitQuery())).details
            assert isinstance(journal, MigrationJournal)
            assert len(journal.awaited or ()) == count
        await set_cordon(context, ADMIN, one, CordonOrder(), cordoned=False)
        assert (await bench.ended(waiting, 20)).state is OperationState.SUCCEEDED
        assert bench.places()["c"] == one

    run(story, nodes=3)


def test_a_busy_guest_is_not_paused_for_the_balancer_but_a_person_moves_it() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(migration=MigrationSpec(max_downtime_ms=5000))
        home = await bench.where()
        set_busy(bench, "web-1", 1000)
        operation = await rebalance(bench, "web-1")
        await asyncio.sleep(5)
        await opt_out(bench)  # The migration goes on.
        await bench.until(lambda: vm_of(bench, "web-1").status.migration is None, 400, 5)

        error = (await bench.ended(operation)).error
        assert error is not None
        assert (error.code, await bench.where()) == ("migration_stalled", home)
        busy = condition(vm_of(bench, "web-1"), TOO_BUSY)
        assert busy is not None
        assert busy.status
        assert reason_to_wait(vm_of(bench, "web-1"), None) is None
        assert (await bench.ended(await bench.migrate())).state is OperationState.SUCCEEDED
        assert condition(vm_of(bench, "web-1"), TOO_BUSY) is None
        await bench.settled()

    run(story, kvm=True)


def test_nothing_new_is_written_before_the_upgrade_is_finalized(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: Bench) -> None:
        await bench.start()
        with pytest.raises(UpgradeUnfinished):
            await rebalance(bench, "web-1")
        with pytest.raises(UpgradeUnfinished):
            await opt_out(bench)
        (other,) = set(bench.cluster.nodes) - {await bench.where()}
        context = bench.cluster.context()
        await set_cordon(context, ADMIN, other, CordonOrder(), cordoned=True)
        monkeypatch.setattr(StepContext, "unconnected", lambda _: other)
        waiting = await bench.ended(await bench.migrate(), 3)
        assert isinstance(waiting.details, MigrationJournal)
        assert (waiting.phase, waiting.details.awaited) == ("admit", None)
        await set_cordon(context, ADMIN, other, CordonOrder(), cordoned=False)
        assert (await bench.ended(waiting)).state is OperationState.SUCCEEDED

    run(story, schema_level=HARDWARE_LEVEL)


def test_one_that_waits_for_a_node_to_connect_stands_aside(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: Bench) -> None:
        one, two, three = bench.cluster.nodes
        await fill(bench, a=one, b=one, c=one)
        context = bench.cluster.context()
        await set_cordon(context, ADMIN, three, CordonOrder(), cordoned=True)
        monkeypatch.setattr(StepContext, "unconnected", lambda _: three)
        for name in "ab":
            await migrate_vm(context, ADMIN, name, MigrateOrder(destination=three))

        assert (await bench.ended(await rebalance(bench, "c"))).state is OperationState.SUCCEEDED
        assert bench.places() == {"a": one, "b": one, "c": two}

    run(story, nodes=3)
