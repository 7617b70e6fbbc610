"""Tests at which amount a tenant's limit refuses another VM at a cloud."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from controlplane.commands.operations import CREATE
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.clouds.commands.progress import BeginRequest
from controlplane.features.clouds.commands.requests import check_creation, open_request
from shared.errors import CloudLimitExceeded
from shared.parts.cloud_instance import Launch
from shared.records.clouds import Spent
from tests.worlds.commands.cloud_records import CLOUD, PRICES, cloud_vm, disks
from tests.worlds.core.tables import NOW, world_of


@pytest.mark.parametrize(
    ("limit", "others", "spent", "is_allowed"),
    [
        ("754", 0, "0", True),
        ("753.99", 0, "0", False),
        ("1508", 1, "0", True),
        ("1507.99", 1, "0", False),
        # The rest of this month costs 468 + 6.50.
        ("1000", 0, "525.50", True),
        ("1000", 0, "525.51", False),
    ],
)
def test_limit_may_be_reached_but_not_exceeded_in_either_month(
    limit: str, others: int, spent: str, is_allowed: bool
) -> None:
    cloud = replace(CLOUD, limits={"default": limit}, spent={"default": Spent("2026-11", spent)})
    world = world_of(cloud, PRICES, *(cloud_vm(f"vm-{number}") for number in range(others)))

    with nullcontext() if is_allowed else pytest.raises(CloudLimitExceeded):
        check_creation(Transaction(world.state, world.ids, NOW), cloud, cloud_vm("new"))


@pytest.mark.parametrize(
    ("limit", "counted_gib", "further_gib", "is_sent"),
    [
        ("854", (10,), (40, 60), True),
        ("853.99", (10,), (40, 60), False),
        # The limit was lowered after the creation, or its first attempt, had passed it.
        ("1", (10,), (), True),
        ("1", (10, 40, 60), (40, 60), True),
    ],
)
def test_disks_of_an_image_must_fit_the_limit_once_before_the_request(
    limit: str, counted_gib: tuple[int, ...], further_gib: tuple[int, ...], is_sent: bool
) -> None:
    launch = Launch(image="ami-1", disks_gib=(10,), nics=())
    vm = cloud_vm("new", launch=launch, disks=disks(*counted_gib))
    world = world_of(replace(CLOUD, limits={"default": limit}), PRICES, vm)
    transaction = Transaction(world.state, world.ids, NOW)
    operation_id = open_request(transaction, CREATE, vm, Author("user"))

    with nullcontext() if is_sent else pytest.raises(CloudLimitExceeded):
        BeginRequest(operation_id=operation_id, image_disks=disks(*further_gib)).decide(transaction)
        assert transaction.vm(vm.id).cloud.disks == disks(10, *further_gib)
