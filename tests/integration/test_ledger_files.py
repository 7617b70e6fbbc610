"""Real replicas close days, mend each other's files, and get them back from a backup."""

import shutil
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from controlplane.store import keys
from controlplane.store.port import CommitGuard, Put
from shared.records.ledger import DAY_S
from shared.records.ledger_head import LEDGER, LedgerHead
from shared.runtime.codec import pack, unpack
from tests.integration.replica_api import until
from tests.integration.replica_process import ReplicaProcess
from tests.integration.test_restore import another_etcd, novacron, restore
from tests.integration.world import SHORT_LEASE, new_world

pytestmark = pytest.mark.etcd

HEAD = keys.key_of(LedgerHead, LEDGER)


async def backdate(world, days):
    """Let the ledger have begun days ago; the replica stops for that."""
    store = world.store()
    try:
        head = unpack((await until(lambda: store.get(HEAD), "the ledger")).value, LedgerHead)
        assert world.replica.terminate() == 0
        lease = await store.grant_lease(5)
        await store.campaign(b"", lease)
        leader, mark = await store.get(keys.LEADER), await store.get(keys.MARK)
        older = replace(head, begun_s=head.begun_s - days * DAY_S)
        guard = CommitGuard(leader.mod_revision, mark.mod_revision)
        await store.commit(guard, [Put(HEAD, pack(older))])
        await store.revoke_lease(lease)
    finally:
        await store.close()
    world.replica.restart()


def files_of(replica):
    return {path.name: path.read_bytes() for path in replica.data_dir.glob("ledger/*.ledger")}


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
