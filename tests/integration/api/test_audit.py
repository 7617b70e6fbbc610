"""Tests that the chain of audit records outlives its leader; each replica can verify it."""

from __future__ import annotations

import pytest

from controlplane.services.history.audit import AuditVerification
from controlplane.services.resources.flavors import FlavorView
from controlplane.services.schemas.audit_views import AuditList
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.replica_api import Api, until
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.integration.world import SHORT_LEASE

pytestmark = pytest.mark.etcd


async def flavor(api: Api, name: str) -> None:
    await api.post(FlavorView, "/flavors", {"name": name, "vcpus": 1, "memory_mib": 64})


async def verified(api: Api) -> AuditVerification:
    found = await api.get(AuditVerification, "/audit-records/verification")
    assert found.faults == ()
    assert found.complete
    return found


async def test_the_chain_goes_on_when_its_leader_is_killed() -> None:
    with (
        EtcdCluster() as etcd,
        Cell(etcd.endpoints) as cell,
        ReplicaProcess(cell, "r1", SHORT_LEASE) as first,
        ReplicaProcess(cell, "r2", SHORT_LEASE, leads=False) as second,
    ):
        async with (
            Api(first.api_url, cell, cell.token) as one,
            Api(second.api_url, cell, cell.token) as two,
        ):
            # A follower takes no token before it knows that it has all records.
            await until(lambda: _made(two, "first"), "a follower that takes tokens")
            for number in range(3):
                await flavor(one, f"one-{number}")
                await flavor(two, f"two-{number}")
            assert (await verified(one)).checked == (await verified(two)).checked == 7

            first.kill()
            await until(lambda: _made(two, "after"), "a change under another leader")
            before = await verified(two)
            first.start()
            first.wait_until_serving()
        async with Api(first.api_url, cell, cell.token) as one:
            again = await verified(one)
            assert (again.checked, again.chain) == (before.checked, before.chain)
            records = (await one.get(AuditList, "/audit-records")).items
            assert records[-1].link == again.chain
            assert records[-1].address == "127.0.0.1"


async def _made(api: Api, name: str) -> bool:
    await flavor(api, name)
    return True
