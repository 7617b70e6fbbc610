"""Tests adoption over the API and the command line: previewed, adopted, managed, released."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.commands.node.nodes import ReportInventory, SetNodeState
from controlplane.commands.vm.reports import ObserveVm
from shared.messages.protocol import VmReport
from shared.model import DEFAULT_TENANT, NodeState, ObservedPower
from shared.records.identity import Role
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import SYSTEM, World, inventory
from tests.worlds.commands.adoption import ODD, WEB
from tests.worlds.commands.adoption_commands import domain

TIED = domain(name="db", uuid="db", ties=("its disk vdb is of type block",), nics=())


@pytest.fixture
def world() -> World:
    world = World()
    world.join("n1")
    world.foreign_domains = (TIED, ODD, WEB)
    return world


async def call(world: World, method: str, path: str, body: Any = None) -> Any:
    async with world.client() as client:
        answer = await client.request(method, f"/api/v1/{path}", json=body)
        return answer.status_code, answer.json()


def hear(world: World, name: str, **fields: Any) -> None:
    """Make a VM's node report the state that its orders ask for."""
    vm_id = world.state.vm_id_by_name("default", name)
    assert vm_id is not None
    vm = world.state.vms[vm_id].record
    assert vm.status.node is not None
    report = VmReport(
        vm_id=vm_id,
        generation=vm.status.generation,
        power=ObservedPower.RUNNING,
        permit_used=True,
        **fields,
    )
    world.apply(ObserveVm(node_id=vm.status.node, report=report, by=SYSTEM))


def report_domains(world: World) -> None:
    """Make the node report the names of its foreign domains."""
    node_id = world.state.node_id_by_name("n1")
    assert node_id is not None
    names = tuple(each.name for each in world.foreign_domains)
    world.apply(ReportInventory(node_id=node_id, inventory=inventory(), foreign_domains=names))


async def test_foreign_domains_are_listed_without_changing_records(world: World) -> None:
    revision = world.state.revision
    status, found = await call(world, "GET", "nodes/n1/foreign-domains")
    assert (status, world.state.revision) == (200, revision)
    domains = {each["name"]: each for each in found["items"]}
    assert domains["db"]["ties"] == ["its disk vdb is of type block"]
    assert domains["odd"]["refused"] == "it is transient"
    assert "network create NAME --bridge br0" in domains["web"]["ties"][0]
    assert domains["web"]["spec"]["memory_mib"] == 64


async def test_a_domain_is_adopted_managed_and_released(world: World) -> None:
    status, operation = await call(world, "POST", "nodes/n1/actions/adopt", {"domain": "web"})
    assert (status, operation["state"], operation["kind"]) == (202, "succeeded", "vm.adopt")
    _, vm = await call(world, "GET", "vms/web")
    assert (vm["status"]["phase"], vm["adoption"]["stage"]) == ("Running", "watched")
    _, left = await call(world, "GET", "nodes/n1/foreign-domains")
    assert [each["name"] for each in left["items"]] == ["db", "odd"]
    _, refused = await call(world, "POST", "vms/web/actions/stop")
    assert refused["code"] == "state_conflict"
    for method, path in (("GET", "vms/web/guest"), ("GET", "vms/web/screenshot")):
        _, refused = await call(world, method, path)
        assert "only watches" in refused["detail"]
    _, operation = await call(world, "POST", "vms/web/actions/manage")
    assert (operation["state"], operation["phase"]) == ("running", "mark")
    hear(world, "web")
    _, operation = await call(world, "GET", f"operations/{operation['id']}")
    assert operation["state"] == "succeeded"
    await call(world, "POST", "vms/web/actions/release")
    hear(world, "web", removed=True)
    assert (await call(world, "GET", "vms/web"))[0] == 404


async def test_adopting_can_manage_at_once(world: World) -> None:
    body = {"domain": "db", "manage": True}
    _, operation = await call(world, "POST", "nodes/n1/actions/adopt", body)
    assert operation["state"] == "running"
    hear(world, "db")
    _, vm = await call(world, "GET", "vms/db")
    assert vm["adoption"] == {
        "stage": "managed",
        "ties": ["its disk vdb is of type block"],
        "settings": [],
        "notes": [],
        "autostart": False,
        "created": False,
    }


@pytest.mark.parametrize(
    ("name", "status", "word"),
    [("odd", 409, "it is transient"), ("nobody", 404, "no domain 'nobody'")],
)
async def test_adopting_an_unfit_domain_is_refused_with_the_reason(
    world: World, name: str, status: int, word: str
) -> None:
    refused = await call(world, "POST", "nodes/n1/actions/adopt", {"domain": name})
    assert (refused[0], word in refused[1]["detail"]) == (status, True)
    assert not world.state.vms


async def test_a_node_that_is_away_cannot_be_asked(world: World) -> None:
    node_id = world.state.node_id_by_name("n1")
    assert node_id is not None
    world.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=SYSTEM))
    assert (await call(world, "GET", "nodes/n1/foreign-domains"))[0] == 503


async def test_missing_vm_names_the_adopt_command_only_to_users_who_see_nodes(world: World) -> None:
    status, missing = await call(world, "GET", "vms/web")
    assert (status, missing["detail"]) == (404, "there is no VM 'web'")
    report_domains(world)
    status, missing = await call(world, "GET", "vms/web")
    assert (status, "novacron node adopt n1 web" in missing["detail"]) == (404, True)
    member = token_of(world, make_user(world, "ada", {DEFAULT_TENANT: Role.OPERATOR}))
    async with world.client(token=member) as client:
        answer = await client.get("/api/v1/vms/web")
    assert answer.json()["detail"] == "there is no VM 'web'"


async def test_only_a_cluster_wide_operator_releases_an_adopted_vm(world: World) -> None:
    await call(world, "POST", "nodes/n1/actions/adopt", {"domain": "web"})
    member = token_of(world, make_user(world, "ada", {DEFAULT_TENANT: Role.OPERATOR}))
    async with world.client(token=member) as client:
        answer = await client.post("/api/v1/vms/web/actions/release")
    assert "nodes:write" in answer.json()["detail"]


async def test_a_node_does_not_call_an_adopted_domain_a_stranger(world: World) -> None:
    await call(world, "POST", "nodes/n1/actions/adopt", {"domain": "web"})
    report_domains(world)
    _, node = await call(world, "GET", "nodes/n1")
    assert node["foreign_domains"] == ["db", "odd"]
