"""Tests that a write is refused only on current memory, and is never applied twice."""

from __future__ import annotations

from typing import Any, cast

import pytest
from msgspec.structs import replace

from controlplane.commands.preconditions import Decided
from controlplane.commands.read_barrier import ReadBarrier
from controlplane.commands.transaction import Command
from controlplane.commands.vm.vm_patch import ChangeVm
from controlplane.commands.vm.vms import CreateVm, DeleteVm
from controlplane.services.context import Execute
from shared.errors import NoLeader, NovacronError, OutcomeUnknown
from shared.model import DEFAULT_TENANT
from tests.worlds.api.world import SYSTEM, World, new_vm
from tests.worlds.commands.preconditions import Follower
from tests.worlds.core.world import spec

VM = "/api/v1/vms/web-1"
LABELS = {"labels": {"count": "1"}}
MERGE = {"content-type": "application/merge-patch+json"}


def make_vm(world: World) -> None:
    world.apply(CreateVm(name="web-1", tenant=DEFAULT_TENANT, labels={}, spec=spec(), by=SYSTEM))


def nothing(world: World) -> None:
    pass


def failing(error: NovacronError) -> Execute:
    async def submit(command: Command[Any]) -> Any:
        raise error

    return cast(Execute, submit)


async def test_write_finds_a_vm_that_this_replica_has_not_seen_yet() -> None:
    world = Follower(make_vm)
    async with world.client() as client:
        answer = await client.patch(VM, json=LABELS, headers=MERGE)
    assert answer.status_code == 200
    assert answer.json()["labels"] == {"count": "1"}
    assert world.kinds() == [ReadBarrier, ChangeVm]


async def test_write_with_if_match_star_finds_a_vm_that_was_not_seen_yet() -> None:
    world = Follower(make_vm)
    async with world.client() as client:
        answer = await client.delete(VM, headers={"If-Match": "*"})
    assert answer.status_code == 202
    assert world.kinds() == [ReadBarrier, DeleteVm]


async def test_a_node_that_has_just_joined_has_what_a_vm_needs() -> None:
    world = Follower(lambda world: world.join("n2"))
    world.join("n1", pools=())
    body = new_vm(disks=[{"name": "root", "size_gib": 1}])
    async with world.client() as client:
        answer = await client.post("/api/v1/vms", json=body)
    assert answer.status_code == 202, answer.text
    assert world.kinds() == [ReadBarrier, CreateVm]


async def test_a_name_that_another_vm_has_by_now_is_looked_up_again() -> None:
    def replace_vm(world: World) -> None:
        old = world.state.vm_id_by_name(DEFAULT_TENANT, "web-1")
        assert old is not None
        world.apply(DeleteVm(vm_id=old, by=SYSTEM))
        assert world.state.vms == {}
        make_vm(world)

    world = Follower(replace_vm)
    make_vm(world)
    async with world.client() as client:
        answer = await client.patch(VM, json=LABELS, headers=MERGE)
    assert answer.status_code == 200, answer.text
    assert world.kinds() == [ChangeVm, ReadBarrier, ChangeVm]


async def test_write_to_a_missing_vm_is_refused_after_one_read_barrier() -> None:
    world = Follower(nothing)
    async with world.client() as client:
        answer = await client.patch(VM, json=LABELS, headers=MERGE)
    assert (answer.status_code, answer.json()["code"]) == (404, "not_found")
    assert world.kinds() == [ReadBarrier]


@pytest.mark.parametrize("error", [NoLeader("nobody leads"), OutcomeUnknown("no answer")])
async def test_write_is_retryable_while_the_read_barrier_fails(error: NovacronError) -> None:
    world = World()
    world.context = replace(world.context, execute=failing(error))
    async with world.client() as client:
        answer = await client.patch(VM, json=LABELS, headers=MERGE)
    assert answer.status_code == 503
    assert answer.json()["retryable"]
    assert answer.json()["code"] != "outcome_unknown"


async def test_a_change_that_was_made_is_not_made_again() -> None:
    world = Follower(nothing)
    make_vm(world)
    commit = world.submit

    async def deleted_at_once(command: Command[Any]) -> Any:
        done = await commit(command)
        assert isinstance(done, Decided)
        world.apply(DeleteVm(vm_id=done.result, by=SYSTEM))
        return done

    world.context = replace(world.context, execute=cast(Execute, deleted_at_once))
    async with world.client() as client:
        answer = await client.patch(VM, json=LABELS, headers=MERGE)
    assert (answer.status_code, answer.json()["code"]) == (404, "deleted_since")
    assert world.kinds() == [ChangeVm]
