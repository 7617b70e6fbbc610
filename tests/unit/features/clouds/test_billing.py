"""Tests what counts towards a tenant's limit at a cloud."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.clouds.billing import Billing
from shared.parts.cloud_instance import CloudNic, InstanceState, Launch
from shared.records.clouds import Artifact, ArtifactKind, Spent
from tests.worlds.commands.cloud_records import CLOUD, PRICES, cloud_vm, disks
from tests.worlds.core.tables import NOW

WITH_ADDRESS = Launch(image="ami", disks_gib=(10,), nics=(CloudNic(network="n", public=True),))


@pytest.mark.parametrize(
    ("second", "cost"),
    [
        pytest.param({}, 754, id="alike"),
        pytest.param({"type": "large"}, 1498, id="type"),
        pytest.param({"disks": disks(500)}, 1244, id="size of a disk"),
        pytest.param({"disks": disks(10, kind="io2")}, 774, id="type of a disk"),
        pytest.param({"disks": disks(10, 10)}, 764, id="number of disks"),
        pytest.param({"launch": WITH_ADDRESS}, 759, id="planned address"),
        pytest.param({"state": InstanceState.STOPPED}, 754, id="stopped"),
        pytest.param({"state": InstanceState.GONE}, 0, id="gone"),
        pytest.param({"tenant": "other"}, 0, id="another tenant"),
    ],
)
def test_each_vm_counts_with_its_own_price(second: dict[str, Any], cost: int) -> None:
    vms = [cloud_vm("first"), cloud_vm("second", **second)]
    assert Billing([PRICES], NOW).outlook(CLOUD, "default", vms).next_month == 754 + cost


@pytest.mark.parametrize(
    "second",
    [
        pytest.param({"public_addresses": ("192.0.2.1",)}, id="assigned address"),
        pytest.param({"cloud": "cloud-2", "cloud_name": "other"}, id="cloud"),
    ],
)
def test_cost_so_far_does_not_depend_on_the_vms_priced_before(second: dict[str, Any]) -> None:
    first, other = (
        cloud_vm("vm", id="i-1", launch=WITH_ADDRESS, **fields) for fields in ({}, second)
    )
    billing = Billing([PRICES], NOW)
    before = billing.outlook(CLOUD, "default", [first])
    alone = Billing([PRICES], NOW).outlook(CLOUD, "default", [other])
    assert billing.outlook(CLOUD, "default", [other]) == alone != before


@pytest.mark.parametrize(
    ("tenant", "month", "spent"),
    [("default", "2026-11", 7), ("default", "2026-10", 0), ("other", "2026-11", 0)],
)
def test_deleted_vms_count_in_their_month(tenant: str, month: str, spent: int) -> None:
    cloud = replace(CLOUD, spent={tenant: Spent(month, "7")})
    outlook = Billing([PRICES], NOW).outlook(cloud, "default", [])
    assert (outlook.this_month, outlook.next_month) == (spent, 0)


@pytest.mark.parametrize(
    ("kind", "vm_id", "instance_id", "cost"),
    [
        pytest.param(ArtifactKind.IMAGE, "vm", "i-1", 40, id="stays with the VM"),
        pytest.param(ArtifactKind.IMAGE, "vm", "", 0, id="before the creation"),
        pytest.param(ArtifactKind.IMAGE, "other", "i-1", 0, id="of another VM"),
        pytest.param(ArtifactKind.SNAPSHOT, "vm", "i-1", 0, id="temporary"),
    ],
)
def test_image_of_a_moved_vm_counts(
    kind: ArtifactKind, vm_id: str, instance_id: str, cost: int
) -> None:
    artifact = Artifact(kind=kind, id="a", tag="c/op", size_gib=20, vm=vm_id)
    billing = Billing([replace(PRICES, snapshot_gib_month={"": "2"})], NOW)
    vms = [cloud_vm("vm", id=instance_id)]

    outlook = billing.outlook(replace(CLOUD, artifacts=(artifact,)), "default", vms)

    assert outlook.next_month == 754 + cost
    assert (outlook.spent > billing.outlook(CLOUD, "default", vms).spent) is bool(cost)
