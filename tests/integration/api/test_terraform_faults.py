"""Terraform against real replicas with simulated nodes: at scale, interrupted, one release back."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
import pytest

from shared.model import VmPhase
from tests import previous_release
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.replica_api import Api, until
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, World, new_world
from tests.worlds.integration.terraform import PROGRAMS, Terraform, environment
from tests.worlds.integration.two_replicas import follower

pytestmark = [pytest.mark.long, pytest.mark.etcd, pytest.mark.parametrize("program", PROGRAMS)]

VMS = """
resource "novacron_vm" "web" {
  count  = %d
  name   = "web-${count.index}"
  labels = { tier = "web" }
  spec = {
    vcpus      = 1
    memory_mib = 64
    boot       = { kernel = "tiny-kernel", initrd = "tiny-initrd" }
    disks      = [{ name = "root", size_gib = 1 }]
  }
}
"""
IMPORTS = """
import {
  for_each = { for number in range(50) : number => number }
  to       = novacron_vm.web[each.value]
  id       = "web-${each.value}"
}
"""


async def user(program: str, home: Path, world: World, count: int, *more: str) -> Terraform:
    """Return a user with ``count`` VMs in the configuration; ``more`` are further replicas."""
    login = environment(world.cell.files.ca_file, world.cell.token, world.replica.api_url, *more)
    terraform = await asyncio.to_thread(Terraform, program, home, login)
    terraform.write(VMS % count)
    return terraform


async def ids_of(api: Api) -> set[str]:
    return {vm.id for vm in await api.vms()}


async def await_vms(api: Api, count: int) -> None:
    async def exist() -> bool:
        return len(await api.vms()) >= count

    await until(exist, f"{count} VMs")


@asynccontextmanager
async def two_nodes(world: World, *replicas: str) -> AsyncIterator[None]:
    async with world.agent(WitnessNode("n1"), replicas), world.agent(WitnessNode("n2"), replicas):
        yield


async def test_fifty_vms_through_change_drift_import_and_destroy(
    program: str, world: World, tmp_path: Path
) -> None:
    terraform = await user(program, tmp_path, world, 50)

    def story() -> None:
        assert "50 to add" in terraform.run("plan", "-out=saved")
        assert "50 added" in terraform.run("apply", "saved")
        terraform.assert_no_changes()
        ids = terraform.ids()

        terraform.edit('tier = "web"', 'tier = "shop"')
        assert "0 added, 50 changed, 0 destroyed" in terraform.apply()

        terraform.novacron("vm", "label", "web-1", "web-2", "tier=other")
        terraform.novacron("vm", "set", "web-3", "--name", "renamed")
        terraform.novacron("vm", "rm", "web-4", "--yes")
        assert "1 added, 3 changed, 0 destroyed" in terraform.apply()
        terraform.assert_no_changes()
        assert len(ids - terraform.ids()) == 1

        ids = terraform.ids()
        (terraform.directory / "terraform.tfstate").unlink()
        (terraform.directory / "imports.tf").write_text(IMPORTS)
        assert "50 imported, 0 added, 0 changed, 0 destroyed" in terraform.apply()
        terraform.assert_no_changes()
        assert terraform.ids() == ids

    async with two_nodes(world):
        await asyncio.to_thread(story)
        await world.agrees()
        assert {
            (vm.labels["tier"], *world.starts_and_ends(vm.id)) for vm in await world.api.vms()
        } == {("shop", 1, 0)}
        assert "50 destroyed" in await asyncio.to_thread(terraform.run, "destroy", "-auto-approve")
        assert await world.api.vms() == ()


@pytest.mark.parametrize(
    ("number", "whole_group"),
    [(signal.SIGINT, True), (signal.SIGKILL, True), (signal.SIGKILL, False)],
    ids=["ctrl-c", "killed", "provider-orphaned"],
)
async def test_next_run_continues_with_the_same_vms(
    program: str, number: int, whole_group: bool, world: World, tmp_path: Path
) -> None:
    terraform = await user(program, tmp_path, world, 12)
    # Without a node, the first ten creations wait.
    process = terraform.start("apply", "-auto-approve")
    await await_vms(world.api, 10)
    (provider,) = psutil.Process(process.pid).children()
    (os.killpg if whole_group else os.kill)(process.pid, number)
    await asyncio.to_thread(terraform.finish, process, 1 if number == signal.SIGINT else -number)
    await until(lambda: asyncio.to_thread(has_ended, provider), "the end of the provider")
    first = await ids_of(world.api)
    if number == signal.SIGINT:
        assert terraform.ids() == first

    process = terraform.start("apply", "-auto-approve")
    await asyncio.sleep(8)
    assert process.poll() is None, "it waits for the VMs"
    async with two_nodes(world):
        assert "0 destroyed" in await asyncio.to_thread(terraform.finish, process, 0)
        assert {vm.status.phase for vm in await world.api.vms()} == {VmPhase.RUNNING}
        assert first < terraform.ids() == await ids_of(world.api)
        assert len(terraform.ids()) == 12
        await asyncio.to_thread(terraform.assert_no_changes)


def has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


async def test_apply_survives_the_loss_of_the_leader(program: str, tmp_path: Path) -> None:
    async with new_world(SHORT_LEASE) as world, follower(world) as (second, api):
        terraform = await user(program, tmp_path, world, 50, second.api_url)
        async with two_nodes(world, world.replica.agents_address, second.agents_address):
            process = terraform.start("apply", "-auto-approve")
            await await_vms(api, 12)
            world.replica.kill()
            assert len(await api.vms()) < 50, "the apply was in progress"

            assert "50 added" in await asyncio.to_thread(terraform.finish, process, 0)

            assert terraform.ids() == await ids_of(api)
            await asyncio.to_thread(terraform.assert_no_changes)


async def test_previous_release_is_managed(program: str, tmp_path: Path) -> None:
    old = previous_release.environment(previous_release.unpack(tmp_path))
    with (
        EtcdCluster() as etcd,
        Cell(etcd.endpoints) as cell,
        ReplicaProcess(cell, environment=old) as replica,
    ):
        async with Api(replica.api_url, cell, cell.token) as api:
            world = World(etcd, cell, replica, api)
            terraform = await user(program, tmp_path / "home", world, 2)
            async with world.agent(WitnessNode("n1")):
                await asyncio.to_thread(manage_previous_release, terraform)


def manage_previous_release(terraform: Terraform) -> None:
    assert "2 added" in terraform.apply()
    terraform.assert_no_changes()
    terraform.edit('tier = "web"', 'tier = "shop"')
    terraform.novacron("vm", "rm", "web-1", "--yes")
    assert "1 added, 1 changed" in terraform.apply()

    group = terraform.directory / "group.tf"
    group.write_text('resource "novacron_security_group" "web" { name = "web" }')
    terraform.edit("count  = 2", "count = 2\nexpiry = { for_s = 3600 }")
    assert "1 added, 2 changed" in terraform.apply()
    assert "3 destroyed" in terraform.run("destroy", "-auto-approve")
