"""Tests the agent's changes of disks when libvirt does not do as it reports."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest

from agent.hypervisor.disk_plan import AttachedDisk
from agent.hypervisor.disks import DiskUntracked
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Intent
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, VmSnapshot
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.agent.disk_changes import GIVEN, NEW, ROOT
from tests.worlds.core.world import BORN, desired, spec

pytestmark = pytest.mark.virtual_clock

NEWER = ROOT.replace(".qcow2", "+2.qcow2")


async def test_a_snapshot_that_was_taken_and_failed_is_one_that_was_taken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Else the record would go back to a file that the guest does not write to any more."""

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        begin = it.driver.disks.switch_to_overlays

        async def begin_and_fail(*arguments: Any, **options: Any) -> None:
            await begin(*arguments, **options)
            raise HypervisorError("the guest's agent does not thaw it")

        monkeypatch.setattr(it.driver.disks, "switch_to_overlays", begin_and_fail)
        before = (DiskFiles(disk="root", files=(ROOT,)),)
        state = DiskState(
            change=1,
            files=(DiskFiles(disk="root", files=(ROOT, NEW)),),
            snapshots=(VmSnapshot(id="s-1", name="one", created_at=BORN, files=before),),
        )
        report = await it.wants(revision=11, disks=state, disks_change=True, **GIVEN)
        assert (report.disk_change, report.disk_fault) == (1, None)
        assert it.state.domains[VM].disks["vda"].name == NEW


@pytest.mark.parametrize("one_is_left", [False, True])
async def test_a_guest_is_not_quiesced_because_a_snapshot_is_deleted(one_is_left: bool) -> None:
    """It has no agent that could bring it to rest; and there may be no snapshot left to ask."""

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        await it.driver.disks.switch_to_overlays(
            VM, 1, {"vda": PoolFile(pool="default", name=NEW)}, quiesced=False
        )
        older = VmSnapshot(
            id="s-1",
            name="older",
            created_at=BORN,
            files=(DiskFiles(disk="root", files=(ROOT,)),),
            quiesced=True,
        )
        state = DiskState(
            change=2,
            files=(DiskFiles(disk="root", files=(ROOT, NEW, NEWER)),),
            snapshots=(older,) if one_is_left else (),
        )
        report = await it.wants(revision=11, disks=state, disks_change=True, **GIVEN)
        assert (report.disk_change, report.disk_fault) == (2, None)
        assert it.state.domains[VM].disks["vda"].name == NEWER


def changed_once(change: int = 1, *discarded: str) -> DiskState:
    """Return disks whose guest is to write to a new file, or no more where that is discarded."""
    return DiskState(
        change=change,
        files=() if discarded else (DiskFiles(disk="root", files=(ROOT, NEW)),),
        discarded=tuple(PoolFile(pool="default", name=name) for name in discarded),
    )


async def test_a_refused_change_is_not_made_by_a_start_that_comes_before_the_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the guest would write to a file that is discarded."""

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        it.state.guest_crashes(VM)
        with monkeypatch.context() as broken:

            async def full(*arguments: Any) -> None:
                raise HypervisorError("the pool is full")

            broken.setattr(it.driver.disks, "create_overlay", full)
            change = {"disks": changed_once(), "disks_change": True} | GIVEN
            report = await it.wants(revision=11, permitted=False, **change)
            assert report.disk_fault is not None
        await it.wants(revision=12, generation=2, **change)
        assert it.power() is not ObservedPower.RUNNING
        assert await it.driver.volumes("default") == (ROOT,)
        back = {"disks": changed_once(2, NEW), "disks_change": True, "disks_final": True}
        report = await it.wants(revision=13, generation=2, **GIVEN | back)
        assert (report.disk_change, report.disk_fault) == (2, None)
        assert it.power() is ObservedPower.RUNNING
        assert it.state.domains[VM].disks["vda"].name == ROOT


@pytest.mark.parametrize(
    ("why", "has_remedy"),
    [
        ("failed to format image: 'Could not write qcow2 header: No space left on device'", True),
        ("cannot create file: Disk quota exceeded", True),
        ("Permission denied", False),
    ],
)
async def test_change_that_a_full_pool_refuses_names_the_ways_out(
    monkeypatch: pytest.MonkeyPatch, why: str, has_remedy: bool
) -> None:
    async def refuse(*arguments: Any, **options: Any) -> None:
        raise HypervisorError(why)

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        monkeypatch.setattr(it.driver.disks, "switch_to_overlays", refuse)
        report = await it.wants(revision=11, disks=changed_once(), disks_change=True, **GIVEN)

    assert report.disk_fault is not None
    assert why in report.disk_fault.detail
    ways = ("vm migrate", "vm move-disk", "stop the VM first")
    assert all(way in report.disk_fault.detail for way in ways) is has_remedy


async def test_a_guest_that_writes_to_what_is_to_be_given_up_is_told_of() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        await it.driver.disks.switch_to_overlays(
            VM, 1, {"vda": PoolFile(pool="default", name=NEW)}, quiesced=False
        )
        back = {"disks": changed_once(2, NEW), "disks_change": True, "disks_final": True}
        report = await it.wants(revision=11, **GIVEN | back)
        assert (report.disk_change, report.disks_went_on) == (2, True)
        after = {"disks": changed_once(3), "disks_change": True}
        report = await it.wants(revision=12, **GIVEN | after)
        assert (report.disk_change, report.disk_fault, report.disks_went_on) == (3, None, False)


async def test_a_change_ends_although_somebody_needs_a_file_that_it_gives_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        await it.driver.ensure_volume("default", NEW, 1)

        async def keep(*arguments: Any, **options: Any) -> tuple[str, ...]:
            return ("it stays",)

        monkeypatch.setattr(it.driver, "delete_unused", keep)
        change = {"disks": changed_once(1, NEW), "disks_change": True}
        report = await it.wants(revision=11, **GIVEN | change)
        assert (report.disk_change, report.disk_fault) == (1, None)
        assert report.kept_files == ("it stays",)
        assert NEW in await it.driver.volumes("default")


@pytest.mark.parametrize("look", ["attached", "content"])
async def test_a_change_is_not_refused_because_nobody_can_look_at_it(
    look: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The guest writes to its new file already; its disks, or their pool, cannot be read then."""

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        begin, see = it.driver.disks.switch_to_overlays, getattr(it.driver.disks, look)
        begun: list[str] = []

        async def switch_to_overlays(*arguments: Any, **options: Any) -> None:
            await begin(*arguments, **options)
            begun.append("once")

        async def fail_once(*arguments: Any) -> Any:
            if begun == ["once"]:
                begun.append("looked at")
                raise HypervisorError("libvirt cannot tell")
            return await see(*arguments)

        monkeypatch.setattr(it.driver.disks, "switch_to_overlays", switch_to_overlays)
        monkeypatch.setattr(it.driver.disks, look, fail_once)
        await it.wants(revision=11, disks=changed_once(), disks_change=True, **GIVEN)
        assert {each.disk_fault for each in it.reports} == {None}
        assert it.reports[-1].disk_change == 1
        assert begun == ["once", "looked at"]


@pytest.mark.parametrize("call", ["definitions", "attached", "content"])
async def test_growth_that_timed_out_is_not_refused_while_qemu_hangs(call, monkeypatch) -> None:
    """libvirt completes it later, and the disk would be larger than its record."""
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        resize, read = it.driver.disks.resize, getattr(it.driver.disks, call)
        pending, grown = [], []

        async def time_out(*arguments: Any) -> None:
            pending.append(arguments)
            raise HypervisorUnavailable("libvirt has not answered")

        async def hang(*arguments: Any) -> Any:
            if pending:
                grown.append(await resize(*pending.pop()))
                raise HypervisorError("its QEMU does not respond to libvirt")
            return await read(*arguments)

        monkeypatch.setattr(it.driver.disks, "resize", time_out)
        monkeypatch.setattr(it.driver.disks, call, hang)
        larger = spec(disks=(DiskSpec(name="root", size_gib=20),))
        change = {"spec": larger, "disks": DiskState(change=1), "disks_change": True}
        await it.wants(revision=11, **GIVEN | change)
        await asyncio.sleep(60)
        assert {report.disk_fault for report in it.reports} == {None}
        assert (it.reports[-1].disk_change, len(grown)) == (1, 1)


async def test_guest_keeps_an_overlay_that_libvirt_has_not_saved(monkeypatch) -> None:
    """The snapshot waits for the guest's stop, after which the definition names the lower file."""
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        switch = it.driver.disks.switch_to_overlays

        async def switch_and_die(*arguments: Any, **options: Any) -> None:
            await switch(*arguments, **options)
            it.state.domains[VM].disks["vda"] = PoolFile(pool="default", name=ROOT)
            untracked = AsyncMock(side_effect=DiskUntracked("shut it down"))
            monkeypatch.setattr(it.driver.disks, "attached", untracked)
            raise HypervisorUnavailable("libvirtd has died")

        monkeypatch.setattr(it.driver.disks, "switch_to_overlays", switch_and_die)
        await it.wants(revision=11, disks=changed_once(), disks_change=True, **GIVEN)
        await asyncio.sleep(60)
        assert (it.reports[-1].disk_change, it.reports[-1].fault.code) == (0, "disk_untracked")

        it.state.guest_powers_off(VM)
        await asyncio.sleep(60)
        assert (it.reports[-1].disk_change, it.reports[-1].disk_fault) == (1, None)
        report = await it.wants(revision=12, generation=2, disks=changed_once(), **GIVEN)
        assert (report.power, report.disk_files) == (ObservedPower.RUNNING, ())
        assert it.state.domains[VM].disks["vda"].name == NEW


async def test_snapshot_is_confirmed_only_once_its_definition_is_saved(monkeypatch) -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        redefine = AsyncMock(side_effect=HypervisorError("No space left on device"))
        monkeypatch.setattr(it.driver.disks, "redefine", redefine)
        await it.wants(revision=11, disks=changed_once(), disks_change=True, **GIVEN)
        await asyncio.sleep(60)
        assert {(report.disk_change, report.disk_fault) for report in it.reports} == {(0, None)}
        redefine.side_effect = None
        await asyncio.sleep(120)
        assert (it.reports[-1].disk_change, it.reports[-1].disk_fault) == (1, None)
        lower, top = (PoolFile(pool="default", name=name) for name in (ROOT, NEW))
        redefine.assert_awaited_with(VM, [lower], top)


async def test_removing_a_vm_makes_and_keeps_the_volume_that_it_was_to_get() -> None:
    """A volume stays, and the next VM that has it takes the record at its word."""
    volume = DiskSpec(name="data", size_gib=1, volume="volume-1")

    async with node() as it:
        root = DiskSpec(name="root", size_gib=1)
        await it.wants(spec=spec(disks=(root,)))
        more = spec(disks=(root, volume))
        state = DiskState(change=1)
        report = await it.wants(
            revision=11,
            intent=Intent.REMOVE,
            spec=more,
            has_run=True,
            disks=state,
            disks_change=True,
        )
        assert report.removed
        assert await it.driver.volumes("default") == ("volume-1.qcow2",)


async def test_a_volume_that_was_never_made_is_made_with_its_vm() -> None:
    volume = DiskSpec(name="data", size_gib=1, volume="volume-1")

    async with node() as it:
        state = DiskState(change=1)
        change = {"disks": state, "disks_change": True, "disks_final": True}
        report = await it.wants(spec=spec(disks=(volume,)), **change)
        assert (it.power(), report.disk_change) == (ObservedPower.RUNNING, 1)


async def test_no_guest_goes_back_to_what_its_disk_was_once() -> None:
    """As it would after a restore, where a snapshot was taken since the backup."""

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        await it.driver.disks.switch_to_overlays(
            VM, 1, {"vda": PoolFile(pool="default", name=NEW)}, quiesced=False
        )
        it.state.guest_crashes(VM)
        report = await it.wants(revision=11, generation=2, **GIVEN)
        assert it.power() is not ObservedPower.RUNNING
        assert report.fault is not None
        assert NEW in report.fault.detail


async def test_a_survey_does_not_depend_on_what_libvirt_says_of_disks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with node() as it:
        await it.wants()

        async def attached(*arguments: Any) -> tuple[AttachedDisk, ...]:
            raise HypervisorError("disk 'sda' does not currently have a source assigned")

        monkeypatch.setattr(it.driver.disks, "attached", attached)
        domain_report = await it.agent.report_domains()
        assert [each.disks for each in domain_report.domains] == [()]


async def test_a_merge_has_ended_only_once_libvirt_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    """For a moment it reports no job, and still names the file that was merged."""
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        for name in (NEW, NEWER):
            file = PoolFile(pool="default", name=name)
            await it.driver.disks.switch_to_overlays(VM, 1, {"vda": file}, quiesced=False)
        state = DiskState(change=2, files=(DiskFiles(disk="root", files=(ROOT, NEW, NEWER)),))
        changes, wish = it.vms.disks.changes, desired(disks=state, **GIVEN)
        it.state.storage.ceph_pools.add("default")
        before = await it.driver.disks.attached(VM, 1)
        assert not await changes.merge_unneeded(wish), "it has begun"
        assert it.hooks.acts.count("merge_files") == 1

        async def attached(*arguments: Any) -> tuple[AttachedDisk, ...]:
            return before

        with monkeypatch.context() as patch:
            patch.setattr(it.driver.disks, "attached", attached)
            assert not await changes.merge_unneeded(wish)
        assert await changes.merge_unneeded(wish)
        assert changes.outcome(VM).merged == (PoolFile(pool="default", name=NEW),)
        assert it.hooks.acts.count("merge_files") == 1


async def test_a_file_is_not_merged_into_one_that_a_clone_needs() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        storage = it.state.storage
        storage.write(it.state.domains[VM].disks["vda"], 1, 11)
        new = PoolFile(pool="default", name=NEW)
        await it.driver.disks.switch_to_overlays(VM, 1, {"vda": new}, quiesced=False)
        clone = PoolFile(pool="default", name="clone.qcow2")
        storage.pool("default")[clone.name] = 1
        storage.over["default", clone.name] = ROOT
        storage.write(new, 1, 22)
        storage.ceph_pools.add("default")
        # The snapshot between the two files was deleted.
        state = DiskState(change=2, files=(DiskFiles(disk="root", files=(ROOT, NEW, NEWER)),))
        await it.wants(revision=11, disks=state, disks_change=True, **GIVEN)
        await it.wants(revision=12, disks=state, **GIVEN)
        assert dict(storage.read(clone)) == {1: 11}
        await it.driver.delete_volume("default", clone.name)
        await it.wants(revision=13, disks=state, **GIVEN)
        assert NEW not in await it.driver.volumes("default")


@pytest.mark.parametrize(
    ("size_gib", "is_blank", "chain"),
    [(0, False, (ROOT, NEW)), (1, True, (ROOT, NEW)), (1, False, (NEW,))],
    ids=["without a size", "without a backing file", "filled by another tool"],
)
async def test_new_file_that_qemu_has_died_in_making_is_made_again(
    size_gib: int, is_blank: bool, chain: tuple[str, ...]
) -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        it.state.guest_crashes(VM)
        storage = it.state.storage
        storage.pool("default")[NEW] = size_gib
        if is_blank:
            storage.blank["default", NEW] = None
        state = DiskState(change=1, files=(DiskFiles(disk="root", files=(ROOT, NEW)),))
        report = await it.wants(revision=11, disks=state, disks_change=True, **GIVEN)
        assert (report.disk_change, report.disk_fault) == (1, None)
        assert storage.chain(PoolFile(pool="default", name=NEW)) == chain
