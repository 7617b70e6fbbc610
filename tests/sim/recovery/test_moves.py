"""Standby VMs and their originals change nodes, and lose no copies."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.features.recovery.reconcilers.source import SILENCE_S
from shared.model import NodeState
from shared.parts.cluster.maintenance import UpdateStage
from tests.sim.peers.faults import confirm_off
from tests.sim.peers.sites import TPM, Pair, Site, play

PLAN = {"name": "shop", "peer": "berlin", "labels": {"guest": "web"}, "every_s": 20, "keep": 2}


def files(site: Site, node: str) -> list[str]:
    storage = site.cluster.nodes[node].state.storage
    return [name for name in storage.volumes("default") if name.startswith("standby-series-")]


async def replicated(pair: Pair) -> tuple[str, str]:
    """Return the UUID of a VM that has copies, and the name of their node."""
    uuid = await pair.berlin.create(**TPM)
    await pair.rome.ask("POST", "/recovery-plans", PLAN)
    await asyncio.sleep(40)
    node = pair.rome.node_of().name
    assert files(pair.rome, node)
    return uuid, node


async def migrates(pair: Pair, uuid: str) -> None:
    await pair.rome.do("POST", "/recovery-plans/shop/actions/migrate", {})
    assert pair.runs_in(uuid) == "rome"


def test_drain_waits_for_a_copy_on_another_node() -> None:
    async def story(pair: Pair) -> None:
        uuid, old = await replicated(pair)
        await pair.rome.do("POST", f"/nodes/{old}/actions/drain", {})
        await asyncio.sleep(5)
        assert files(pair.rome, pair.rome.node_of().name)
        assert not files(pair.rome, old)
        await migrates(pair, uuid)

    play(story, nodes=2)


@pytest.mark.long
def test_drain_fails_while_the_source_is_silent() -> None:
    async def story(pair: Pair) -> None:
        _, old = await replicated(pair)
        pair.cut()
        drain = await pair.rome.ask("POST", f"/nodes/{old}/actions/drain", {})
        ended = await pair.rome.end_of(drain["id"])
        assert "only standby copies" in str(ended.error)
        assert files(pair.rome, old)

    play(story, nodes=2)


@pytest.mark.long
@pytest.mark.parametrize("is_removed", [False, True])
def test_copies_go_elsewhere_when_their_node_is_off(is_removed: bool) -> None:
    async def story(pair: Pair) -> None:
        rome, (uuid, old) = pair.rome, await replicated(pair)
        if is_removed:
            pair.cut()
        rome.cluster.nodes[old].lose_power()
        await asyncio.sleep(130)
        await confirm_off(rome, rome.cluster.nodes[old])
        if is_removed:
            await rome.ask("DELETE", f"/nodes/{old}?lost=true")
            await asyncio.sleep(10)
            pair.heal()
        await asyncio.sleep(60)
        assert rome.node_of().name != old
        await migrates(pair, uuid)

    play(story, nodes=2)


@pytest.mark.long
def test_standby_vms_spread_and_follow_their_originals() -> None:
    async def story(pair: Pair) -> None:
        berlin, rome = pair.sites
        uuid = await berlin.create()
        await berlin.create("db")
        await berlin.ask("PATCH", "/vms/db", {"labels": {"guest": "web"}})
        await rome.ask("POST", "/recovery-plans", PLAN)
        await asyncio.sleep(40)
        await berlin.ask("POST", "/recovery-plans", PLAN | {"peer": "rome"})
        assert rome.node_of("web") is not rome.node_of("db")
        await berlin.do("POST", "/vms/web/disks/root/actions/grow", {"size_gib": 2})
        await asyncio.sleep(40)
        assert rome.vm().spec.disks[0].size_gib == 2
        assert not any(vm.replicated_to for vm in rome.replay.vms.values()), "no copy of a copy"
        await migrates(pair, uuid)

    play(story, nodes=2)


@pytest.mark.long
def test_drain_of_the_source_waits_for_a_new_boot_to_be_acknowledged() -> None:
    async def story(pair: Pair) -> None:
        berlin, _ = pair.berlin, await replicated(pair)
        own = berlin.node_of()
        other = next(node for node in berlin.cluster.nodes.values() if node is not own)

        def is_back() -> bool:
            nodes = (node for node in berlin.replay.nodes.values() if node.state is NodeState.READY)
            return any(node.boot_id == other.libvirtd.boot_id for node in nodes)

        pair.cut()
        other.lose_power()
        other.boot()
        await berlin.until(is_back, 60, 0.25)
        drain = await berlin.do("POST", f"/nodes/{own.name}/actions/drain", {})
        assert (drain.updated_at - drain.created_at).total_seconds() > SILENCE_S / 2
        assert berlin.node_of() is other

    play(story, nodes=2)


@pytest.mark.long
def test_live_migration_fails_while_a_restored_source_has_no_acknowledged_boot() -> None:
    async def story(pair: Pair) -> None:
        berlin, (uuid, _) = pair.berlin, await replicated(pair)
        pair.cut()
        await berlin.restore(await berlin.disaster.back_up())
        await asyncio.sleep(60)
        moving = await berlin.ask("POST", "/vms/web/actions/migrate", {})
        assert "novacron peer continue rome" in str((await berlin.end_of(moving["id"])).error)
        assert pair.runs_in(uuid) == "berlin"

    play(story, nodes=2)


@pytest.mark.long
def test_deleted_standby_vm_loses_its_files_and_is_made_again() -> None:
    async def story(pair: Pair) -> None:
        rome, (uuid, node) = pair.rome, await replicated(pair)
        before = set(files(rome, node))
        deleted = await rome.end_of((await rome.delete(rome.vm())).body["id"])
        assert "its standby copies are deleted with it" in deleted.notes
        await asyncio.sleep(60)
        assert before.isdisjoint(files(rome, node))
        await migrates(pair, uuid)

    play(story)


@pytest.mark.long
def test_standby_vm_stays_on_a_node_that_is_updated() -> None:
    async def story(pair: Pair) -> None:
        uuid, old = await replicated(pair)
        rome, node = pair.rome, pair.rome.node_of()

        def stage() -> UpdateStage | None:
            mark = next(n.maintenance for n in rome.replay.nodes.values() if n.name == old)
            return None if mark is None else mark.stage

        await rome.ask("POST", "/maintenance-runs", {"nodes": [old]})
        await rome.until(lambda: stage() is UpdateStage.UPDATING, 60, 0.25)
        node.lose_power()
        await asyncio.sleep(60)
        node.boot()
        await rome.ask("POST", f"/nodes/{old}/actions/uncordon", {})
        await rome.until(lambda: stage() is None, 60, 0.25)
        assert rome.node_of() is node
        assert files(rome, old)
        await migrates(pair, uuid)

    play(story, nodes=2)
