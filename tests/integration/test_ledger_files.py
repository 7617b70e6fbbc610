"""Real replicas close days, mend each other's files, and get them back from a backup."""

import shutil
from contextlib import AsyncExitStack

import pytest

from tests.integration.replica_api import until
from tests.integration.replica_process import ReplicaProcess
from tests.integration.world import SHORT_LEASE, new_world
from tests.worlds.integration.ledger_files import backdate, files_of
from tests.worlds.integration.restore import another_etcd, novacron, restore

pytestmark = pytest.mark.etcd


async def has(replica, wanted):
    async def look():
        return wanted.items() <= files_of(replica).items()

    await until(look, f"the files of {replica.name}")


async def test_closed_days_reach_a_new_replica_and_outlast_a_restore(tmp_path):
    async with AsyncExitStack() as stack:
        world = await stack.enter_async_context(new_world(SHORT_LEASE))
        first = world.replica
        await backdate(world, days=4)

        async def closed():
            return files_of(first) if len(files_of(first)) >= 3 else None

        files = await until(closed, "three closed days")
        backup = tmp_path / "cell.backup"
        assert (await novacron(world, "cluster", "backup", str(backup))).code == 0

        with ReplicaProcess(world.cell, "r2", SHORT_LEASE, leads=False) as second:
            await has(second, files)
            assert second.terminate() == 0
            (second.data_dir / "ledger" / min(files)).write_bytes(b"damaged")
            second.restart()
            await has(second, files)

        assert first.terminate() == 0
        shutil.rmtree(first.data_dir)
        await stack.enter_async_context(another_etcd(world))
        restored = await restore(world, backup, "--yes")
        assert restored.code == 0, restored
        assert files.items() <= files_of(first).items()
        first.restart()
        shown = await novacron(world, "doctor")
        assert "etcd" in shown.out, shown
        assert "ledger" not in shown.out, shown
