"""The ledger counts what VMs hold to the second, and closes a day when all is known of it."""

import pytest
from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.operations import put_vm
from controlplane.commands.resources.volumes import CreateVolume
from controlplane.commands.upgrade import FinalizeUpgrade
from controlplane.commands.vm.attempts import EndAttempt
from controlplane.commands.vm.disks import AttachVolume
from controlplane.commands.vm.vms import DeleteVm
from controlplane.features.ledger.commands import HOLDINGS_AT_ONCE, BeginBalance
from controlplane.features.ledger.day_file import decoded, file_of
from shared.derived.states import VmAction
from shared.errors import Unavailable
from shared.model import DiskSpec, ObservedPower
from shared.records.history_entries import AuditRecord
from shared.records.ledger import DAY_S, LedgerEntry, LedgerHead
from tests.source_tree import ROOT
from tests.worlds.core.world import LEADER, USER
from tests.worlds.features.ledger_world import HOUR, LedgerWorld, at, day

STORED = ROOT / "tests" / "data" / "stored" / "ledger"


@pytest.fixture
async def world():
    world = LedgerWorld()
    await world.lead(world.a)
    return world


class Relabel:
    """Changes a VM without an event."""

    def __init__(self, vm_id, **labels):
        self.vm_id, self.labels = vm_id, labels

    def decide(self, transaction):
        put_vm(transaction, replace(transaction.vm(self.vm_id), labels=self.labels))


async def test_a_vm_holds_from_creation_to_deletion_and_runs_from_permit_to_proven_end(world):
    world.go_to(1)
    vm_id, _ = world.create(disks=(DiskSpec(name="root", size_gib=10),))
    world.bind(vm_id)
    world.go_to(2)
    world.permit(vm_id)
    world.go_to(3)
    world.report(vm_id, ObservedPower.RUNNING)
    world.act(vm_id, VmAction.STOP)
    world.go_to(15)
    world.report(vm_id, ObservedPower.STOPPED)
    world.apply(DeleteVm(vm_id=vm_id, by=USER))
    world.go_to(20)
    world.report(vm_id, ObservedPower.ABSENT, removed=True)
    world.go_to(30)

    assert vm_id not in world.state.vms
    assert await world.b.seconds(vm_id) == (19 * HOUR, 13 * HOUR, 0)
    first, second = await world.b.days()
    assert (first.start_s, first.end_s, second.end_s) == (at(0), at(12), at(30))
    (line,) = second.lines
    assert (line.holding.name, line.holding.disk_gib) == ("web-1", {"default": 10})
    assert (line.holding.node, line.lasts) == (world.node_id, False)


async def test_a_start_writes_no_more_keys_than_without_a_ledger(world):
    without = LedgerWorld()
    before = world.state.last_seq, without.state.last_seq
    world.running(), without.running()

    assert world.state.last_seq - before[0] == without.state.last_seq - before[1]


async def test_a_change_without_an_event_gets_an_entry_and_a_line_of_its_own(world):
    vm_id = world.running()
    world.go_to(2)
    world.apply(Relabel(vm_id, app="shop"))
    assert isinstance(world.state.history[world.state.last_seq], LedgerEntry)
    await world.copy_and_trim()
    world.go_to(5)

    (today,) = await world.b.days()
    assert [(x.holding.labels, x.run_s) for x in today.lines] == [
        ({}, 2 * HOUR),
        ({"app": "shop"}, 3 * HOUR),
    ]


async def test_nothing_is_noted_before_the_upgrade_and_it_begins_with_what_there_is():
    world = LedgerWorld(level=4)
    vm_id = world.running()
    volume = world.apply(
        CreateVolume(name="v", tenant="default", size_gib=5, pool="x", protected=False, by=USER)
    )
    await world.lead(world.a)
    assert world.state.count(LedgerHead) == 0
    assert not any(x.ledger for x in world.state.history.values() if not isinstance(x, AuditRecord))
    assert (world.a.ledger.begun_at(), await world.a.days()) == (None, [])

    world.go_to(3)
    world.apply(FinalizeUpgrade(replicas=(), agents={}, by=USER))
    await world.lead(world.a)
    world.go_to(4)

    assert await world.a.seconds(vm_id) == (HOUR, HOUR, 0)
    assert await world.a.seconds(volume) == (HOUR, 0, 0)
    assert await world.a.gaps() == []


async def test_an_attached_volume_has_the_labels_of_its_vm_once_the_upgrade_is_finalized(world):
    vm_id = world.running()
    volume = world.apply(
        CreateVolume(
            name="v", tenant="default", size_gib=5, pool="default", protected=False, by=USER
        )
    )
    world.apply(AttachVolume(vm_id=vm_id, volume_id=volume, disk="data", by=USER))
    world.apply(Relabel(vm_id, app="shop"))
    world.go_to(1)
    world.apply(FinalizeUpgrade(replicas=(), agents={}, by=USER))
    await world.lead(world.a)
    world.go_to(3)
    world.apply(Relabel(vm_id, app="wiki"))
    world.go_to(7)

    (today,) = await world.b.days()
    assert [(x.holding.labels, x.held_s) for x in today.lines if x.holding.id == volume] == [
        ({}, HOUR),
        ({"app": "shop"}, 2 * HOUR),
        ({"app": "wiki"}, 4 * HOUR),
    ]
    assert today.gaps == ()


async def test_the_next_leader_begins_an_unfinished_opening_balance_again():
    world = LedgerWorld()
    ids = [world.create(f"web-{n}")[0] for n in range(HOLDINGS_AT_ONCE + 5)]
    assert len(world.apply(BeginBalance(after_seq=world.state.last_seq))) == 5
    world.go_to(1)
    await world.lead(world.b)
    world.go_to(2)

    (today,) = await world.b.days()
    assert [(x.holding.id, x.held_s) for x in today.lines] == [(each, HOUR) for each in ids]


async def test_no_entry_is_older_than_the_one_before(world):
    world.go_to(2)
    vm_id = world.running()
    world.go_to(1)
    world.stop(vm_id)
    world.go_to(3)

    assert await world.a.seconds(vm_id) == (HOUR, 0, 0)


@pytest.mark.parametrize("nodes_s", [at(2), 0], ids=["nodes differ", "no node is heard"])
async def test_a_leader_whose_date_is_years_ahead_closes_nothing_and_stops_nothing(world, nodes_s):
    world.go_to(1)
    first, second = world.running("first"), world.running("second")
    world.nodes_s = nodes_s
    world.go_to(11 * 365 * 24)
    world.stop(first)
    with pytest.raises(Unavailable, match=r"nodes' clocks|no node confirms"):
        await world.lead(world.a)
    assert world.closed() is None

    world.nodes_s = None
    world.go_to(3)
    world.stop(second)
    world.go_to(18)
    await world.lead(world.b)

    assert world.closed() == day(0)
    assert [(await world.c.seconds(each))[1] for each in (first, second)] == [0, 2 * HOUR]


async def test_a_day_is_closed_six_hours_after_its_end_and_stays_as_it_was_shown(world):
    world.running()
    world.go_to(17.99)
    await world.lead(world.a)
    assert world.closed() is None
    shown, _ = await world.b.days()

    world.go_to(18)
    await world.lead(world.a)

    assert world.closed() == day(0)
    assert (await world.b.days())[0] == replace(shown, is_closed=True)
    (node,) = shown.room
    assert (node.name, node.promised_vcpus, node.pools["default"].used_gib) == ("n1", 1, 20)


async def test_a_day_has_the_room_of_its_fullest_hour(world):
    vm_id = world.running()
    await world.a.ledger.capacity_watch.reconcile()
    world.stop(vm_id)
    await world.a.ledger.capacity_watch.reconcile()
    world.go_to(18)
    await world.lead(world.a)

    rooms = await world.b.ledger.read_capacities(day(0), list)
    assert [(when, room[0].promised_vcpus) for when, room in rooms] == [(day(0), 1), (day(1), 0)]


async def test_a_day_waits_for_a_silent_node_whose_vms_then_count_until_it_fell_silent(world):
    vm_id = world.running()
    world.go_to(10)
    world.fall_silent()
    world.go_to(40)
    await world.lead(world.a)
    assert world.closed() is None

    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    await world.lead(world.a)
    assert world.closed() == day(0)
    world.apply(Relabel(vm_id, before="its attempt is ended"))
    world.go_to(41)
    world.apply(EndAttempt(vm_id=vm_id, by=LEADER))
    world.go_to(70)
    world.join("n1", "boot-2")
    world.go_to(80)
    await world.lead(world.a)

    assert world.closed() == day(2)
    assert await world.b.seconds(vm_id) == (20 * HOUR, 10 * HOUR, 60 * HOUR)


@pytest.mark.parametrize(("boot", "expected"), [("boot-1", (5, 5, 0)), ("boot-2", (3, 1, 2))])
async def test_a_node_that_returns_was_lost_only_if_it_has_rebooted(world, boot, expected):
    vm_id = world.running()
    world.go_to(1)
    world.fall_silent()
    world.go_to(3)
    world.join("n1", boot)
    world.go_to(5)

    assert await world.a.seconds(vm_id) == tuple(hours * HOUR for hours in expected)


async def test_a_guest_counts_again_when_its_node_was_not_off_after_all(world):
    vm_id = world.running()
    world.go_to(1)
    world.fall_silent()
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    world.go_to(2)
    world.join("n1")
    world.go_to(5)

    assert await world.a.seconds(vm_id) == (4 * HOUR, 4 * HOUR, HOUR)


async def test_a_day_waits_for_a_silent_node_for_seven_days_at_most(world):
    vm_id = world.running()
    world.fall_silent()
    world.go_to(12 + 7 * 24 - 0.1)
    await world.lead(world.a)
    assert world.closed() is None
    world.go_to(12 + 7 * 24)
    await world.lead(world.a)
    assert world.closed() == day(0)

    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    assert await world.b.seconds(vm_id) == (12 * HOUR, 12 * HOUR, 7 * DAY_S)


def test_a_stored_file_opens_and_is_made_again_with_its_digest():
    stored = decoded(day(0), (STORED / "2026-11-01.ledger").read_bytes())
    sheet = stored.replayed_day()

    assert [(x.holding.name, x.held_s, x.run_s) for x in sheet.day.lines] == [
        ("web-1", 12 * HOUR, 12 * HOUR)
    ]
    bare = replace(sheet, day=replace(sheet.day, room=(), is_closed=False))
    assert file_of(bare, stored.packed_room, stored.previous).digest == stored.digest
