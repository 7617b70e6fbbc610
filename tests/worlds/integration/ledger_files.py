"""Shares the fixtures of ``tests/integration/test_ledger_files.py``."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.store import keys
from controlplane.store.port import CommitGuard, Put
from shared.records.ledger import DAY_S, LEDGER, LedgerHead
from shared.runtime.codec import pack, unpack
from tests.integration.replica_api import until

HEAD = keys.key_of(LedgerHead, LEDGER)


async def backdate(world, days):
    """Let the ledger have begun days ago; the replica stops for that."""
    store = world.store()
    try:
        head = unpack((await until(lambda: store.get(HEAD), "the ledger")).value, LedgerHead)
        assert world.replica.terminate() == 0
        lease = await store.grant_lease(5)
        await store.campaign(b"", lease)
        leader, mark = await store.get(keys.LEADER), await store.get(keys.COMMIT_MARKER)
        older = replace(head, begun_s=head.begun_s - days * DAY_S)
        guard = CommitGuard(leader.mod_revision, mark.mod_revision)
        await store.commit(guard, [Put(HEAD, pack(older))])
        await store.revoke_lease(lease)
    finally:
        await store.close()
    world.replica.restart()


def files_of(replica):
    return {path.name: path.read_bytes() for path in replica.data_dir.glob("ledger/*.ledger")}
