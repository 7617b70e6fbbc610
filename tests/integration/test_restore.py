"""A real replica loses its real etcd: `novacron cluster backup` and `restore`, end to end."""

from __future__ import annotations

import sqlite3
import stat
from contextlib import AsyncExitStack, closing
from pathlib import Path

import msgspec
import pytest

from controlplane.cli.core.errors import Exit
from controlplane.services.schemas.cluster_views import ClusterView
from controlplane.services.schemas.views import EventList
from controlplane.startup.replica_files import history_file
from shared.model import NodeState, VmPhase
from tests.integration.replica_api import BASE, until
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, World, new_world
from tests.worlds.api.logins import PASSWORD
from tests.worlds.integration.restore import Ran, another_etcd, novacron, restore

pytestmark = pytest.mark.etcd

DISK = [{"name": "root", "size_gib": 1}]


async def recovered(world: World) -> ClusterView:
    async def look() -> ClusterView | None:
        seen = await world.api.get(ClusterView, "/cluster")
        done = seen.restore is not None and not seen.restore.recovering
        return seen if done else None

    return await until(look, "the end of the recovery")


async def test_a_lost_etcd_is_restored_while_guests_run_on(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        world = await stack.enter_async_context(new_world(SHORT_LEASE))
        nodes = [WitnessNode("n1"), WitnessNode("n2")]
        for node in nodes:
            await stack.enter_async_context(world.agent(node, telemetry=False))
        for name in ("stays", "goes"):
            await world.api.done(await world.api.create(name, disks=DISK))
        backup = tmp_path / "cell.backup"
        stolen = await service_key(world)
        await world.api.send("POST", f"{BASE}/users", {"name": "ada", "password": PASSWORD})
        assert await logs_in(world, PASSWORD)
        web = {"name": "web", "allow": ["tcp:22", "tcp:80"]}
        await world.api.send("POST", f"{BASE}/security-groups", web)

        taken = await novacron(world, "cluster", "backup", str(backup))
        assert (taken.code, taken.out) == (0, f"{backup}\n"), taken
        assert "not included" in taken.errors
        assert stat.S_IMODE(backup.stat().st_mode) == 0o600

        await world.api.send("PATCH", f"{BASE}/security-groups/web", {"remove": ["tcp:22"]})
        password = {"password": PASSWORD * 2}
        await world.api.send("POST", f"{BASE}/users/ada/actions/set-password", password)
        await world.api.done(await world.api.delete("goes", purge=True))
        new = await world.api.done(await world.api.create("new", disks=DISK))
        assert (await novacron(world, "vm", "ls", token=stolen["token"])).code == 0
        await world.api.send("DELETE", f"{BASE}/api-keys/{stolen['id']}")
        before = {node.name: node.generations() for node in nodes}
        await refused_while_a_replica_runs(world, backup)

        assert world.replica.terminate() == 0
        await stack.enter_async_context(another_etcd(world))
        await refused_when_damaged(world, backup)
        assert "revoked again" not in (await restore(world, backup, "--undo-revocations")).errors
        first = await restore(world, backup, "--yes")
        revoked = first.errors.partition("revoked again: ")[2].partition(". ")[0]
        assert sorted(revoked.split(", ")) == [
            "api key stolen",
            "rights of user ada",
            "rules of security group web of tenant default",
        ]
        assert "vm.delete (1)" in first.errors
        assert "user ada (the old password is deleted" in first.errors
        assert first.code == 0, first
        assert "no VM is started, placed or moved until" in first.errors
        done = await restored_once_more(world, backup)
        assert int(done.out) > int(first.out)
        world.replica.restart()
        seen = await recovered(world)
        assert seen.epoch == int(done.out)
        assert seen.restore is not None
        assert (seen.restore.unproven, seen.restore.unrecorded) == (0, 1)

        assert {node.name: node.generations() for node in nodes} == before
        assert sum(node.ends[new.target] for node in nodes) == 0
        await world.vm_is("stays", VmPhase.RUNNING)
        assert (await world.vm_is("goes", VmPhase.STOPPED)).status.conditions
        for node in nodes:
            await world.node_is(node, NodeState.READY)
        assert {vm.name for vm in await world.api.vms()} == {"stays", "goes"}
        status = await novacron(world, "cluster", "status")
        assert "1 VM is without a record" in status.out
        assert (await novacron(world, "vm", "ls", token=stolen["token"])).code == Exit.AUTH
        group = await world.api.send("GET", f"{BASE}/security-groups/web")
        assert group.json()["allow"] == ["tcp:80"]
        assert not await logs_in(world, PASSWORD)
        await world.api.send("POST", f"{BASE}/users/ada/actions/set-password", password)
        assert await logs_in(world, PASSWORD * 2)
        await history_goes_on(world)
        await world.api.done(await world.api.create("later", disks=DISK))


async def test_an_undo_of_revocations_outlasts_the_next_restore(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        world = await stack.enter_async_context(new_world(SHORT_LEASE))
        key, backup = await service_key(world), tmp_path / "cell.backup"
        assert (await novacron(world, "cluster", "backup", str(backup))).code == 0
        await world.api.send("DELETE", f"{BASE}/api-keys/{key['id']}")
        await until_copied(world, "api_key.delete")
        assert world.replica.terminate() == 0
        await counts_only_with_its_history(world, backup)
        await stack.enter_async_context(another_etcd(world))
        assert (await restore(world, backup, "--yes", "--undo-revocations")).code == 0
        world.replica.restart()
        await until_copied(world, "cluster.restore")
        assert world.replica.terminate() == 0
        await stack.enter_async_context(another_etcd(world))

        plan = (await restore(world, backup)).errors
        assert "api_key.delete (1)" in plan
        assert "revoked again" not in plan


async def counts_only_with_its_history(world: World, backup: Path) -> None:
    assert (await restore(world, backup, "--count-audited")).out == "2\n", "backup and deletion"
    data_dir = world.replica.data_dir
    away = data_dir.rename(data_dir.with_suffix(".away"))
    assert (await restore(world, backup, "--count-audited")).out == "0\n"
    away.rename(data_dir)


async def logs_in(world: World, password: str) -> bool:
    login = {"user": "ada", "password": password}
    return (await world.api.send("POST", f"{BASE}/sessions", login)).is_success


async def until_copied(world: World, action: str) -> None:
    async def look() -> object:
        with closing(sqlite3.connect(history_file(world.replica.data_dir))) as history:
            return history.execute("SELECT 1 FROM history WHERE kind = ?", (action,)).fetchone()

    await until(look, f"{action} in the replica's copy of history")


async def service_key(world: World) -> dict[str, str]:
    await world.api.send("POST", f"{BASE}/service-accounts", {"name": "ci"})
    grant = {"role": "viewer", "tenant": "default"}
    await world.api.send("POST", f"{BASE}/service-accounts/ci/actions/grant", grant)
    order = {"name": "stolen", "service_account": "ci"}
    return (await world.api.send("POST", f"{BASE}/api-keys", order)).json()


async def refused_while_a_replica_runs(world: World, backup: Path) -> None:
    refused = await restore(world, backup, "--yes")
    assert refused.code == 1
    for pointer in ("/data_dir", "/etcd/leader", "/etcd/replicas/r1", "/etcd:"):
        assert pointer in refused.errors, refused
    assert len(await world.api.vms()) == 2


def damaged(backup: Path) -> Path:
    data = bytearray(backup.read_bytes())
    data[len(data) // 2] ^= 1
    broken = backup.with_suffix(".broken")
    broken.write_bytes(data)
    return broken


async def refused_when_damaged(world: World, backup: Path) -> None:
    refused = await restore(world, damaged(backup), "--yes")
    assert refused.code == 1
    assert "/file" in refused.errors
    asked = await restore(world, backup)
    assert asked.code == 2, "nobody can answer"
    missing = await restore(world, backup.with_suffix(".missing"), "--yes")
    assert "unreadable" in missing.errors


async def history_goes_on(world: World) -> None:
    """History keeps the events before and after the backup, and adds the restore."""
    assert set(await kinds(world, "cluster.*")) >= {
        "cluster.made",
        "cluster.restored",
        "cluster.recovered",
    }
    assert await kinds(world, "vm.deleted") == ["vm.deleted"]


async def kinds(world: World, term: str) -> list[str]:
    """Return the kinds of the events that a term stands for, oldest first."""
    answer = await world.api.send("GET", f"{BASE}/events", kind=term)
    return [event.kind for event in msgspec.json.decode(answer.content, type=EventList).items]


async def restored_once_more(world: World, backup: Path) -> Ran:
    """Restore the same file again, over the cluster that it has become."""
    refused = await restore(world, backup, "--yes")
    assert refused.code == 1
    assert "--replace deletes them" in refused.errors
    done = await restore(world, backup, "--yes", "--replace")
    assert done.code == 0, done
    return done
