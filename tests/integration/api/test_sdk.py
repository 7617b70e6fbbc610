"""Tests the Python SDK against real replicas, also of the previous release."""

from __future__ import annotations

import asyncio
import http.client
import inspect
import subprocess
import sys
import threading
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest

import sdk
from controlplane.registry import ROUTES
from sdk import Client, inputs, replicas
from sdk.connection import read_body
from tests import previous_release
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, World, new_world
from tests.reference.sdk_names import name_of
from tests.worlds.integration.two_replicas import follower

pytestmark = pytest.mark.etcd

SMALL = inputs.SpecParts(
    vcpus=1,
    memory_mib=64,
    boot=inputs.BootPatch(kernel="tiny-kernel", initrd="tiny-initrd"),
    disks=[inputs.NewDisk(name="root", size_gib=1)],
)


def client_of(*servers: ReplicaProcess) -> Client:
    cell = servers[0].cell
    return Client([server.api_url for server in servers], cell.token, ca=cell.files.ca_file)


async def test_a_vm_from_its_creation_to_its_deletion(shared_world: World) -> None:
    def use(client: Client) -> None:
        assert client.vms.plan_create(name="web", spec=SMALL).vms[0].action == "create"
        assert client.vms.list() == ()
        assert client.vms.create(name="web", spec=SMALL).state == "succeeded"
        seen = client.vms.get("web")
        assert seen.status.phase == "Running"
        assert client.vms.update("web", labels={"tier": "web"}).labels == {"tier": "web"}
        with pytest.raises(sdk.ApiError, match="precondition_failed"):
            client.vms.update("web", protected=True, if_match=seen.revision)
        assert [row.name for row in client.vms.list_rows(label="tier=web")] == ["web"]
        client.vms.stop("web")
        client.vms.delete("web")
        assert client.vms.list() == ()
        with pytest.raises(sdk.ApiError, match="/spec/vcpus: must be at least 1"):
            client.vms.create(name="web", spec=inputs.SpecParts(vcpus=0, memory_mib=64))

    async with shared_world.agent(WitnessNode("n1")):
        with client_of(shared_world.replica) as client:
            await asyncio.to_thread(use, client)


def test_an_image_is_created_and_uploaded(module_replica: ReplicaProcess, tmp_path: Path) -> None:
    (tmp_path / "disk.raw").write_bytes(bytes(1024 * 1024))
    with client_of(module_replica) as client:
        client.images.create(name="disk")
        assert (
            client.images.upload("disk", tmp_path / "disk.raw", timeout_s=30).state == "succeeded"
        )


def test_every_read_without_arguments_is_decoded(module_replica: ReplicaProcess) -> None:
    routes = [route for route in ROUTES if route.method == "GET" and "{" not in route.path]
    refused = {}
    with client_of(module_replica) as client:
        client.flavors.create(name="audited", vcpus=1, memory_mib=64)  # so that no export is empty
        for resource, name in map(name_of, routes):
            try:
                result = getattr(getattr(client, resource), name)()
                if inspect.isgenerator(result):
                    assert b"".join(result)
            except sdk.ApiError as error:
                refused[f"{resource}.{name}"] = error.problem.code

    # This cluster is neither a hub nor one of its cells.
    lists = (f"list_{kind}" for kind in ("alerts", "events", "nodes", "operations", "vms"))
    expected = {f"federation.{name}": "not_found" for name in ("get_index", "get_summary", *lists)}
    # Nor was it ever restored.
    expected |= {f"cluster.get_restore_review{part}": "not_found" for part in ("", "_files")}
    expected["capacity.get_loss"] = "validation"  # It needs a node or a label.
    assert refused == expected | {"federation.get_membership": "state_conflict"}


SHARED_CLIENT = """
import multiprocessing, sys
from concurrent.futures import ThreadPoolExecutor
from sdk import Client

def create_and_read(number):
    client.flavors.create(name=f"size-{number}", vcpus=number, memory_mib=64)
    return client.flavors.get(f"size-{number}").vcpus

with Client([sys.argv[1]], input(), ca=sys.argv[2]) as client:
    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(create_and_read, range(1, 41))) == list(range(1, 41))
    child = multiprocessing.get_context("fork").Process(target=create_and_read, args=(41,))
    child.start()
    child.join()
    # Without a retry, which would hide a TLS session that the child has used up.
    print(client.transport.request("GET", "/flavors/size-41", attempts=1).status)
"""


def test_threads_and_forked_processes_share_a_client(module_replica: ReplicaProcess) -> None:
    """In a program of its own: this process has gRPC's threads, which can crash a forked child."""
    cell = module_replica.cell
    ran = subprocess.run(
        [sys.executable, "-c", SHARED_CLIENT, module_replica.api_url, cell.files.ca_file],
        input=cell.token,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ran.stdout, ran.stderr) == ("200\n", "")


def test_a_connection_that_the_replica_has_closed_is_not_used(
    module_replica: ReplicaProcess,
) -> None:
    with client_of(module_replica) as client:
        client.me.get()
        module_replica.kill()
        module_replica.restart()
        assert client.transport.request("GET", "/me", attempts=1).status == 200


async def test_the_leader_is_killed_during_a_write_and_an_event_stream(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def use(client: Client, leader: ReplicaProcess) -> None:
        def lose_response(response: http.client.HTTPResponse, at_most_bytes: int) -> bytes:
            """The write is committed, and the leader dies before the client has the response."""
            monkeypatch.setattr(replicas, "read_body", read_body)
            leader.kill()
            raise ConnectionResetError

        with closing(client.events.follow(kind="flavor.*")) as events:
            client.flavors.create(name="before", vcpus=1, memory_mib=64)
            assert next(events).object_name == "before"
            monkeypatch.setattr(replicas, "read_body", lose_response)
            # Without the same idempotency key, the repetition would fail with name_taken.
            client.flavors.create(name="during", vcpus=1, memory_mib=64)
            assert leader.process.poll() is not None
            client.flavors.create(name="after", vcpus=1, memory_mib=64)
            assert [event.object_name for event in islice(events, 2)] == ["during", "after"]
        assert len(client.flavors.list()) == 3

    async with new_world(SHORT_LEASE) as world, follower(world) as (second, _):
        with client_of(world.replica, second) as client:
            await asyncio.to_thread(use, client, world.replica)


async def test_an_operation_is_awaited_although_the_leader_dies_with_the_request() -> None:
    async with new_world(SHORT_LEASE) as world, follower(world) as (second, _):
        addresses = (second.agents_address, world.replica.agents_address)
        async with world.agent(WitnessNode("n1"), addresses):
            with client_of(world.replica, second) as client:
                client.me.get()
                world.replica.stop()
                killer = threading.Timer(0.5, world.replica.kill)
                killer.start()
                created = await asyncio.to_thread(client.vms.create, name="web", spec=SMALL)
                killer.join()

                assert created.state == "succeeded"
                assert [vm.status.phase for vm in client.vms.list()] == ["Running"]


def test_the_previous_release_works(tmp_path: Path) -> None:
    environment = previous_release.environment(previous_release.unpack(tmp_path))
    with (
        EtcdCluster() as etcd,
        Cell(etcd.endpoints) as cell,
        ReplicaProcess(cell, environment=environment) as replica,
        client_of(replica) as client,
    ):
        client.flavors.create(name="small", vcpus=1, memory_mib=64)
        client.vms.create(name="web", spec=SMALL, wait=False)
        assert [vm.name for vm in client.vms.list()] == ["web"]
        assert client.vm_groups.list() == ()
