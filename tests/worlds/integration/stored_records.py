"""Reads the records that a release has stored, and writes them into etcd."""

from __future__ import annotations

import msgspec

from controlplane.store import keys
from controlplane.store.etcd_pool import connect
from controlplane.store.port import CommitGuard, Committed, Put

# etcd takes 128 in one transaction; the mark is one more.
WRITES_AT_ONCE = 100


def items(stored, name="etcd"):
    kind = list[tuple[str, bytes]]
    return msgspec.msgpack.decode((stored / f"{name}.msgpack").read_bytes(), type=kind)


async def fill(endpoints, records, revision=0) -> None:
    """Write records into an empty etcd, under a term that is over afterwards.

    etcd is then at least at ``revision``, which a client may have seen.
    """
    store = connect(endpoints, None)
    try:
        lease = await store.grant_lease(60)
        held = msgspec.msgpack.encode({"replica": "loader", "incarnation": "1"})
        term = (await store.campaign(held, lease)).leader.create_revision
        (mark,) = (Put(key, value) for key, value in records if key == keys.COMMIT_MARKER)
        others = [Put(key, value) for key, value in records if key.startswith(keys.COMMITTED)]
        marked_at = 0
        while others or marked_at < revision:
            writes, others = [mark, *others[:WRITES_AT_ONCE]], others[WRITES_AT_ONCE:]
            done = await store.commit(CommitGuard(term, marked_at), writes)
            assert isinstance(done, Committed)
            marked_at = done.revision
        await store.revoke_lease(lease)
    finally:
        await store.close()
