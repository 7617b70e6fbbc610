"""Tests what the deletion of a network, image, pool, tenant or node means for deleted VMs."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.node.purges import PurgeBefore
from controlplane.commands.resources.pools import DeletePool
from controlplane.services.resources import deleted_dependents
from shared.errors import Unavailable
from shared.model import NicSpec, Node, NodeState
from shared.parts.attachments import DiskOrigin
from shared.records.deleted import Deleted
from shared.records.identity import Role
from shared.records.images import Image
from shared.records.pools import Pool
from tests.worlds.api.deleted import deleted_vm
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import SYSTEM, World
from tests.worlds.core.tables import DATES

PURGED = "1 deleted VM (web-1) would be purged"


@pytest.fixture
def world():
    world = World()
    world.join("n1")
    return world


def records(world, kind=Deleted):
    return [stored.record for stored in world.state.all_of(kind)]


def change(world, record, **changes):
    world.state.put(replace(record, **changes), world.state.revision)


def in_pool(world, count=1):
    """Make deleted VMs in the pool ``fast``."""
    change(world, Pool(id="pool-1", name="fast", directory="/srv/fast", **DATES))
    deleted = world.state.find(Deleted, deleted_vm(world))
    disks = (replace(deleted.vm.spec.disks[0], pool="fast"),)
    vm = replace(deleted.vm, spec=replace(deleted.vm.spec, disks=disks))
    for number in range(count):
        change(world, deleted, id=f"{deleted.id}{number or ''}", vm=vm)


async def notes(world, path, **headers):
    before = records(world)
    answer = await world.call(f"DELETE {path}?dry_run=true", **headers)
    assert records(world) == before
    return answer["notes"]


async def test_dry_runs_name_the_nics_that_an_undelete_would_leave_out(world):
    for name in ("front", "back"):
        await world.call("POST networks", {"name": name, "bridge": f"br-{name}"})
        await world.call("POST security-groups", {"name": name})
    deleted_vm(world, nics=(NicSpec(network="front", groups=("front",)),))

    for kind in ("networks", "security-groups"):
        assert await notes(world, f"{kind}/back") == []
        assert await notes(world, f"{kind}/front") == [
            "an undelete would leave out a NIC of 1 deleted VM (web-1)"
        ]


async def test_dry_runs_name_what_goes_with_a_tenant_or_node(world):
    tenant = await world.call("POST tenants", {"name": "acme"})
    deleted_vm(world, tenant=tenant["id"])
    assert await notes(world, "tenants/acme") == await notes(world, "nodes/n1") == [PURGED]

    change(world, *records(world, Node), state=NodeState.SILENT)
    assert "they stay" in (await notes(world, "nodes/n1"))[1]


async def test_owner_of_an_image_sees_only_the_number_of_other_tenants_vms(world):
    tenant = await world.call("POST tenants", {"name": "acme"})
    change(world, Image(id="image-1", name="base", **DATES))
    deleted_vm(world)
    deleted_vm(world, "secret", tenant["id"])
    for deleted in records(world):
        origins = (DiskOrigin(disk="root", image="image-1"),)
        change(world, deleted, vm=replace(deleted.vm, origins=origins))
    token = token_of(world, make_user(world, "ada", {"default": Role.OPERATOR}))

    stays = "its content would stay until the purge of"
    assert await notes(world, "images/base") == [f"{stays} 2 deleted VMs (secret, web-1)"]
    assert await notes(world, "images/base", authorization=f"Bearer {token}") == [
        f"{stays} 1 deleted VM (web-1) and 1 deleted VM or volume that you cannot see"
    ]


async def test_pool_stays_until_all_its_purges_have_ended(world, monkeypatch):
    monkeypatch.setattr(deleted_dependents, "PURGE_WAIT_S", 0)
    in_pool(world, 100)
    assert (await notes(world, "pools/fast"))[0].startswith("100 deleted VMs (web-1, ")
    await world.call("DELETE pools/fast", status=412, **{"if-match": '"1.1"'})
    with pytest.raises(Unavailable):
        world.apply(DeletePool(pool_id="pool-1", by=SYSTEM))
    assert not any(deleted.purge for deleted in records(world))

    assert world.apply(PurgeBefore(removal=DeletePool(pool_id="pool-1", by=SYSTEM)))
    assert 0 < 3 * sum(bool(deleted.purge) for deleted in records(world)) < 100
    refusal = await world.call("DELETE pools/fast", status=503)

    assert "100 to go" in refusal["detail"]
    assert all(deleted.purge for deleted in records(world))
    assert records(world, Pool)


async def test_deleting_a_pool_purges_nothing_that_is_unconfirmed_since_a_restore(world):
    in_pool(world)
    change(world, *records(world), epoch=0)

    await world.call("DELETE pools/fast")

    assert [(deleted.purge, deleted.lost_pools) for deleted in records(world)] == [
        (None, ("fast",))
    ]
    refusal = await world.call("POST deleted-vms/web-1/actions/undelete", {}, 404)
    assert "storage pool was removed" in refusal["detail"]
