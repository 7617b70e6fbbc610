"""Tests requests for clones over the API, and the records that they write."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.clone.clones import hold_original
from controlplane.commands.sagas import Effect, UpdateJournal
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL
from shared.derived.quotas import MEASURES, amounts_of
from shared.model import ObservedPower, Record, Vm
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.attachments import DiskOrigin
from shared.parts.quota_limits import Quota
from shared.records.identity import default_tenant
from tests.worlds.api.world import BORN
from tests.worlds.features.api_restores import V1, Cell, faults

VM = f"{V1}/vms/web-1"


class Put(Struct):
    record: Record

    def decide(self, transaction: Transaction) -> None:
        transaction.put(self.record)


@pytest.fixture
async def cell() -> Cell:
    made = Cell()
    await made.fill()
    return made


async def clone(cell: Cell, status: int = 202, query: str = "", **order: Any) -> Any:
    return await cell.post(f"{VM}/actions/clone{query}", {"name": "copy", **order}, status)


def change(cell: Cell, **fields: Any) -> None:
    cell.apply(Put(replace(cell.vm(cell.vm_id), **fields)))


def write(cell: Cell, operation: Any, effect: Effect) -> None:
    cell.apply(UpdateJournal(operation_id=operation["id"], step="place", effect=effect))


async def test_clone_gets_its_own_mac_and_cloud_init_instance_and_says_what_stays(
    cell: Cell,
) -> None:
    spec = cell.vm(cell.vm_id).spec
    change(cell, seed="seed-1", spec=replace(spec, guest=replace(spec.guest, hostname="web")))

    operation = await clone(cell)

    original, copy = cell.vm(cell.vm_id), cell.vm(operation["target"])
    assert (operation["kind"], copy.name) == ("vm.clone", "copy")
    assert copy.ports[0].mac != original.ports[0].mac
    assert copy.seed in cell.state.seeds
    assert copy.spec.guest.hostname is None
    assert copy.spec.disks == original.spec.disks
    assert "its own host name" in operation["notes"][0]
    assert "/etc/machine-id" in operation["notes"][0]


async def test_clone_without_cloud_init_data_warns_that_all_stays_the_same(cell: Cell) -> None:
    operation = await clone(cell)
    assert cell.vm(operation["target"]).seed is None
    assert "everything in the guest stays the same" in operation["notes"][0]


async def test_dry_run_names_the_node_and_changes_nothing(cell: Cell) -> None:
    plan = await clone(cell, 200, "?dry_run=true", destination="n1")
    (planned,) = plan["vms"]
    assert (planned["action"], planned["target_name"]) == ("clone", "n1")
    assert "are crash-consistent" in planned["notes"][1]
    assert list(cell.state.vms) == [cell.vm_id]


async def test_bad_order_is_refused_with_every_fault(cell: Cell) -> None:
    answer = await clone(cell, 422, snapshot="no", destination="n9", pool="nowhere")
    assert [each["pointer"] for each in answer["errors"]] == ["/snapshot", "/destination", "/pool"]
    assert "nowhere" in faults(answer)["/pool"]
    assert (await clone(cell, 409, name="web-1"))["code"] == "name_taken"


async def test_clone_is_refused_on_a_node_that_anti_affinity_rules_out(cell: Cell) -> None:
    async with cell.client() as client:
        rule = {"spec": {"placement": {"anti_affinity": [{"group": "web"}]}}}
        assert (await client.patch(VM, json=rule)).status_code == 200

    assert "anti-affinity: a VM of" in (await clone(cell, 409, destination="n1"))["detail"]
    assert (await clone(cell, 200, "?dry_run=true"))["vms"][0]["target_name"] == "n2"


async def test_disk_over_an_image_is_refused_for_a_shared_pool(cell: Cell) -> None:
    change(cell, origins=(DiskOrigin(disk="root", image="image-1"),))
    node = cell.state.nodes[cell.node_id].record
    assert node.inventory is not None
    pools = node.inventory.pools
    pools = (*pools, replace(pools[0], name="nfs", shared=True))
    cell.apply(Put(replace(node, inventory=replace(node.inventory, pools=pools))))

    assert "vm move-disk" in faults(await clone(cell, 422, pool="nfs"))["/pool"]


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        (lambda vm: {"status": replace(vm.status, has_run=False)}, "never run"),
        (lambda vm: {"deleting": True}, "being deleted"),
        (lambda vm: {"adoption": Adoption(stage=AdoptionStage.MANAGED)}, "backup restore"),
    ],
    ids=["never run", "deleted", "adopted"],
)
async def test_vm_that_cannot_be_cloned_is_refused_with_the_reason(
    cell: Cell, changed: Callable[[Vm], dict[str, Any]], why: str
) -> None:
    change(cell, **changed(cell.vm(cell.vm_id)))
    assert why in (await clone(cell, 409))["detail"]


async def test_clone_is_refused_until_the_upgrade_is_finalized(cell: Cell) -> None:
    cluster = cell.state.cluster()
    assert cluster is not None
    cell.apply(Put(replace(cluster, schema_level=HARDWARE_LEVEL)))
    assert (await clone(cell, 409))["code"] == "upgrade_unfinished"


async def test_clone_counts_for_the_quota_and_its_snapshot_does_not(cell: Cell) -> None:
    cell.apply(Put(replace(default_tenant(BORN), quota=Quota(vms=2, snapshots=0))))

    write(cell, await clone(cell), hold_original)

    original = cell.vm(cell.vm_id)
    assert len(original.disks.snapshots) == 1
    assert amounts_of(original)[MEASURES.index("snapshots")] == 0
    assert (await cell.get(f"{VM}/snapshots"))["items"] == []
    assert (await clone(cell, 409, name="third"))["code"] == "quota_exceeded"


async def test_original_stops_and_starts_while_it_is_read_and_the_rest_waits(cell: Cell) -> None:
    operation = await clone(cell)
    write(cell, operation, hold_original)
    cell.seen(ObservedPower.RUNNING, disk_change=1)
    tie = f"{operation['id']} clones its disks"

    assert tie in (await cell.post(f"{VM}/snapshots", {"name": "one"}, 409))["detail"]
    assert tie in (await cell.post(f"{VM}/actions/migrate", {}, 409))["detail"]
    async with cell.client() as client:
        assert tie in (await client.delete(VM)).json()["detail"]
        assert "makes its disks" in (await client.delete(f"{V1}/vms/copy")).json()["detail"]
    cell.stop()
    await cell.post(f"{VM}/actions/start")


async def test_repeated_request_gets_the_first_clone(cell: Cell) -> None:
    async with cell.client() as client:
        first, second = [
            await client.post(
                f"{VM}/actions/clone", json={"name": "copy"}, headers={"Idempotency-Key": "one"}
            )
            for _ in range(2)
        ]
    assert first.json()["id"] == second.json()["id"]
