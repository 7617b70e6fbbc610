"""Tests the removal that keeps a VM's disks, and the orders that undelete or purge them."""

from __future__ import annotations

import asyncio
import zlib
from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace

from agent.guest.uefi_variables import read_uefi_variables
from agent.hypervisor.disk_plan import PoolVolumes
from agent.simulated.tpms import secret_of
from agent.storage.deleted_disks import DeletedDisks, _missing, may_change
from agent.storage.disks import deleted_although_kept
from shared.errors import HypervisorError, HypervisorUnavailable, PoolAtWork, PoolSilent
from shared.messages.deleted import ChangeMark, MarkResult
from shared.messages.protocol import Intent, VmReport
from shared.messages.queries import Query, QueryKind
from shared.model import BootSpec, DiskSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskOrigin, DiskState, PoolFile, VmSnapshot
from shared.parts.deletion import DeletionMark, KeptFiles, MarkState
from shared.parts.spec_parts import Firmware
from shared.parts.tpm import DesiredTpm
from shared.runtime.codec import pack, unpack
from tests.image_replicas import IMAGE
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.agent.drift import GIVEN, NEW, ROOT, create_overlay, made_of
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock

DELETED, UNDELETED, PURGED, UNKNOWN = MarkState
MEMORY = f"{VM}+1.memory"
VOLUME = "volume-k3f9q2000000000000000000bb"
FIRST, SECOND, THIRD = (f"{VOLUME}{change}.qcow2" for change in ("", "+1", "+2"))
STANDBY_ROOT, STANDBY_DATA = (f"standby-series-1.{disk}.qcow2" for disk in ("root", "data"))
WITH_SNAPSHOT = GIVEN | {"disks": made_of(ROOT, NEW)}


def files(*names: str, pool: str = "default") -> tuple[PoolFile, ...]:
    return tuple(PoolFile(pool=pool, name=name) for name in names)


KEPT = KeptFiles(files=files(NEW, ROOT), needed=(files(NEW),))


def mark(state: MarkState, number: int = 2) -> DeletionMark:
    return DeletionMark(id=VM, number=number, state=state)


def deleted_disks(it: Node) -> DeletedDisks:
    parts = (it.driver, it.driver.disks, it.driver.restores, it.vms.markers, it.fence)
    return DeletedDisks(*parts, it.agent.desired())


async def ask(disks: DeletedDisks, state: MarkState, kept: KeptFiles = KEPT) -> MarkResult:
    order = pack(ChangeMark(mark=mark(state), kept=kept, domain_name=VM))
    query = Query(id="q", kind=QueryKind.DELETED, vm_id="", domain_name="", payload=order)
    return unpack(await disks.answer(query), MarkResult)


async def order(it: Node, **changes: Any) -> VmReport:
    return await it.wants(revision=20 + len(it.reports), **changes)


async def delete(it: Node, **changes: Any) -> VmReport:
    return await order(it, intent=Intent.REMOVE, permitted=False, keeps_disks=True, **changes)


async def run_with_snapshot(it: Node) -> None:
    await order(it, **GIVEN | {"has_run": False})
    await order(it, **WITH_SNAPSHOT, disks_change=True)
    await order(it, **WITH_SNAPSHOT)


async def delete_with_snapshot(it: Node) -> DeletedDisks:
    await run_with_snapshot(it)
    assert (await delete(it, **WITH_SNAPSHOT)).removed
    await ask(disks := deleted_disks(it), DELETED)
    return disks


@pytest.mark.parametrize(
    ("known", "allowed"),
    [
        (None, {DELETED, UNDELETED}),
        *((mark(state, 1), {DELETED, UNDELETED}) for state in MarkState),
        (mark(DELETED), {DELETED, UNDELETED, PURGED}),
        (mark(UNDELETED), {UNDELETED}),
        (mark(PURGED), {PURGED}),
        (mark(UNKNOWN), set()),
        *((mark(state, 3), set()) for state in MarkState),
    ],
)
def test_only_a_known_deletion_is_purged(
    known: DeletionMark | None, allowed: set[MarkState]
) -> None:
    assert {state for state in MarkState if may_change(known, mark(state))} == allowed


@pytest.mark.parametrize(
    ("tops", "backing", "missing"),
    [
        ((NEW,), {NEW: ROOT, ROOT: ""}, ()),
        ((NEW,), {ROOT: ""}, (NEW,)),
        ((NEW,), {NEW: ROOT}, (ROOT,)),
        ((NEW,), {NEW: ""}, ()),
        ((NEW,), {NEW: ROOT, ROOT: NEW}, ()),
        ((ROOT,), {ROOT: f"{IMAGE}.img"}, ()),
        ((ROOT,), {ROOT: "standby-series-1-root.qcow2"}, ("standby-series-1-root.qcow2",)),
        ((NEW, ROOT), {ROOT: ""}, ()),
        ((NEW, ROOT), {}, (NEW,)),
    ],
)
def test_undelete_needs_one_top_file_with_its_own_backing_files(
    tops: tuple[str, ...], backing: dict[str, str], missing: tuple[str, ...]
) -> None:
    content = PoolVolumes(sizes_bytes=dict.fromkeys(backing, 1), allocated_bytes={}, below=backing)
    found = _missing(KeptFiles(needed=(files(*tops),)), {"default": content})
    assert tuple(found) == files(*missing)


@pytest.mark.parametrize(
    ("in_snapshot", "in_volume", "is_changing", "deleted"),
    [
        ((FIRST,), (FIRST, THIRD), False, ()),
        ((FIRST, SECOND), (FIRST, THIRD), False, (SECOND,)),
        ((FIRST, SECOND), (FIRST, THIRD), True, ()),
        ((STANDBY_DATA, SECOND), (THIRD,), False, (STANDBY_DATA, SECOND)),
        ((STANDBY_DATA, SECOND), (STANDBY_DATA, THIRD), False, (SECOND,)),
        (("vm-2-root.qcow2", SECOND), (THIRD,), False, ("vm-2-root.qcow2", SECOND)),
        ((ROOT, SECOND), (THIRD,), False, (SECOND,)),
    ],
)
def test_removal_deletes_what_only_snapshots_have_of_a_volume(
    in_snapshot, in_volume, is_changing, deleted
):
    def chains(root, data):
        return DiskFiles(disk="root", files=root), DiskFiles(disk="data", files=data)

    at, earlier = datetime(2026, 1, 1, tzinfo=UTC), chains((STANDBY_ROOT, ROOT), in_snapshot)
    snapshot = VmSnapshot(id="s", name="s", created_at=at, files=earlier)
    state = DiskState(change=2, files=chains((NEW,), in_volume), snapshots=(snapshot,))
    disks = (DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1, volume=VOLUME))
    wanted = desired(vm_id=VM, spec=spec(disks=disks), disks=state, disks_change=is_changing)
    assert deleted_although_kept(wanted) == set(files(*deleted))


async def test_removal_keeps_only_the_disks_and_a_purge_deletes_them() -> None:
    async with node() as it:
        disks = await delete_with_snapshot(it)
        assert (it.state.domains, await it.driver.console_size(VM)) == ({}, 0)
        assert it.state.pools["default"].keys() == {ROOT, NEW}
        assert (await ask(disks, DELETED)).used_bytes["default"] > 0

        assert await ask(disks, PURGED) == MarkResult()
        assert it.state.pools["default"] == {}
        assert (await ask(disks, UNDELETED)).refused


async def test_undelete_is_recorded_only_with_all_files_and_then_refuses_a_purge() -> None:
    async with node() as it:
        disks, pool = await delete_with_snapshot(it), it.state.pools["default"]
        size_gib = pool.pop(ROOT)
        assert (await ask(disks, UNDELETED)).missing == files(ROOT)
        assert it.fence.deletions[VM] == mark(DELETED)

        pool[ROOT] = size_gib
        assert not (await ask(disks, UNDELETED)).missing
        await it.start_agent()
        assert (await ask(deleted_disks(it), PURGED)).refused
        assert pool.keys() == {ROOT, NEW}


async def test_orders_wait_for_the_domain_and_for_the_pool() -> None:
    async with node() as it:
        await run_with_snapshot(it)
        with pytest.raises(PoolAtWork):
            await ask(disks := deleted_disks(it), DELETED)
        await delete(it, **WITH_SNAPSHOT)
        await ask(disks, DELETED)

        for error in (PoolSilent("not mounted"), HypervisorError("cannot be used")):
            it.hooks.refuse["pool_content"] = error
            with pytest.raises(type(error)):
                await ask(disks, PURGED)
        assert it.fence.deletions[VM] == mark(DELETED)


async def test_memory_files_are_purged_as_far_as_the_node_has_their_pools() -> None:
    async with node() as it:
        disks = await delete_with_snapshot(it)
        it.state.pools["shared"][MEMORY] = 1
        memory = (*files(MEMORY, pool="shared"), *files(MEMORY, pool="of-another-node"))
        await ask(disks, PURGED, replace(KEPT, files=(*memory, *KEPT.files)))
        assert it.state.pools["default"] == it.state.pools["shared"] == {}


@pytest.mark.parametrize("is_needed", [False, True])
async def test_slow_purge_is_answered_at_once_when_it_is_repeated(is_needed: bool) -> None:
    async with node() as it:
        disks = await delete_with_snapshot(it)
        if is_needed:
            it.state.add_foreign("pet", "somebody-elses")
            it.state.domains["pet"].disks["vda"] = KEPT.files[1]
        delete_unused = it.driver.delete_unused

        async def slowly(files: Any, caution: Any) -> tuple[str, ...]:
            await asyncio.sleep(20 * len(files))
            return await delete_unused(files, caution)

        it.driver.delete_unused = slowly  # type: ignore[assignment]
        first = asyncio.create_task(ask(disks, PURGED))
        await asyncio.sleep(10)
        with pytest.raises(PoolAtWork):
            await ask(disks, PURGED)
        result = await first
        assert len(result.retained) == is_needed
        assert await asyncio.wait_for(ask(disks, PURGED), 1) == result


async def test_purge_frees_the_disk_that_has_the_agents_state() -> None:
    async with node() as it:
        disks, append = await delete_with_snapshot(it), it.log.append

        def append_if_space(record: bytes) -> None:
            if it.state.pools["default"]:
                raise OSError("no space left on device")
            append(record)

        it.log.append = append_if_space  # type: ignore[method-assign]
        with pytest.raises(HypervisorUnavailable):
            await ask(disks, UNDELETED)
        await ask(disks, PURGED)
        assert (it.state.pools["default"], it.fence.deletions[VM]) == ({}, mark(PURGED))


async def test_removal_waits_until_the_leader_has_the_last_tpm_state() -> None:
    with_tpm = spec(hardware=replace(spec().hardware, tpm=True))
    async with node() as it:
        await order(it, spec=with_tpm, tpm=DesiredTpm(is_new=True))
        it.state.tpms.store_secret(VM, b"last")
        report = await delete(it, spec=with_tpm, tpm=DesiredTpm())
        assert report.tpm is not None
        assert (report.removed, secret_of(report.tpm.state)) == (False, b"last")

        stored = DesiredTpm(number=1, generation=1, digest=report.tpm.digest)
        assert (await delete(it, spec=with_tpm, tpm=stored)).removed
        assert await it.driver.tpm.read(desired().domain_uuid) is None


async def test_removal_waits_until_the_leader_has_the_last_uefi_variables() -> None:
    uefi = spec(boot=BootSpec(kernel="tiny-kernel", firmware=Firmware.UEFI))
    async with node() as it:
        await order(it, spec=uefi)
        assert not (await delete(it, spec=uefi)).removed
        packed = await read_uefi_variables(it.driver, desired(spec=uefi))
        assert (await delete(it, spec=uefi, uefi_sum=zlib.crc32(packed))).removed


async def test_removal_waits_until_the_record_has_a_merge_by_another_tool() -> None:
    async with node() as it:
        await run_with_snapshot(it)
        it.state.domains[VM].disks["vda"] = KEPT.files[1]
        del it.state.pools["default"][NEW]
        report = await delete(it, **WITH_SNAPSHOT)
        assert (report.removed, report.disk_files) == (False, ((ROOT,),))
        assert (await delete(it, **GIVEN, disks=made_of(ROOT))).removed


@pytest.mark.parametrize("is_overlay", [True, False])
async def test_undeleted_vm_does_not_start_without_another_tools_file(is_overlay: bool) -> None:
    async with node() as it:
        await order(it, **GIVEN | {"has_run": False})
        create_overlay(it, "theirs")
        if not is_overlay:
            del it.state.storage.over["default", "theirs"]
        removal = await delete(it, **GIVEN)
        assert removal.removed
        assert removal.differences
        await it.start_agent()
        for state in (DELETED, UNDELETED):
            await ask(deleted_disks(it), state, KeptFiles(files=files(ROOT)))

        report = await order(it, generation=3, **GIVEN)
        assert report.fault is not None
        assert "/default/theirs" in report.fault.detail
        assert report.power is not ObservedPower.RUNNING


@pytest.mark.parametrize("is_complete", [True, False])
async def test_interrupted_copy_of_an_image_is_not_kept(is_complete: bool) -> None:
    async with node() as it:
        pool = it.state.pools["default"]
        pool.update({ROOT: 1} if is_complete else {ROOT: 1, f"{ROOT}.1": 1})
        origins = (DiskOrigin(disk="root", image=IMAGE, copied=True),)
        assert (await delete(it, spec=GIVEN["spec"], origins=origins)).removed
        assert pool == ({ROOT: 1} if is_complete else {})
