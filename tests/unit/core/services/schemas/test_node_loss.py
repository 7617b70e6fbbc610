"""Tests the words about VMs whose node is silent or off, in the API and in the commands."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.vm.attempts import EndAttempt, NotePlacement
from controlplane.services.schemas.node_loss import node_loss
from shared.model import NodeState
from shared.parts.node_power import NodePower, PowerDevice
from tests.worlds.api.world import SYSTEM, World, new_vm
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, an_operation, listing
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.core.world import LEADER, CoreWorld

__all__ = ["api", "cell", "cli"]
WEB = "/api/v1/vms/web-1"
OFF_AT = "2026-11-20T11:00:00Z"
LOCAL = "its node n1 is off, and its disk root is only there; it starts when the node returns"


async def test_a_vm_says_what_is_known_of_its_node_and_the_command_that_helps() -> None:
    world = World()
    node_id = world.join("n1")
    async with world.client() as client:
        await client.post("/api/v1/vms", json=new_vm())
        (vm_id,) = world.state.vms
        world.run(vm_id, node_id)
        assert (await client.get(WEB)).json()["status"]["node_loss"] == ""

        world.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=SYSTEM))
        silent = await client.get(WEB)
        words = silent.json()["status"]["node_loss"]
        assert "has been unreachable since 2026-11-01 12:00 UTC; it is not confirmed" in words
        assert words.endswith("novacron node confirm-off n1")

        world.apply(ConfirmOff(node_id=node_id, by=SYSTEM))
        off = await client.get(WEB, headers={"If-None-Match": silent.headers["etag"]})
        assert off.status_code == 200
        assert off.json()["status"]["node_off_since"] is not None
        assert off.json()["status"]["node_loss"] == (
            "its node n1 has been off since 2026-11-01 12:00 UTC"
        )

        world.apply(EndAttempt(vm_id=vm_id, by=SYSTEM))
        world.apply(NotePlacement(vm_id=vm_id, message=LOCAL))
        assert (await client.get(WEB)).json()["status"]["node_loss"] == LOCAL


def test_power_devices_that_have_not_proven_it_are_named() -> None:
    world = CoreWorld()
    vm = world.vm(world.running())
    world.apply(SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER))
    device = PowerDevice(agent="fence_ipmilan", address="192.0.2.9")
    node = replace(world.node(), power=NodePower(devices=(device,)))
    assert "Its power devices should fence it" in node_loss(vm, node)
    assert node_loss(vm, None) == ""


def test_a_list_tells_waiting_vms_from_others(cli: Cli, api: FakeApi) -> None:
    since = {"node_silent_since": OFF_AT, "node_off_since": OFF_AT, "node_loss": LOCAL}
    waiting = a_vm(phase="Starting", **since)
    api.on("GET", "vms", listing(waiting, a_vm("b", phase="Stopped", **since)))
    api.on("GET", "vms/web-1", waiting)
    api.on("GET", "vms/web-1/placement", {"candidates": []})

    assert cli.run("vm", "ls") == 0
    assert "Waiting, node off" in cli.stdout
    assert "Stopped, node off" in cli.stdout
    for command in (("vm", "show"), ("vm", "explain")):
        assert cli.run(*command, "web-1") == 0
        assert LOCAL[1:] in cli.stdout


def test_the_wish_for_a_lost_node_is_an_option(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "vms", an_operation())
    api.on("POST", "templates", {"id": "template-1", "name": "db"})
    assert cli.run("vm", "create", "db-1", "--on-node-loss", "wait", "--no-wait") == 0
    assert cli.run("template", "create", "db", "--on-node-loss", "wait") == 0
    for sent in api.sent("POST"):
        assert sent.json()["spec"] == {"ha": {"on_node_loss": "wait"}}
