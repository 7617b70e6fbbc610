"""The originals change, and their standby VMs and copies follow."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import pytest

from controlplane.features.peers.client import PeerClient
from tests.sim.peers.sites import ROOT, SHARED
from tests.sim.recovery.sites import EVERY_S, PLAN, SILENCE_S, Sites, play

pytestmark = pytest.mark.long


async def followed(sites: Sites) -> None:
    await asyncio.sleep(15)
    await sites.copied()


async def stop(sites: Sites) -> None:
    await sites.berlin.do("POST", "/vms/web/actions/shutdown")


def test_disks_are_added_grown_and_removed() -> None:
    async def story(sites: Sites) -> None:
        berlin = sites.berlin

        async def disks() -> dict[str, int]:
            await followed(sites)
            return {disk.name: disk.size_gib for disk in sites.copies()[-1].disks}

        await sites.add(disks=[ROOT, {"name": "tmp", "size_gib": 1}])
        await sites.protect()
        await berlin.do("POST", "/vms/web/disks/root/actions/grow", {"size_gib": 2})
        assert await disks() == {"root": 2, "tmp": 1}
        await stop(sites)
        await berlin.do("DELETE", "/vms/web/disks/tmp")
        sites.guests.known[sites.uuids["web"]].disks.pop()
        await berlin.do("POST", "/vms/web/actions/start")
        assert await disks() == {"root": 2}
        for _ in range(2):  # The second volume has the first one's name, and none of its data.
            await berlin.ask("POST", "/volumes", {"name": "var", "size_gib": 1})
            await berlin.do("POST", "/volumes/var/actions/attach", {"vm": "web"})
            assert len(await disks()) == 2
            if _ == 0:
                await berlin.do("POST", "/volumes/var/actions/detach", {})
                sites.guests.known[sites.uuids["web"]].disks.pop()
                await berlin.ask("DELETE", "/volumes/var")
        await sites.finish("migrate")
        assert len(sites.place(sites.uuids["web"]).files) == 2

    play(story)


@pytest.mark.parametrize("is_copied", [False, True])
def test_volume_in_the_place_of_another_gets_none_of_its_data(is_copied: bool) -> None:
    async def story(sites: Sites) -> None:
        berlin, rome = sites.berlin, sites.rome
        await sites.add()
        for name in ("old", "new"):
            await berlin.ask("POST", "/volumes", {"name": name, "size_gib": 1})
        await berlin.do("POST", "/volumes/old/actions/attach", {"vm": "web", "disk": "vdb"})
        await sites.protect()
        first = sites.copies()[-1]
        sites.cut(calls=False)
        await berlin.do("POST", "/volumes/old/actions/detach", {})
        await berlin.do("POST", "/volumes/new/actions/attach", {"vm": "web", "disk": "vdb"})
        await rome.until(lambda: [v.name for v in rome.vm().transit.arrival.volumes] == ["new"])
        if is_copied:
            sites.heal()
            await rome.until(lambda: sites.copies()[-1].at > first.at, 300)
            assert sites.copies()[-1].why_whole
        sites.power_off(berlin)
        await asyncio.sleep(SILENCE_S)
        await sites.finish("failover")
        volumes = (await rome.ask("GET", "/volumes"))["items"]
        assert [volume["name"] for volume in volumes] == ["new"] * is_copied
        sites.heal()
        sites.power_on(berlin)

    play(story)


def test_added_disk_counts_from_its_first_copy() -> None:
    async def story(sites: Sites) -> None:
        await sites.add()
        await sites.protect(every_s=3600)
        sites.cut(calls=False)
        await sites.berlin.ask("POST", "/volumes", {"name": "var", "size_gib": 1})
        await sites.berlin.do("POST", "/volumes/var/actions/attach", {"vm": "web"})
        await sites.rome.until(lambda: len(sites.rome.vm().spec.disks) == 2)
        sites.power_off(sites.berlin)
        await asyncio.sleep(SILENCE_S)
        await sites.finish("failover")
        assert len(sites.place(sites.uuids["web"]).files) == 1
        sites.heal()
        sites.power_on(sites.berlin)

    play(story)


def test_size_and_nics_follow() -> None:
    async def story(sites: Sites) -> None:
        await sites.add()
        await sites.protect()
        await stop(sites)
        await sites.berlin.ask("POST", "/vms/web/nics", {"network": "lan"})
        spec = {"vcpus": 2, "memory_mib": 512}
        await sites.berlin.ask("PATCH", "/vms/web", {"spec": spec})
        original = sites.berlin.vm()
        sites.guests.known[sites.uuids["web"]].macs = [port.mac for port in original.ports]
        await sites.berlin.do("POST", "/vms/web/actions/start")
        await followed(sites)
        await sites.finish("migrate")
        vm = sites.rome.vm()
        assert (vm.spec.vcpus, vm.spec.memory_mib, len(vm.ports)) == (2, 512, 2)
        assert [it.address for it in vm.ports] == [it.address for it in original.ports]

    play(story)


def test_revert_is_copied() -> None:
    async def story(sites: Sites) -> None:
        await sites.add()
        await sites.protect()
        await sites.berlin.do("POST", "/vms/web/snapshots", {"name": "before"})
        await followed(sites)
        assert not sites.copies()[-1].why_whole
        await stop(sites)
        await asyncio.sleep(2 * EVERY_S)
        await sites.berlin.do("POST", "/vms/web/snapshots/before/actions/revert", {})
        sites.guests.forget_writes(sites.uuids["web"])
        await sites.copied()
        await sites.berlin.do("POST", "/vms/web/actions/start")
        await sites.berlin.do("DELETE", "/vms/web/snapshots/before")
        await sites.finish("migrate")

    play(story)


@pytest.mark.parametrize("disk", [ROOT, SHARED], ids=["local", "shared"])
@pytest.mark.parametrize("when", ["between copies", "during a copy"])
def test_copies_follow_a_live_migration(disk: dict[str, object], when: str) -> None:
    async def story(sites: Sites) -> None:
        await sites.add(disks=[disk])
        await sites.protect(mib_per_s=40)
        node = sites.berlin.node_of()
        if when == "during a copy":
            await sites.rome.until(lambda: bool(sites.rome.node_of().state.storage.resumable))
        await sites.berlin.do("POST", "/vms/web/actions/migrate", {})
        assert sites.berlin.node_of() is not node
        await sites.copied()
        await sites.finish("migrate")

    play(story, nodes=2)


@pytest.mark.parametrize("how", ["deleted", "unlabelled", "plan removed"])
def test_copies_stay_and_the_mark_goes(how: str) -> None:
    async def story(sites: Sites) -> None:
        berlin = sites.berlin
        await sites.add()
        await sites.protect()
        copies, standby = sites.copies(), sites.rome.vm()
        if how == "deleted":
            await berlin.delete(berlin.vm())
        elif how == "unlabelled":
            await sites.label(berlin, "web", {"app": None})
        else:
            await sites.rome.ask("DELETE", PLAN)
        await asyncio.sleep(200)
        await sites.rest(limit_s=60)
        assert sites.copies() == copies
        assert not any(vm.replicated_to for vm in berlin.replay.vms.values())
        if how == "deleted":
            return
        await (
            sites.label(berlin, "web", {"app": "shop"})
            if how == "unlabelled"
            else sites.plan(sites.rome)
        )
        await sites.copied()
        assert sites.rome.vm().id == standby.id
        await sites.finish("migrate")

    play(story)


def test_copies_resume_over_a_link_that_drops_often() -> None:
    async def story(sites: Sites) -> None:
        await sites.add()
        await sites.plan(sites.rome, mib_per_s=4, every_s=3600)  # A copy takes over two minutes.
        for _ in range(20):
            await asyncio.sleep(45)
            if sites.copies():
                break
            sites.cut()
            await asyncio.sleep(20)
            sites.heal()
        assert len(sites.copies()) == len(sites.guests.captured) == 1

    play(story)


def test_late_call_does_not_capture_a_recorded_copy_again() -> None:
    async def story(sites: Sites) -> None:
        calls, ask = [], PeerClient.ask

        async def noted(*call: Any) -> Any:
            calls.extend([call] if call[2] == "copy" else [])
            return await ask(*call)

        await sites.add()
        with patch.object(PeerClient, "ask", noted):
            await sites.protect(mib_per_s=40)
        (node := sites.berlin.node_of()).lose_power()  # That loses the copy's dirty bitmap.
        node.boot()
        await sites.berlin.until(lambda: len(sites.guests.captured) == 2)
        await asyncio.sleep(3)
        for _ in range(10):
            await ask(*calls[0])
            await asyncio.sleep(0.1)
        await sites.copied()
        await sites.finish("migrate")

    play(story)


def test_copy_takes_few_commits() -> None:
    async def story(sites: Sites) -> None:
        await sites.add()
        await sites.protect(every_s=300)
        await asyncio.sleep(20)
        before = [site.replay.revision for site in sites.sites]
        await asyncio.sleep(2 * 310)
        commits = [site.replay.revision - it for site, it in zip(sites.sites, before, strict=True)]
        assert len(sites.guests.captured) == 3
        assert max(commits) <= 2 * 4, commits

    play(story)
