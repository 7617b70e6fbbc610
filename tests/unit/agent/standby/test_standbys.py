"""Tests how agents capture disks for standbys, and keep their copies, on simulated nodes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from agent.disk_precedence import INTERRUPT_LIMIT_S
from agent.hypervisor.disk_plan import WantedDisk, chain_of_disk
from agent.hypervisor.standbys import checkpoint_of
from agent.standby.staged_files import ABANDONED_AFTER_S
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.journals.migration import MigrationStage
from shared.messages.protocol import Intent
from shared.messages.standby_orders import (
    SalvageDisk,
)
from shared.messages.vault import Stage
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState
from tests.worlds.agent.agent_world import VM, Node
from tests.worlds.agent.standby_pair import (
    LEAVING,
    ROOT,
    ROOT_1,
    ROOT_2,
    SPEC,
    STOPPED,
    Pair,
    capture,
    confirm,
    content_of,
    detail,
    file,
    finish,
    keep,
    own,
    receive,
    running,
)
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock


async def test_later_copies_hold_only_the_changes_and_leave_earlier_ones() -> None:
    async with running() as pair:
        await pair.copies(3)

        assert [pair.shows(own(each)) for each in (1, 2, 3)] == [content_of(n) for n in (1, 2, 3)]
        assert pair.standby.state.storage.content("default", own(3)).blocks == {0: 3, 3: 3}
        assert not pair.standby.state.storage.unflushed
        pair.check_nothing_is_left(ROOT)
        marks = pair.source.state.storage.content("default", ROOT).checkpoints
        assert list(marks) == [checkpoint_of("copy-3")]


async def test_copy_is_whole_with_the_reason_after_qemu_was_killed() -> None:
    async with running() as pair:
        await pair.copies(2)
        pair.write(9, 9)
        pair.source.state.guest_crashes(VM)
        await pair.source.wants(spec=SPEC, revision=11, generation=2, has_run=True)

        captured = await pair.transfer(3, 2, generation=2)

        assert "no dirty bitmap" in captured.captured[0].why_whole
        assert pair.shows(own(3)) == content_of(2) | {9: 9}
        await finish(pair.standby, keep(3))
        assert len(pair.standby.state.pools["default"]) == 2


async def test_increment_after_a_failed_transfer_has_the_changes_of_both() -> None:
    async with running() as pair:
        await pair.copies(1)
        pair.write(2, 2)
        await finish(pair.source, capture(2, 1))
        pair.write(3, 3)

        await pair.transfer(3, 1)

        assert pair.shows(own(3)) == content_of(1) | {2: 2, 3: 3}
        pair.check_nothing_is_left(ROOT)


async def test_stopped_vm_is_captured() -> None:
    async with running() as pair:
        await pair.copies(1)
        pair.write(2, 2)
        await pair.source.wants(spec=SPEC, revision=11, **STOPPED)

        captured = await pair.transfer(2, 1, generation=0)

        assert not captured.captured[0].why_whole
        assert pair.shows(own(2)) == content_of(1) | {2: 2}


@pytest.mark.parametrize(
    ("changes", "left"),
    [
        (STOPPED, (ROOT,)),
        ({"intent": Intent.REMOVE}, ()),
        ({"intent": Intent.RELEASE}, (ROOT,)),
        ({"intent": Intent.LEAVE, "migration": LEAVING}, (ROOT,)),
        ({"migration": replace(LEAVING, stage=MigrationStage.PREPARE)}, (ROOT,)),
        (
            {
                "disks_change": True,
                "disks": DiskState(change=1, files=(DiskFiles(disk="root", files=(ROOT, ROOT_1)),)),
            },
            (ROOT_1, ROOT),
        ),
    ],
    ids=["stop", "removal", "release", "leaving", "migration", "snapshot"],
)
async def test_other_work_ends_a_capture_at_once(
    changes: dict[str, Any], left: tuple[str, ...]
) -> None:
    async with running() as pair:
        order = await pair.begin_long_capture()

        report = await pair.source.wants(spec=SPEC, revision=11, **changes)

        assert (report.revision, report.fault) == (11, None)
        pair.check_nothing_is_left(*left)
        work = await finish(pair.source, order)
        assert work.problem is not None
        assert work.problem.retryable


async def test_disk_is_not_captured_until_its_interrupted_merge_is_repaired() -> None:
    async with running() as pair:
        node, chains = pair.source, ((ROOT, ROOT_1), (ROOT, ROOT_1, ROOT_2))
        for number, chain in enumerate(chains, start=1):
            disks = DiskState(change=number, files=(DiskFiles(disk="root", files=chain),))
            await node.wants(spec=SPEC, revision=10 + number, disks=disks, disks_change=True)
        node.state.guest_crashes(VM)
        node.state.storage.over["default", ROOT_2] = ROOT
        node.hooks.refuse["relink"] = HypervisorError("locked")
        await node.wants(spec=SPEC, revision=13, disks=disks, **STOPPED)
        order = replace(capture(1), generation=0, disks=disks)
        assert "interrupted merge" in detail(await finish(node, order))


async def test_start_ends_the_capture_of_a_stopped_vm() -> None:
    async with running() as pair:
        await pair.source.wants(spec=SPEC, revision=11, **STOPPED)
        order = await pair.begin_long_capture(generation=0)
        pair.source.hooks.acts.clear()

        await pair.source.wants(spec=SPEC, revision=12, generation=2, has_run=True)

        acts = pair.source.hooks.acts
        assert acts.index("end_capture") < acts.index("define")
        assert pair.source.power() is ObservedPower.RUNNING
        assert "the VM is starting" in detail(await finish(pair.source, order))


async def test_stop_goes_on_if_the_capture_cannot_be_ended() -> None:
    async with running() as pair:
        await pair.begin_long_capture()
        pair.source.hooks.refuse["end_capture"] = HypervisorUnavailable("QEMU hangs")

        await pair.source.wants(spec=SPEC, revision=11, **STOPPED)
        await asyncio.sleep(INTERRUPT_LIMIT_S)

        assert pair.source.power() is ObservedPower.STOPPED
        pair.source.hooks.refuse.clear()
        await asyncio.sleep(15)
        pair.check_nothing_is_left(ROOT)


async def test_captured_files_travel_on_after_the_vm_has_stopped() -> None:
    async with running() as pair:
        pair.write(1, 1)
        captured = await finish(pair.source, capture(1))
        await pair.source.wants(spec=SPEC, revision=11, **STOPPED)

        await finish(pair.standby, receive(capture(1), captured))

        assert pair.shows(own(1)) == {1: 1}


@pytest.mark.parametrize("is_refused", [False, True])
async def test_merge_in_ceph_ends_a_capture_unless_it_was_refused_before(is_refused: bool) -> None:
    async with running() as pair:
        node, chains = pair.source, ((ROOT, ROOT_1), (ROOT, ROOT_1, ROOT_2))
        for number, chain in enumerate(chains, start=1):
            disks = DiskState(change=number, files=(DiskFiles(disk="root", files=chain),))
            await node.wants(spec=SPEC, revision=10 + number, disks=disks, disks_change=True)
        node.state.storage.ceph_pools.add("default")
        kind = HypervisorError if is_refused else HypervisorUnavailable
        node.hooks.refuse["merge_files"] = kind("no")
        await node.wants(spec=SPEC, revision=13, disks=disks)

        order = await pair.begin_long_capture(disks=disks)

        assert (await finish(node, order)).stage is (Stage.DONE if is_refused else Stage.FAILED)


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"vm": "vm-2"}, "not on this node"),
        ({"generation": 2}, "has restarted"),
        ({"generation": 0}, "the VM is starting"),
        ({"disks": DiskState(change=1)}, "its disks have changed"),
    ],
)
async def test_no_capture_begins_for_an_order_of_another_state(
    changes: dict[str, Any], why: str
) -> None:
    async with running() as pair:
        assert why in detail(await finish(pair.source, capture(1, **changes)))
        assert "prepare_capture" not in pair.source.hooks.acts


async def test_no_capture_begins_while_a_rival_has_the_vm() -> None:
    async with running() as pair:
        pair.source.vms.disks.changes.precedence.add_competitor(
            "it is copied", lambda vm_id: vm_id == VM
        )

        assert "it is copied" in detail(await finish(pair.source, capture(1)))


async def test_no_capture_begins_while_the_guest_writes_to_another_tools_file() -> None:
    async with running() as pair:
        files = {"vda": file("by-hand.qcow2")}
        await pair.source.driver.disks.switch_to_overlays(VM, 1, files, quiesced=False)

        assert "disk_elsewhere" in detail(await finish(pair.source, capture(1)))


async def test_capture_takes_another_local_pool_or_says_how_much_is_needed() -> None:
    node = Node(pools=("default", "spare"))
    await node.start_agent()
    await node.wants(spec=SPEC)
    capacity_gib = int(node.state.facts.pools[0].capacity_gib)
    node.state.pools["default"]["other"] = capacity_gib - 2

    assert (await finish(node, capture(1))).captured[0].file.pool == "spare"

    node.state.pools["spare"]["other"] = capacity_gib - 1
    assert "no pool of the VM's node has 2.0 GiB free" in detail(await finish(node, capture(2)))
    await node.stop_agent()


async def test_capture_ends_before_it_fills_its_pool() -> None:
    async with running() as pair:
        order, state = await pair.begin_long_capture(), pair.source.state

        state.pools["default"]["other"] = int(state.facts.pools[0].capacity_gib) - 3

        assert "ran low on space" in detail(await finish(pair.source, order))
        await asyncio.sleep(1)
        pair.check_nothing_is_left("other", ROOT)


async def test_next_agent_ends_a_capture_and_does_not_repeat_it() -> None:
    async with running() as pair:
        order = await pair.begin_long_capture()
        theirs = "novacron-capture-n3@vm-2.root.copy-7"
        pair.source.state.pools["shared"][theirs] = 1

        await pair.source.start_agent()
        await pair.source.wants(spec=SPEC)

        assert not pair.source.state.captures
        assert "already started" in detail(await finish(pair.source, order))
        pair.check_nothing_is_left(ROOT)
        await asyncio.sleep(ABANDONED_AFTER_S + 1)
        assert theirs in pair.source.state.pools["shared"]


async def test_captured_files_go_when_no_leader_asks_for_them() -> None:
    async with running() as pair:
        await finish(pair.source, capture(1))
        await asyncio.sleep(ABANDONED_AFTER_S - 10)
        assert (await finish(pair.source, capture(1))).stage is Stage.DONE
        await asyncio.sleep(ABANDONED_AFTER_S - 10)
        assert len(pair.source.state.pools["default"]) == 2

        await asyncio.sleep(20)

        pair.check_nothing_is_left(ROOT)


async def test_captured_files_go_with_their_vm() -> None:
    async with running() as pair:
        await finish(pair.source, capture(1))

        await pair.source.wants(spec=SPEC, revision=11, intent=Intent.REMOVE)

        pair.check_nothing_is_left()


async def test_increment_is_refused_without_all_of_its_base() -> None:
    async with running() as pair:
        await pair.copies(2)
        pair.standby.state.storage.delete_volume("default", own(1))
        captured = await finish(pair.source, capture(3, 2))

        work = await finish(pair.standby, receive(capture(3, 2), captured))

        assert detail(work).startswith("disk_missing")
        assert detail(await finish(pair.standby, confirm(2))).startswith("disk_missing")


async def test_half_a_copy_is_not_done_for_the_next_agent_and_is_deleted() -> None:
    async with running() as pair:
        await pair.copies(1)
        order = receive(capture(2, 1), await finish(pair.source, capture(2, 1)))
        await pair.standby.standbys.execute(order)
        assert pair.standby.state.storage.partial

        await pair.standby.start_agent()

        assert (await finish(pair.standby, order)).stage is Stage.FAILED
        await finish(pair.standby, keep(1))
        assert own(2) not in pair.standby.state.pools["default"]


async def test_keep_merges_what_lies_below_and_deletes_all_without_copies() -> None:
    async with running() as pair:
        await pair.copies(4)

        await finish(pair.standby, keep(3, 4))

        assert [pair.shows(own(each)) for each in (3, 4)] == [content_of(3), content_of(4)]
        assert len(pair.standby.state.pools["default"]) == 3
        await finish(pair.standby, keep())
        assert not pair.standby.state.pools["default"]


@pytest.mark.parametrize("after_s", [0.2, 0.7, 1.2])
async def test_every_copy_that_is_confirmed_after_a_killed_merge_is_exact(after_s: float) -> None:
    """A restored record may name copies that were given up since."""
    async with running() as pair:
        await pair.copies(4)
        keeping = asyncio.ensure_future(finish(pair.standby, keep(4)))
        await asyncio.sleep(after_s)
        keeping.cancel()
        await pair.standby.start_agent()

        confirmed = [n for n in (1, 2, 3, 4) if (await finish(pair.standby, confirm(n))).chains]

        assert confirmed[-2:] == [3, 4]
        assert [pair.shows(own(each)) for each in confirmed] == [content_of(n) for n in confirmed]
        await finish(pair.standby, keep(4, revision=6))
        assert (pair.shows(own(4)), len(pair.standby.state.pools["default"])) == (content_of(4), 2)


async def test_merge_ends_before_it_fills_its_pool() -> None:
    async with running() as pair:
        await pair.copies(2)
        state = pair.standby.state
        state.pools["default"]["other"] = int(state.facts.pools[0].capacity_gib) - 3

        assert "too little to merge" in detail(await finish(pair.standby, keep(2)))
        assert pair.shows(own(2)) == content_of(2)


async def test_keep_deletes_nothing_for_a_record_that_is_older_than_the_files() -> None:
    async with running() as pair:
        await pair.copies(3)
        await finish(pair.standby, keep(3))

        assert detail(await finish(pair.standby, keep(1))).startswith("disk_missing")
        assert pair.shows(own(3)) == content_of(3)


@pytest.mark.parametrize("copies", [(), (3,)])
async def test_keep_spares_files_below_another_overlay(copies: tuple[int, ...]) -> None:
    async with running() as pair:
        await pair.copies(3)
        storage = pair.standby.state.storage
        storage.pools["default"][ROOT_1] = 1
        storage.over["default", ROOT_1] = own(2)

        await finish(pair.standby, keep(*copies))

        assert pair.shows(ROOT_1) == content_of(2)
        assert own(1) in storage.pools["default"], "nothing is merged"


async def test_keep_is_refused_up_to_the_revision_of_a_confirmation() -> None:
    async with running() as pair:
        await pair.copies(1)
        await finish(pair.standby, confirm(1))

        assert detail(await finish(pair.standby, keep(revision=5))).startswith("stale_revision")
        assert (await finish(pair.standby, keep(revision=6))).stage is Stage.DONE


async def start_from(pair: Pair, node: Node, copy: int) -> dict[str, Any]:
    """Start the VM from a copy as the leader does; return the fields of its desired state."""
    confirmed = await finish(node, confirm(copy))
    chain = DiskFiles(disk="root", files=(*confirmed.chains[0].files, ROOT_1))
    disks = DiskState(change=1, rewound=1, files=(chain,), discarded=confirmed.other_files)
    larger = spec(disks=(DiskSpec(name="root", size_gib=2),))
    fields = {"spec": larger, "generation": 2, "has_run": True, "disks": disks}
    report = await node.wants(revision=20, disks_change=True, disks_final=True, **fields)
    assert (report.power, report.fault) == (ObservedPower.RUNNING, None)
    assert pair.shows(ROOT_1) == content_of(copy)
    return fields | {"disks": replace(disks, discarded=())}


async def test_vm_starts_from_a_copy_and_its_lower_files_are_merged() -> None:
    async with running() as pair:
        await pair.copies(3)
        node = pair.standby
        fields = await start_from(pair, node, 2)
        assert own(3) not in node.state.pools["default"]
        node.state.storage.ceph_pools.add("default")  # its merges need no leader

        for revision in (21, 22, 23):
            report = await node.wants(revision=revision, **fields)
            there = tuple(
                n for n in fields["disks"].files[0].files if n in node.state.pools["default"]
            )
            fields["disks"] = replace(fields["disks"], files=(DiskFiles(disk="root", files=there),))

        assert not report.differences
        assert (pair.shows(ROOT_1), len(node.state.pools["default"])) == (content_of(2), 2)
        await node.wants(revision=30, intent=Intent.REMOVE, **fields)
        assert not node.state.pools["default"]


@pytest.mark.parametrize("lost", ["", "delete_volume"])
async def test_lower_files_go_when_the_vm_has_migrated_as_one_file(lost: str) -> None:
    async with running() as pair:
        await pair.copies(3)
        fields = await start_from(pair, pair.standby, 3)
        fields["disks"] = replace(fields["disks"], files=(DiskFiles(disk="root", files=(ROOT_1,)),))
        pair.standby.hooks.lose_answers_of = lost

        order = replace(LEAVING, copied=("root",))
        await pair.standby.wants(revision=30, intent=Intent.LEAVE, migration=order, **fields)

        assert not pair.standby.state.pools["default"]


SALVAGE = SalvageDisk(
    vm=VM,
    domain_name=VM,
    disk="root",
    file=file(f"volume-{26 * '1'}.qcow2"),
    size_gib=1,
    tops=(ROOT_2, ROOT),
)


async def test_salvage_waits_for_the_guests_end_and_covers_its_newest_file() -> None:
    async with running() as pair:
        node = pair.source
        pair.write(1, 1)
        assert (await node.standbys.execute(SALVAGE)).stage is Stage.WAITING
        await node.wants(spec=SPEC, revision=11, intent=Intent.LEAVE, migration=LEAVING)

        for _ in range(2):
            work = await finish(node, SALVAGE)
            assert work.chains == (DiskFiles(disk="root", files=(ROOT, SALVAGE.file.name)),)

        assert node.state.storage.read(SALVAGE.file) == {1: 1}
        missing = replace(SALVAGE, file=file("volume-2.qcow2"), tops=(ROOT_2,))
        assert detail(await finish(node, missing)).startswith("disk_missing")

        # A restored control plane repeats the order after a snapshot of the volume was merged.
        later, storage = SALVAGE.file.name.replace(".", "+7."), node.state.storage
        storage.pool("default")[later] = storage.pool("default").pop(SALVAGE.file.name)
        storage.over["default", later] = storage.over.pop(("default", SALVAGE.file.name))
        assert (await finish(node, SALVAGE)).chains[0].files == (ROOT, later)
        storage.pool("default")[later.replace("+7", "+8")] = 1  # A copy that has not finished.
        assert "may be incomplete" in detail(await finish(node, SALVAGE))


async def test_salvaged_files_outlive_a_later_stay_of_their_vm() -> None:
    async with running() as pair:
        await pair.copies(1)
        node = pair.standby
        node.state.pools["default"][ROOT] = 1
        node.state.storage.write(file(ROOT), 7, 7)
        await finish(node, SALVAGE)

        fields = await start_from(pair, node, 1)
        assert (await finish(node, SALVAGE)).stage is Stage.DONE
        assert not (await node.wants(revision=21, **fields)).differences
        order = replace(LEAVING, copied=("root",))
        node.agent.take(desired(revision=30, intent=Intent.LEAVE, migration=order, **fields))
        await node.later()

        assert node.state.storage.volumes("default") == (ROOT, SALVAGE.file.name)
        assert pair.shows(SALVAGE.file.name) == {7: 7}


def test_disk_is_not_taken_for_a_volume_that_was_salvaged_from_it() -> None:
    wanted = WantedDisk(name="root", pool="default", size_gib=1, files=(own(1), ROOT_2))
    salvaged, merged_by_others = (ROOT, SALVAGE.file.name), (own(1), ROOT_1)

    assert chain_of_disk(wanted, [wanted.files, salvaged]) == wanted.files
    assert chain_of_disk(wanted, [salvaged, merged_by_others]) == merged_by_others
    assert chain_of_disk(wanted, [salvaged]) == ()
