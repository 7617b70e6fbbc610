"""A tenant's operator cannot take the address of another machine on a bridge."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shared.model import Node
from shared.parts.attachments import BridgeFacts
from shared.records.identity import Role
from shared.records.networks import Network
from tests.worlds.api.tenant_world import OVN, make_user, token_of
from tests.worlds.api.world import SPEC
from tests.worlds.features.api_restores import Cell

RANGE = {"subnet": "10.0.4.0/24", "first": "10.0.4.100", "last": "10.0.4.200"}
INSIDE, OUTSIDE, OF_NODE = "10.0.4.120", "10.0.4.7", "10.0.4.101"
RED = {"x-novacron-tenant": "red"}


@pytest.fixture
async def world():
    made = Cell()
    made.limit_requests()
    await made.fill()
    made.join("n3", bridges=(BridgeFacts(name="br0"),), addresses=(OF_NODE,))
    made.red = (await made.call("POST tenants", {"name": "red"}))["id"]
    await made.call("POST networks", {"name": "lan", "bridge": "br0", **RANGE})
    return made


def operator_of(world, place):
    token = token_of(world, make_user(world, "ada", {place: Role.OPERATOR}))
    return {"authorization": f"Bearer {token}"}


def vm_with(*addresses):
    nics = [{"network": "lan", "address": address} for address in addresses]
    return {"name": "app", "spec": {**SPEC, "power": "stopped", "nics": nics}}


async def is_allowed(world, request, body, **headers):
    async with world.client() as client:
        answer = await client.post(f"/api/v1/{request}", json=body, headers=headers)
    assert answer.is_success or "outside the range" in answer.text, answer.text
    return answer.is_success


@pytest.mark.parametrize(
    ("place", "tenant", "address", "expected"),
    [
        ("red", "red", INSIDE, True),
        ("red", "red", OUTSIDE, False),
        ("", "red", OUTSIDE, True),
        ("default", "default", OUTSIDE, True),
    ],
)
async def test_address_outside_the_range_needs_a_cluster_wide_role(
    world, place, tenant, address, expected
):
    login = operator_of(world, world.red if place == "red" else place)
    login["x-novacron-tenant"] = tenant
    await world.call("POST vms", {**vm_with(), "name": "other"}, **login)

    for request, body in (
        ("vms?dry_run=true", vm_with(address)),
        ("vms/other/nics?dry_run=true", {"network": "lan", "address": address}),
        ("vms", vm_with(address)),
    ):
        assert await is_allowed(world, request, body, **login) is expected


@pytest.mark.parametrize(("address", "expected"), [(OUTSIDE, True), ("10.0.4.8", False)])
async def test_restore_may_only_keep_such_an_address(world, address, expected):
    vm = world.vm(world.vm_id)
    ports = (replace(vm.ports[0], address=f"{OUTSIDE}/24"),)
    world.state.put(replace(vm, tenant=world.red, ports=ports), world.state.revision)
    series = world.back_up()
    for record in (series, vm):
        world.state.put(record, world.state.revision)

    request = f"backups/{series.backups[0].id}/actions/restore"
    order = {"name": "copy", "spec": {"nics": vm_with(address)["spec"]["nics"]}}
    login = operator_of(world, world.red) | RED
    assert await is_allowed(world, request, order, **login) is expected


@pytest.mark.parametrize(
    ("nic", "refused"),
    [
        ({"address": OF_NODE}, "address of a node"),
        ({"virtual_ips": [OF_NODE]}, "address of a node"),
        ({"mac": "3C-EC-EF-00-00-01"}, "manufacturer's prefix"),
        ({"mac": "52:54:00:00:00:01"}, ""),
    ],
)
async def test_nodes_address_and_a_physical_mac_are_refused(world, nic, refused):
    order = vm_with()
    order["spec"]["nics"] = [{"network": "lan", **nic}]
    async with world.client() as client:
        headers = operator_of(world, world.red) | RED
        answer = await client.post("/api/v1/vms", json=order, headers=headers)

    assert (answer.is_success, refused in answer.text) == (not refused, True), answer.text


@pytest.mark.parametrize("tenant", ["red", "default"])
async def test_a_nodes_address_is_never_assigned(world, tenant):
    async def assigned(name, count):
        order = {**vm_with(*[None] * count), "name": name}
        created = await world.call("POST vms", order, **{"x-novacron-tenant": tenant})
        return [port.address.partition("/")[0] for port in world.vm(created["target"]).ports]

    assert await assigned("app", 2) == ["10.0.4.100", "10.0.4.102"]

    node = world.state.named(Node, "n3")
    moved = replace(node, inventory=replace(node.inventory, addresses=("10.0.4.103",)))
    world.state.put(moved, world.state.revision)
    assert await assigned("db", 2) == [OF_NODE, "10.0.4.104"]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("vms", {**vm_with(OUTSIDE), "name": "new"}),
        ("vms/app/nics", {"network": "lan", "address": OUTSIDE}),
    ],
)
async def test_overlay_that_is_deleted_meanwhile_opens_no_bridge(world, path, body):
    world.join("n4", ovn=OVN)
    overlay = {"name": "own", "overlay": True, "subnet": RANGE["subnet"]}
    network = world.state.find(Network, (await world.call("POST networks", overlay, **RED))["id"])
    world.state.put(replace(network, name="lan"), world.state.revision)
    await world.call("POST vms", vm_with(), **RED)
    execute = world.context.execute

    async def after_the_deletion(*arguments, **options):
        if OUTSIDE in repr(arguments):
            world.state.remove(Network, network.id)
        return await execute(*arguments, **options)

    world.context = replace(world.context, execute=after_the_deletion)
    login = operator_of(world, world.red) | RED
    assert "outside the range" in str(await world.call(f"POST {path}", body, 422, **login))
