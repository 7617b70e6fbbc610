"""Tests VMs on image disks: the image is fetched once, and the wait blocks no worker."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from agent.hypervisor.image_pool import RESERVE_BYTES, PoolContent
from agent.storage import image_state
from agent.storage.image_cache import UNUSED_LIMIT_FULL_S, UNUSED_LIMIT_S
from agent.storage.image_fetch import BLOCK_BYTES
from shared.derived.vm_properties import volume_name
from shared.messages.protocol import Desired, Intent
from shared.model import DiskSpec, ObservedPower, Problem
from shared.parts.attachments import DiskOrigin
from shared.text.units import GIB
from tests.image_replicas import IMAGE, Replicas, StoredImage
from tests.worlds.agent.agent_world import A_WHILE_S, VM, Node, node
from tests.worlds.agent.standby_pair import LEAVING
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock

ROOT = volume_name(VM, "root")
SEGMENT = 1000
CONTENT = bytes(range(256)) * 13  # four segments, the last one shorter
STORED_PIECE = 300


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_state, "SEGMENT_BYTES", SEGMENT)


def wants(it: Node, number: int = 1, *, copied: bool = False, **changes: Any) -> Desired:
    """Return the desired state of a VM whose root disk begins with the image."""
    vm_id = f"vm-{number}"
    pool = changes.pop("pool", "default")
    replicas = changes.pop("replicas", ("r1", "r2"))
    fields: dict[str, Any] = {
        "vm_id": vm_id,
        "domain_name": vm_id,
        "domain_uuid": f"00000000-0000-0000-0000-{number:012}",
        "spec": spec(disks=(DiskSpec(name="root", size_gib=1, pool=pool),)),
        "origins": (DiskOrigin(disk="root", image=IMAGE, copied=copied),),
        "images": (it.replicas.image.order(*replicas),),
    }
    return desired(**{**fields, **changes})


def serve(it: Node, content: bytes = CONTENT) -> Replicas:
    image = StoredImage(content, piece_bytes=STORED_PIECE)
    it.replicas.image = image
    return it.replicas


async def test_a_disk_lies_over_the_nodes_copy() -> None:
    async with node() as it:
        serve(it)
        it.agent.take(wants(it))
        report = await it.later()
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)
        assert it.state.storage.copies == {IMAGE: CONTENT}
        assert it.state.pools["default"] == {ROOT: 1}
        assert it.state.storage.over == {("default", ROOT): IMAGE}
        assert len(it.replicas.asked) == 1


@pytest.mark.parametrize("pool", ["default", "shared"])
async def test_a_full_copy_needs_the_nodes_copy_only_once(pool: str) -> None:
    """Also unasked where other nodes see the volume: they have no such copy."""

    async with node() as it:
        serve(it)
        it.agent.take(wants(it, pool=pool, copied=pool == "default"))
        report = await it.later()
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)
        assert it.state.pools[pool] == {ROOT: 1}
        assert it.state.storage.over == {}


async def test_many_vms_ask_for_an_image_and_it_comes_once() -> None:
    async with node() as it:
        serve(it)
        it.hooks.hold_before["write_image"] = held = asyncio.Event()
        for number in range(1, 9):
            it.agent.take(wants(it, number))
        it.agent.take(desired(vm_id="vm-99", domain_name="vm-99", domain_uuid="99"))
        await asyncio.sleep(A_WHILE_S)
        assert list(it.state.domains) == ["vm-99"], "the others hold no worker"
        assert not any(it.fence.facts(f"vm-{number}").used_generation for number in range(1, 9))
        held.set()
        await asyncio.sleep(A_WHILE_S)
        assert len(it.state.domains) == 9
        assert len(it.replicas.asked) == 1


async def test_progress_is_told_for_the_vms_that_wait() -> None:
    async with node() as it:
        serve(it, bytes(3 * BLOCK_BYTES))
        original = it.driver.images.write

        async def slowly(*given: Any) -> None:
            await asyncio.sleep(1)
            await original(*given)

        it.driver.images.write = slowly  # type: ignore[assignment,method-assign]
        it.agent.take(wants(it, 1))
        it.agent.take(wants(it, 2))
        await asyncio.sleep(1.5)
        progress = it.image_progress[-1]
        assert (progress.image, progress.vm_ids) == (IMAGE, ("vm-1", "vm-2"))
        assert 0 < progress.bytes_done < progress.bytes_total == 3 * BLOCK_BYTES
        assert progress.percent == round(100 * progress.bytes_done / progress.bytes_total, 1)


@pytest.mark.parametrize("intent", [Intent.STOP, Intent.REMOVE])
async def test_a_vm_that_waits_for_its_image_stops_and_goes_at_once(intent: Intent) -> None:
    async with node() as it:
        serve(it)
        it.hooks.hold_before["write_image"] = held = asyncio.Event()
        it.agent.take(wants(it))
        await asyncio.sleep(A_WHILE_S)
        it.agent.take(wants(it, revision=11, intent=intent, permitted=False))
        report = await it.later()
        assert (report.power, report.permit_used) == (ObservedPower.ABSENT, True)
        assert report.removed is (intent is Intent.REMOVE)
        held.set()
        await asyncio.sleep(A_WHILE_S)
        assert it.state.pools["default"] == {}
        assert bytes(it.state.storage.copies[IMAGE]) != CONTENT, "nobody waits for it"


async def test_a_fetch_goes_on_at_the_segment_where_it_was_cut_off() -> None:
    async with node() as it:
        replicas = serve(it)
        # Each time one segment and a half.
        replicas.break_after = {"r1": 6, "r2": 6}
        it.agent.take(wants(it))
        assert (await it.later()).power is ObservedPower.RUNNING
        assert [first for _, first in replicas.asked] == [0, 1, 2]
        assert it.state.storage.copies == {IMAGE: CONTENT}


async def test_image_fetch_continues_after_an_agent_restart() -> None:
    async with node() as it:
        replicas = serve(it)
        replicas.break_after = {"r1": 6}
        it.agent.take(wants(it, replicas=("r1",)))
        await asyncio.wait_for(replicas.broken.wait(), A_WHILE_S)
        await it.start_agent()
        replicas.asked.clear()
        replicas.break_after = {}
        it.agent.take(wants(it, replicas=("r1",)))
        report = await it.later()
        assert report.power is ObservedPower.RUNNING
        assert [first for _, first in replicas.asked] == [1]
        assert it.state.storage.copies == {IMAGE: CONTENT}


async def test_after_a_loss_of_power_only_what_is_right_is_kept() -> None:
    async with node() as it:
        replicas = serve(it)
        it.hooks.hold_before["flush_images"] = asyncio.Event()
        it.agent.take(wants(it))
        assert (await it.later()).power is ObservedPower.RUNNING
        it.state.reboot()
        it.state.storage.copies[IMAGE][:1500] = CONTENT[:1500]
        replicas.asked.clear()
        await it.start_agent("boot-2")
        it.agent.take(wants(it, generation=2, revision=11, boot_id="boot-2", has_run=True))
        report = await it.later()
        assert report.power is ObservedPower.RUNNING
        assert [first for _, first in replicas.asked] == [1], "the first segment was there"
        assert it.state.storage.copies == {IMAGE: CONTENT}


async def test_a_copy_that_has_reached_the_disk_is_trusted_after_a_boot() -> None:
    async with node() as it:
        replicas = serve(it)
        it.agent.take(wants(it))
        await asyncio.sleep(A_WHILE_S)
        it.state.reboot()
        replicas.away = {"r1", "r2"}
        await it.start_agent("boot-2")
        it.agent.take(
            wants(it, generation=2, revision=11, boot_id="boot-2", has_run=True, images=())
        )
        assert (await it.later()).power is ObservedPower.RUNNING
        assert "read_image" not in it.hooks.acts


async def test_content_that_is_not_what_was_recorded_is_refused_for_good() -> None:
    async with node() as it:
        replicas = serve(it)
        wrong = StoredImage(CONTENT[:-1] + b"!", piece_bytes=STORED_PIECE)
        replicas.others = {"r1": wrong, "r2": wrong}
        it.agent.take(wants(it))
        report = await it.later()
        assert (report.power, report.permit_used) == (ObservedPower.FAILED, True)
        assert report.fault is not None
        assert report.fault.code == "image_missing"
        assert "segment 3" in report.fault.detail
        assert it.state.pools["default"] == {}

        replicas.others = {"r1": wrong}
        it.agent.take(wants(it, generation=2, revision=11))
        report = await it.later()
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)
        assert it.state.storage.copies == {IMAGE: CONTENT}


async def test_replicas_that_refuse_for_now_are_asked_again() -> None:
    async with node() as it:
        replicas = serve(it)
        busy = Problem(type="", title="", status=503, code="", detail="busy", retryable=True)
        replicas.refusing = {"r1": busy, "r2": busy}
        it.agent.take(wants(it))
        await asyncio.sleep(A_WHILE_S)
        assert it.reports == []
        replicas.refusing = {}
        await asyncio.sleep(60)
        assert it.reports[-1].power is ObservedPower.RUNNING


async def test_an_image_that_does_not_fit_is_told_of() -> None:
    async with node() as it:
        serve(it)
        it.state.storage.copies_bytes_max = RESERVE_BYTES + 2000
        it.agent.take(wants(it))
        report = await it.later()
        assert report.fault is not None
        assert "free some space" in report.fault.detail

        order = it.replicas.image.order("r1", virtual_bytes=2 * GIB)
        it.agent.take(wants(it, generation=2, revision=11, images=(order,)))
        report = await it.later()
        assert report.fault is not None
        assert "has 1 GiB" in report.fault.detail


async def test_simultaneous_image_fetches_leave_room_for_guests() -> None:
    """libvirt makes files that take room as they are written to."""

    async with node() as it:
        serve(it)
        other = StoredImage(CONTENT, "image-abcdef00000000000000000002", STORED_PIECE)
        it.replicas.more[other.id] = other
        look, write = it.driver.images.content, it.driver.images.write

        async def sparse() -> PoolContent:
            room = RESERVE_BYTES + len(CONTENT) * 3 // 2
            return PoolContent((await look()).copies, room)

        async def slowly(*given: Any) -> None:
            await asyncio.sleep(A_WHILE_S)
            await write(*given)

        it.driver.images.content = sparse  # type: ignore[method-assign]
        it.driver.images.write = slowly  # type: ignore[assignment,method-assign]
        it.agent.take(wants(it, 1, replicas=("r1",)))
        await asyncio.sleep(1)
        origins = (DiskOrigin(disk="root", image=other.id),)
        it.agent.take(wants(it, 2, origins=origins, images=(other.order("r2"),)))
        report = await it.later()
        assert report.fault is not None
        assert "free some space" in report.fault.detail


async def test_a_copy_goes_when_nothing_has_needed_it_for_a_while() -> None:
    async with node() as it:
        serve(it)
        it.agent.take(wants(it))
        await asyncio.sleep(3 * UNUSED_LIMIT_S)
        assert it.state.storage.copies == {IMAGE: CONTENT}, "a disk lies over it"
        it.agent.take(wants(it, revision=11, intent=Intent.REMOVE, permitted=False))
        assert (await it.later()).removed
        assert it.state.storage.copies == {IMAGE: CONTENT}, "the next VM may want it"
        await asyncio.sleep(2 * UNUSED_LIMIT_S)
        assert it.state.storage.copies == {}
        assert it.notes.states == {}

        it.agent.take(wants(it, 2))
        assert (await it.later()).power is ObservedPower.RUNNING


async def test_a_full_copy_that_was_cut_off_is_made_anew() -> None:
    async with node() as it:
        serve(it)
        it.hooks.hold_before["end_copy"] = asyncio.Event()
        it.agent.take(wants(it, copied=True))
        await asyncio.sleep(A_WHILE_S)
        assert it.state.pools["default"] == {f"{ROOT}.1": 1, ROOT: 1}
        assert it.power() is None
        it.state.libvirtd_dies()
        await asyncio.sleep(A_WHILE_S)
        it.state.libvirtd_returns()
        it.hooks.hold_before.clear()
        await it.start_agent()
        it.agent.take(wants(it, generation=2, revision=11, copied=True))
        assert (await it.later()).power is ObservedPower.RUNNING
        assert it.state.pools["default"] == {ROOT: 1}
        assert it.hooks.acts.count("begin_copy") == 1


async def test_a_vm_whose_disk_is_being_copied_goes_once_that_has_ended() -> None:
    async with node() as it:
        serve(it)
        it.hooks.hold_before["end_copy"] = held = asyncio.Event()
        it.agent.take(wants(it, copied=True))
        await asyncio.sleep(A_WHILE_S)
        it.agent.take(wants(it, revision=11, intent=Intent.REMOVE, permitted=False))
        await asyncio.sleep(A_WHILE_S)
        assert not any(report.removed for report in it.reports)
        held.set()
        assert (await it.later()).removed
        assert it.state.pools["default"] == {}


async def test_a_vm_whose_disk_is_being_copied_leaves_its_node_once_that_has_ended() -> None:
    async with node() as it:
        serve(it)
        it.hooks.hold_before["begin_copy"] = held = asyncio.Event()
        it.agent.take(wants(it, copied=True))
        await asyncio.sleep(A_WHILE_S)
        order = replace(LEAVING, copied=("root",))
        it.agent.take(wants(it, revision=11, intent=Intent.LEAVE, migration=order))
        await asyncio.sleep(A_WHILE_S)
        assert not any(report.migration and report.migration.settled for report in it.reports)
        held.set()
        assert (await it.later()).migration.settled
        assert it.state.pools["default"] == {}


async def test_a_disk_over_a_copy_that_is_gone_has_it_back_before_it_starts() -> None:
    async with node() as it:
        serve(it)
        it.agent.take(wants(it))
        await asyncio.sleep(A_WHILE_S)
        it.driver.guest_crashes(VM)
        it.state.storage.copies.clear()
        it.agent.take(wants(it, generation=2, revision=11, has_run=True, images=()))
        report = await it.later()
        assert report.fault is not None
        assert "no replica" in report.fault.detail
        it.agent.take(wants(it, generation=3, revision=12, has_run=True))
        assert (await it.later()).power is ObservedPower.RUNNING
        assert it.state.storage.copies == {IMAGE: CONTENT}


async def test_an_unused_copy_makes_room_for_another_image() -> None:
    async with node() as it:
        serve(it)
        it.state.storage.copies_bytes_max = RESERVE_BYTES + len(CONTENT)
        it.agent.take(wants(it))
        assert (await it.later()).power is ObservedPower.RUNNING
        it.agent.take(wants(it, revision=11, intent=Intent.REMOVE, permitted=False))
        assert (await it.later()).removed

        other = "image-abcdef00000000000000000002"
        it.replicas.image = StoredImage(CONTENT, other, STORED_PIECE)
        order, origin = it.replicas.image.order("r1"), DiskOrigin(disk="root", image=other)
        it.agent.take(wants(it, 2, images=(order,), origins=(origin,)))
        fault = (await it.later()).fault
        assert fault is not None, "somebody may just be about to use the copy"
        await asyncio.sleep(UNUSED_LIMIT_FULL_S)
        it.agent.take(wants(it, 2, images=(order,), origins=(origin,), generation=2, revision=11))
        assert (await it.later()).power is ObservedPower.RUNNING
        assert list(it.state.storage.copies) == [other]
