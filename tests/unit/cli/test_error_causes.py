"""Refusals name their cause and what to do, where another cause would come to mind first."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.cli.core.errors import place_of
from controlplane.commands.node.nodes import SetNodeState
from controlplane.services.schemas.pool_stalls import describe_stall
from sdk.connection import Endpoint
from sdk.replicas import Replicas
from shared.model import NodeState
from shared.parts.node_faults import NodeFault, NodeFaultKind
from tests.worlds.api.world import BORN, SYSTEM, World, new_vm
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]
VMS = "/api/v1/vms"
WEB = f"{VMS}/web-1"


async def test_a_vm_of_a_silent_node_is_not_shown_as_if_it_were_seen() -> None:
    world = World()
    node_id = world.join("n1")
    async with world.client() as client:
        await client.post(VMS, json=new_vm())
        (vm_id,) = world.state.vms
        world.run(vm_id, node_id)
        heard = await client.get(WEB)
        world.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=SYSTEM))
        silent = await client.get(WEB, headers={"If-None-Match": heard.headers["etag"]})
        assert (heard.json()["status"]["node_silent_since"], silent.status_code) == (None, 200)
        assert silent.json()["status"]["node_silent_since"] is not None
        assert silent.json()["status"]["phase"] == "Running"
        # The record is the same: what was seen of it may be changed.
        seen = {"If-Match": silent.headers["etag"]}
        assert (await client.patch(WEB, json={"labels": {}}, headers=seen)).status_code == 200


async def test_a_vm_whose_libvirt_is_silent_is_shown_like_one_of_a_silent_node() -> None:
    world = World()
    node_id = world.join("n1")
    async with world.client() as client:
        await client.post(VMS, json=new_vm())
        (vm_id,) = world.state.vms
        world.run(vm_id, node_id)
        node = world.state.nodes[node_id].record
        fault = NodeFault(kind=NodeFaultKind.LIBVIRT_SILENT, why="silent", since=BORN)
        world.state.put(replace(node, faults=(fault,)), world.state.revision + 1)
        vm = (await client.get(WEB)).json()
        assert vm["status"]["node_silent_since"] == f"{BORN:%Y-%m-%dT%H:%M:%SZ}"
        assert "systemctl status libvirtd" in vm["status"]["node_loss"]
        assert vm["status"]["phase"] == "Running", "so that it can be stopped"
        row = (await client.get(f"{VMS}?view=row")).json()["items"][0]
        assert row["node_silent_since"] == vm["status"]["node_silent_since"]
        (node_row,) = (await client.get("/api/v1/nodes?view=row")).json()["items"]
        assert (node_row["state"], node_row["faults"][0]["kind"]) == ("ready", "libvirt_silent")
        assert (await client.post(f"{WEB}/actions/stop")).status_code == 202


def test_the_commands_say_that_a_node_cannot_run_guests(cli: Cli, api: FakeApi) -> None:
    fault = {"kind": "libvirt_silent", "why": "libvirt does not answer", "since": None}
    api.on("GET", "nodes", listing({"id": "node-1", "state": "ready", "faults": [fault]}))
    assert cli.run("node", "ls") == 0
    assert "ready, libvirt unreachable" in cli.stdout


def test_vm_ls_names_a_stalled_pool(cli: Cli, api: FakeApi) -> None:
    fault = {"code": "pool_stalled", "detail": describe_stall("fast", "unresponsive")}
    api.on("GET", "vms", listing(a_vm(fault=fault)))
    assert cli.run("vm", "ls") == 0
    assert "Running, pool fast does not respond  " in cli.stdout


def test_the_command_says_that_a_node_is_silent(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms", listing(a_vm(node_silent_since="2026-11-20T11:00:00Z")))
    assert cli.run("vm", "ls") == 0
    assert "Running, node unreachable" in cli.stdout


async def test_name_of_a_vm_that_is_being_deleted_is_refused_with_the_cause() -> None:
    world = World()
    node_id = world.join("n1")
    async with world.client() as client:
        await client.post(VMS, json=new_vm())
        (vm_id,) = world.state.vms
        world.run(vm_id, node_id)
        await client.delete(WEB)
        refused = (await client.post(VMS, json=new_vm())).json()
    assert refused["code"] == "name_taken"
    assert (
        "a VM that is being deleted: try again when the deletion has finished" in refused["detail"]
    )


async def test_a_weak_etag_is_named() -> None:
    world = World()
    world.join("n1")
    async with world.client() as client:
        etag = (await client.post(VMS, json=new_vm())) and (await client.get(WEB)).headers["etag"]
        refused = await client.delete(WEB, headers={"If-Match": f"W/{etag}"})
    assert refused.status_code == 412
    assert "send the ETag without it" in refused.json()["detail"]


@pytest.mark.parametrize(
    ("code", "hint"),
    [(9, "set the clock"), (10, "check the clock"), (18, "log in with this cluster's CA")],
)
def test_a_clock_that_is_wrong_is_what_is_told(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, code: int, hint: str
) -> None:
    def refuse(self: Replicas, endpoint: Endpoint) -> None:
        error = ssl.SSLCertVerificationError("no")
        error.verify_code, error.verify_message = code, "certificate is not yet valid"
        raise error

    monkeypatch.setattr(Replicas, "_connect", refuse)
    assert cli.run("vm", "ls") == 5
    assert hint in cli.stderr


def test_an_empty_file_is_no_image(cli: Cli, api: FakeApi, tmp_path: Path) -> None:
    (tmp_path / "disk.qcow2").touch()
    assert cli.run("image", "upload", "a", str(tmp_path / "disk.qcow2")) == 2
    assert "is empty" in cli.stderr
    assert api.requests == []


def test_a_refusal_names_nodes_and_no_paths() -> None:
    assert [place_of(each) for each in ("/nodes/n2", "/spec/vcpus", "")] == [
        *("node n2", "/spec/vcpus", "/"),
    ]
