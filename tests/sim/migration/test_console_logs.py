"""The console log that a VM has left on a node outlives neither the VM nor that node's outage."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.reconcilers.node import console_logs
from controlplane.services.vm.vms import delete_vm
from shared.model import OperationState
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.observers.events import DeleteAsked
from tests.worlds.sim.node_loss import node_of, until_silent


@pytest.mark.parametrize("is_deleted", [True, False])
def test_a_node_that_returns_deletes_only_the_log_of_a_deleted_vm(is_deleted, monkeypatch):
    monkeypatch.setattr(console_logs, "INTERVAL_S", 120.0)

    async def story(bench: Bench) -> None:
        await bench.start()
        (vm_id,), first = bench.judge.replay.vms, node_of(bench)
        assert (await bench.ended(await bench.migrate())).state is OperationState.SUCCEEDED
        await bench.settled()
        first.lose_power()
        await until_silent(bench, first)
        if is_deleted:
            bench.cluster.observe(DeleteAsked(vm_id))
            await bench.ended(await delete_vm(bench.cluster.context(), ADMIN, vm_id))
        first.boot()
        await asyncio.sleep(console_logs.INTERVAL_S / 2)
        assert vm_id in first.state.storage.consoles

        await asyncio.sleep(console_logs.INTERVAL_S)

        assert (vm_id not in first.state.storage.consoles) == is_deleted

    run(story)
