"""Tests the agent's merges under a running guest: helpers, pivots, and what each may delete."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import AttachedDisk, DiskCopy, PoolVolumes
from agent.storage.pivots import COPY_LIMIT_S, was_made
from agent.storage.revert_checks import answer_revert_query
from shared.errors import HypervisorError
from shared.messages.protocol import Intent, VmReport
from shared.messages.queries import Query, QueryKind, RevertCheck
from shared.model import ObservedPower
from shared.parts.attachments import DiskState
from shared.parts.disk_moves import DiskPivot, PivotRequest, PivotResult
from shared.runtime.codec import unpack
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.agent.merges import RUNS, A, B, C, D, E, file, merge_slowly, recorded, run_on
from tests.worlds.core.world import desired

pytestmark = pytest.mark.virtual_clock

LIVE = RUNS | {"may_merge": True, "helper_merges": True}
# Snapshots end in B and in C, so only B is merged.
CHAIN = recorded(A, B, C, D, snapshot=(A, B, C))
CHAIN = replace(CHAIN, snapshots=recorded(snapshot=(A, B)).snapshots + CHAIN.snapshots)
PIVOT = DiskPivot(disk="root", pool="default", old=D, new=E, change=4)
GRANTED = replace(CHAIN, change=4, pivot=PIVOT)


async def await_request(it: Node) -> dict[int, int]:
    """Have B committed and bypassed; return what the guest sees."""
    data = await run_on(it, B, C, D)
    report = await it.wants(revision=11, disks=CHAIN, **LIVE)
    assert report.pivot_request == PivotRequest(disk="root", change=3)
    assert it.state.storage.chain(file(D)) == (A, C, D)
    return data


async def grant(it: Node, disks: DiskState = GRANTED, revision: int = 12, **more: Any) -> VmReport:
    await it.wants(revision=revision, disks=disks, **LIVE | more)
    return await it.later()


def seen(it: Node) -> dict[int, int]:
    return it.state.storage.read(it.state.domains[VM].disks["vda"])


async def test_pivot_deletes_the_old_top_file_before_the_guest_resumes() -> None:
    async with node() as it:
        data = await await_request(it)
        it.hooks.acts.clear()
        report = await grant(it)
        steps = ("pause", "switch_to_copy", "delete_volume", "resume")
        assert tuple(act for act in it.hooks.acts if act in steps)[:4] == steps
        assert report.pivot_result == PivotResult(change=4, is_made=True)
        assert (report.power, report.merged_files) == (ObservedPower.RUNNING, (file(B),))
        assert (set(await it.driver.volumes("default")), seen(it)) == ({A, C, E}, data)


async def test_deletion_is_durable_before_the_guest_resumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with node() as it:
        await await_request(it)
        delete, synced = it.driver.delete_volume, []

        async def noted(pool: str, volume: str, *, durable: bool = False) -> None:
            if durable:
                synced.append((volume, it.power()))
            await delete(pool, volume)

        monkeypatch.setattr(it.driver, "delete_volume", noted)
        await grant(it)
        assert synced[:1] == [(D, ObservedPower.PAUSED)]


@pytest.mark.parametrize("call", ["begin_copy", "delete_volume"])
async def test_open_pivot_does_not_block_a_revert(call: str) -> None:
    async with node() as it:
        await await_request(it)
        it.hooks.hold_after[call] = asyncio.Event()
        saved = recorded(snapshot=(A, B, C, D)).snapshots[0]  # requested during the pivot
        disks = replace(GRANTED, snapshots=(*GRANTED.snapshots, replace(saved, id="s-2")))
        await grant(it, disks)
        it.hooks.hold_after.clear()
        query = Query(id="q", kind=QueryKind.REVERT, vm_id=VM, domain_name=VM, payload=b"s-2")
        answer = await answer_revert_query(it.vms.disks.changes, it.fence, it.agent.desired, query)
        assert unpack(answer, RevertCheck).blockers == ()


async def test_guest_stays_paused_until_its_old_file_is_deleted_or_the_record_is_updated() -> None:
    async with node() as it:
        await await_request(it)
        it.hooks.refuse["delete_volume"] = HypervisorError("Input/output error")
        report = await grant(it)
        assert it.power() is ObservedPower.PAUSED
        assert report.pivot_result == PivotResult(change=4, is_made=True)
        await grant(it, recorded(A, B, C, E, snapshot=(A, B, C), change=4), 13)
        assert it.power() is ObservedPower.RUNNING
        it.hooks.refuse.clear()
        await asyncio.sleep(60)
        assert set(await it.driver.volumes("default")) == {A, C, E}


@pytest.mark.parametrize("call", ["begin_copy", "pause", "switch_to_copy", "delete_volume"])
@pytest.mark.parametrize("has_crashed", [False, True])
async def test_new_agent_concludes_a_pivot(call: str, has_crashed: bool) -> None:
    async with node() as it:
        data = await await_request(it)
        it.hooks.hold_after[call] = asyncio.Event()
        await grant(it)
        await it.stop_agent()
        it.hooks.hold_after.clear()
        if has_crashed:
            it.state.guest_crashes(VM)
        await it.start_agent()
        report = await grant(it, generation=1 + has_crashed, may_merge=False)
        is_made = call in ("switch_to_copy", "delete_volume")
        assert report.pivot_result == PivotResult(change=4, is_made=is_made)
        assert (it.power(), seen(it)) == (ObservedPower.RUNNING, data)
        assert {D, E} & set(await it.driver.volumes("default")) == {E if is_made else D}


async def die_in_pivot(it: Node, call: str) -> dict[int, int]:
    data = await await_request(it)
    it.hooks.hold_after[call] = asyncio.Event()
    await grant(it)
    await it.stop_agent()
    it.hooks.hold_after.clear()
    assert it.power() is ObservedPower.PAUSED
    await it.start_agent()
    return data


@pytest.mark.parametrize("call", ["pause", "switch_to_copy", "delete_volume"])
@pytest.mark.parametrize("is_pool_known", [True, False])
async def test_new_agent_resumes_a_guest_without_a_leader(
    call: str, is_pool_known: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with node() as it:
        data, attached = await die_in_pivot(it, call), it.driver.disks.attached

        async def by_paths(name: str, generation: int) -> tuple[AttachedDisk, ...]:
            disks = await attached(name, generation)
            return tuple(replace(d, files=tuple(f"/pool/{f}" for f in d.files)) for d in disks)

        with monkeypatch.context() as patch:
            if not is_pool_known:
                patch.setattr(it.driver.disks, "attached", by_paths)
            await it.vms.disks.changes.pivots.resume_guests()
        is_made = call != "pause"
        assert (it.power(), seen(it)) == (ObservedPower.RUNNING, data)
        assert (D in await it.driver.volumes("default")) is not is_made
        assert not it.state.domains[VM].copies
        report = await grant(it, may_merge=False)
        assert report.pivot_result == PivotResult(change=4, is_made=is_made)


@pytest.mark.parametrize("why", ["later order", "I/O error", "old file stays", "copy is gone"])
async def test_guest_waits_for_the_leader_unless_its_resume_is_safe(why: str) -> None:
    async with node() as it:
        await die_in_pivot(it, "switch_to_copy")
        if why == "later order":
            await it.fence.accept_revision(desired().term, VM, 13)
        elif why == "I/O error":
            it.state.domains[VM].io_error = True
        elif why == "old file stays":
            it.hooks.refuse["delete_volume"] = HypervisorError("Input/output error")
        else:
            known = it.fence.facts(VM).pivot
            assert known is not None
            await it.fence.record_pivot(VM, replace(known, is_made=True))
            it.state.storage.delete_volume("default", E)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(it.vms.disks.changes.pivots.resume_guests(), 60)
        assert it.power() is ObservedPower.PAUSED
        assert D in await it.driver.volumes("default")


async def test_guest_that_its_user_has_paused_stays_paused() -> None:
    async with node() as it:
        await await_request(it)
        await it.wants(revision=12, disks=CHAIN, **LIVE | {"intent": Intent.PAUSE})
        it.hooks.hold_after["switch_to_copy"] = asyncio.Event()
        await grant(it, revision=13, intent=Intent.PAUSE)
        assert it.state.domains[VM].disks["vda"] == file(E)
        await it.start_agent()
        await it.vms.disks.changes.pivots.resume_guests()
        assert it.power() is ObservedPower.PAUSED


@pytest.mark.parametrize(
    ("is_overlay", "below", "defined", "expected"),
    [
        (False, {D: C}, D, False),
        (False, {D: C, E: C}, D, False),
        (False, {D: C, E: C}, "", False),
        (False, {D: C, E: C}, E, True),
        (False, {E: C}, D, True),
        (False, {E: C}, "", True),
        # Another node has continued in the old file, and deleted the copy.
        (False, {D: C}, E, False),
        (True, {D: C}, D, False),
        (True, {D: C, E: ""}, D, False),
        (True, {D: C, E: D}, "", True),
        (True, {E: ""}, "", True),
    ],
)
def test_files_tell_whether_a_stopped_vm_has_pivoted(
    is_overlay: bool, below: dict[str, str], defined: str, expected: bool
) -> None:
    volumes = PoolVolumes(
        sizes_bytes=dict.fromkeys(below, 1),
        allocated_bytes={},
        below={name: lower for name, lower in below.items() if lower},
    )
    assert was_made(replace(PIVOT, is_overlay=is_overlay), volumes, [defined]) is expected


async def test_pool_without_the_disks_files_decides_nothing() -> None:
    async with node() as it:
        report = await grant(it, intent=Intent.STOP, permitted=False)
        assert report.pivot_result is None


async def test_slow_copy_of_a_pivot_continues_while_it_gains() -> None:
    async with node() as it:
        await await_request(it)
        it.state.fabric.times = replace(it.state.fabric.times, fetch_s=4 * COPY_LIMIT_S)
        await grant(it)
        await asyncio.sleep(4 * COPY_LIMIT_S)
        assert it.reports[-1].pivot_result == PivotResult(change=4, is_made=True)


async def test_pivot_is_given_up_for_a_guest_that_outruns_its_copy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with node() as it:
        await await_request(it)
        copy_of = it.driver.disks.copy_of

        async def never_less(*arguments: Any) -> DiskCopy | None:
            copy = await copy_of(*arguments)
            return copy and replace(copy, done_bytes=1, has_all=False)

        monkeypatch.setattr(it.driver.disks, "copy_of", never_less)
        await grant(it)
        await asyncio.sleep(2 * COPY_LIMIT_S + 5)
        report = it.reports[-1]
        assert report.pivot_result == PivotResult(change=4, is_made=False)
        assert "faster than it is copied" in str(report.fault)
        assert E not in await it.driver.volumes("default")


async def test_restored_record_learns_of_a_pivot() -> None:
    async with node() as it:
        await await_request(it)
        await grant(it)
        (missed,) = (await grant(it, CHAIN, 13)).missed_moves
        assert missed.names == {D: E}


async def test_new_agent_trusts_no_header_and_commits_again() -> None:
    async with node() as it:
        await await_request(it)
        await it.start_agent()
        merge_slowly(it, 100)
        report = await it.wants(revision=11, disks=CHAIN, **LIVE)
        assert it.state.storage.chain(file(D)) == (A, B, C, D)
        assert (report.pivot_request, VM in it.state.storage.helpers) == (None, True)


async def test_guest_that_is_restarted_without_a_leader_gets_a_new_commit() -> None:
    async with node() as it:
        await await_request(it)
        merge_slowly(it, 100)
        await it.driver.arm_reboot(VM, 1)
        it.state.guest_reboots(VM)
        await asyncio.sleep(50)
        assert it.power() is ObservedPower.RUNNING
        assert it.state.storage.chain(file(D)) == (A, B, C, D)
        assert VM in it.state.storage.helpers


async def test_end_of_a_guest_is_not_reported_while_its_helper_may_live() -> None:
    async with node() as it:
        await run_on(it, B, C, D)
        merge_slowly(it, 1000)
        await it.wants(revision=11, disks=CHAIN, **LIVE)
        it.hooks.refuse["end_live_merge"] = HypervisorError("Failed to terminate process")
        await it.wants(revision=12, disks=CHAIN, **LIVE | {"intent": Intent.STOP})
        await asyncio.sleep(100)
        assert (it.power(), it.reports[-1].power) == (ObservedPower.STOPPED, ObservedPower.RUNNING)
        (listed,), _ = await it.agent.list_domains()
        assert listed.power is ObservedPower.UNKNOWN
        it.hooks.refuse.clear()
        await asyncio.sleep(10)
        assert (it.reports[-1].power, it.state.storage.helpers) == (ObservedPower.STOPPED, {})


@pytest.mark.parametrize(
    ("cause", "words"),
    [
        ("upgrade", "finalize-upgrade"),
        ("failure", "Input/output error"),
        ("full", "too little for a merge"),
        (A, "'clone.qcow2' is an overlay"),
        (D, "'clone.qcow2' is an overlay"),
    ],
)
async def test_merge_that_cannot_proceed_is_reported_with_its_cause(
    cause: str, words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with node() as it:
        await run_on(it, B, C, D)
        storage, lower = it.state.storage, it.state.storage.read(file(A))
        if cause == "failure":
            it.hooks.refuse["begin_live_merge"] = HypervisorError("Input/output error")
        elif cause == "full":
            monkeypatch.setattr(it.state, "free_bytes", lambda pool: 0)
        elif cause != "upgrade":
            storage.pool("default")["clone.qcow2"] = 1
            storage.over["default", "clone.qcow2"] = cause
        allowed = LIVE | {"helper_merges": cause != "upgrade"}
        report = await it.wants(revision=11, disks=CHAIN, **allowed)
        assert words in str(report.fault)
        assert "still use 1.0 GiB" in str(report.fault)
        assert (storage.read(file(A)), "merge_files" in it.hooks.acts) == (lower, False)

        monkeypatch.undo()
        it.hooks.refuse.clear()
        storage.delete_volume("default", "clone.qcow2")
        await it.wants(revision=12, disks=CHAIN, **LIVE)
        await asyncio.sleep(100)
        assert it.reports[-1].fault is None
        assert it.reports[-1].pivot_request is not None
