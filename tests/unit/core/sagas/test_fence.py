"""Tests the saga that switches a silent node off: when it waits, what it proves, who may die."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.node.fencing import OFF_LIMIT, journal_of
from controlplane.commands.vm.reports import ObserveVm
from controlplane.sagas.fence_facts import would_unblock_a_vm
from shared.journals.fencing import Reached
from shared.journals.migration import Leftover, MigrationClaim, MigrationStage
from shared.messages.protocol import VmReport
from shared.model import ObservedPower, OperationState
from shared.parts.node_power import OffProof
from tests.worlds.core.fence_world import POWER, FenceWorld
from tests.worlds.core.world import LEADER, USER
from tests.worlds.samples.power import heard

pytestmark = pytest.mark.virtual_clock

# A new leader waits for the nodes to connect; silence counts from the last heartbeat.
ELECTION_S = 15
# What is left of the grace period when a node is recorded as unreachable.
GRACE_LEFT_S = 20
OFF_EVENTS = ["node.switching_off", "node.off", "node.switched_on"]


def lost() -> tuple[FenceWorld, str]:
    world = FenceWorld()
    world.fall_silent()
    return world, world.open()


def fence_events(world: FenceWorld) -> list[str]:
    return [kind for kind in world.events() if kind in {*OFF_EVENTS, "node.stays_off"}]


async def test_a_lost_node_is_proven_off_and_switched_on_again() -> None:
    world, operation_id = lost()
    began_s = asyncio.get_running_loop().time()

    ended = await world.play(operation_id)

    assert ended.state is OperationState.SUCCEEDED
    assert world.devices.calls == ["off", "on"]
    node = world.node()
    assert node.boot_id == "off boot-1"
    assert node.off is not None
    assert (node.off.proof, node.off.by) == (OffProof.DEVICE, "leader")
    assert world.state.lost_attempts() == [world.vm_id]
    assert fence_events(world) == OFF_EVENTS
    # The rest of the grace period and of the probes, and 2 s for each call of the devices.
    assert asyncio.get_running_loop().time() - began_s < GRACE_LEFT_S + 0.6 + 4
    assert len(world.asked) == 2


@pytest.mark.parametrize("probe_s", [0.0, 1.0, 2.9, 3.5])
async def test_only_a_probe_that_ends_after_the_grace_period_counts(probe_s: float) -> None:
    world, operation_id = lost()
    world.probe_s = probe_s
    playing = asyncio.ensure_future(world.play(operation_id))

    await asyncio.sleep(GRACE_LEFT_S - 0.01)
    assert world.asked
    assert world.devices.calls == []
    assert fence_events(world) == []

    await playing
    assert world.devices.calls == ["off", "on"]
    assert (len(world.asked) > 2) == (probe_s < 3)


async def test_early_failure_of_one_witness_does_not_count_beside_a_slow_one() -> None:
    world, operation_id = lost()
    world.first_probe_s = 0.0
    playing = asyncio.ensure_future(world.play_for(operation_id, 60))
    await asyncio.sleep(GRACE_LEFT_S - 2)
    world.reached[world.asked[0]] = Reached.REFUSES

    hold = (await playing).hold
    assert (hold.code, world.devices.calls) == ("machine_alive", [])


async def test_a_living_machine_alarms_nobody_within_the_grace_period() -> None:
    world, operation_id = lost()
    world.reached = dict.fromkeys(world.others, Reached.REFUSES)
    await world.play_for(operation_id, GRACE_LEFT_S - 0.01)
    assert world.asked
    assert "node.not_switched_off" not in world.events()


async def test_nodes_that_fall_silent_during_the_probes_hold_the_brake() -> None:
    world, operation_id = lost()
    playing = asyncio.ensure_future(world.play_for(operation_id, 60))
    await asyncio.sleep(GRACE_LEFT_S - 1)
    assert world.asked
    for other in world.others[2:]:
        world.fall_silent(other)

    hold = (await playing).hold
    assert hold is not None
    assert (hold.code, world.devices.calls) == ("many_silent", [])


async def test_a_node_that_answers_again_is_left_alone() -> None:
    world, operation_id = lost()
    journal = await world.play_for(operation_id, 5)
    assert journal.hold is not None
    world.answer_again()

    ended = await world.play(operation_id)

    assert ended.notes == ("the node is online again",)
    assert (ended.state, world.devices.calls) == (OperationState.SUCCEEDED, [])


@pytest.mark.parametrize("reached", [Reached.REFUSES, Reached.ACCEPTS])
async def test_a_living_machine_waits_for_a_person(reached: Reached) -> None:
    world, operation_id = lost()
    world.reached[world.others[0]] = reached

    journal = await world.play_for(operation_id, 600)

    assert journal.hold is not None
    assert (journal.hold.code, journal.hold.for_person) == ("machine_alive", True)
    assert world.devices.calls == []
    assert world.events().count("node.not_switched_off") == 1

    assert world.commit(world.request()) == operation_id
    ended = await world.play(operation_id)
    assert (ended.state, ended.by) == (OperationState.SUCCEEDED, USER.principal)
    assert world.devices.calls == ["off", "on"]


async def test_only_agents_that_can_judge_count() -> None:
    world, operation_id = lost()
    for other in world.others[:3]:
        world.reached[other] = Reached.UNKNOWN
    journal = await world.play_for(operation_id, 60)
    assert journal.hold is not None
    assert journal.hold.code == "no_witness"
    assert set(world.asked) == set(world.others)

    world.reached[world.others[0]] = Reached.NOTHING
    assert (await world.play(operation_id)).state is OperationState.SUCCEEDED


async def test_many_silent_nodes_hold_the_brake_until_they_return() -> None:
    world, operation_id = lost()
    for other in world.others[:2]:
        world.fall_silent(other)
    journal = await world.play_for(operation_id, 600)
    assert journal.hold is not None
    assert journal.hold.why.startswith("3 of 5 nodes are unreachable at the same time")
    assert world.devices.calls == []

    world.answer_again(world.others[0])
    assert (await world.play(operation_id)).state is OperationState.SUCCEEDED


async def test_nodes_that_fail_one_after_the_other_hold_the_brake_as_well() -> None:
    world, operation_id = lost()
    world.put_node(replace(world.node(), power=replace(POWER, on_again=False)))
    await world.play(operation_id)
    assert fence_events(world)[-1] == "node.stays_off"
    for other in world.others[:2]:
        world.fall_silent(other)
    world.node_id = world.others[0]
    world.running("web-2")
    world.put_node(replace(world.node(), power=POWER))
    second = world.open()

    journal = await world.play_for(second, 600)
    assert journal.hold is not None
    assert journal.hold.code == "many_silent"
    # After 15 minutes the first one counts as missing on purpose, but two of four are half.
    journal = await world.play_for(second, 600)
    assert journal.hold is not None
    assert journal.hold.why.startswith("2 of 4 nodes")


async def test_requested_fencing_fails_at_once_with_the_rule_that_forbids_it() -> None:
    world = FenceWorld()
    world.fall_silent()
    world.members.append(replace(world.members[0], endpoint="https://192.0.2.1:2379"))

    ended = await world.play(world.commit(world.request()))

    assert ended.state is OperationState.FAILED
    assert ended.error is not None
    assert "an etcd member is responding on its machine" in ended.error.detail
    assert world.devices.calls == []


async def test_failing_devices_are_tried_again_and_named() -> None:
    world, operation_id = lost()
    world.devices.fault = "192.0.2.50 refuses the password"
    journal = await world.play_for(operation_id, 120)
    assert "192.0.2.50 refuses the password" in journal.fault
    assert "novacron node confirm-off n1" in journal.fault
    assert world.devices.calls.count("off") > 3
    assert world.events().count("node.power_failed") == 1
    assert world.node().off is None

    world.devices.fault = ""
    assert (await world.play(operation_id)).state is OperationState.SUCCEEDED
    assert not world.state.operations


async def test_a_person_is_not_kept_waiting_by_failing_devices() -> None:
    world = FenceWorld()
    world.fall_silent()
    world.devices.fault = "192.0.2.50 refuses the password"

    ended = await world.play(world.commit(world.request()))

    assert "192.0.2.50 refuses the password" in ended.notes[0]
    assert (world.node().off, world.devices.calls) == (None, ["off"])


async def test_hanging_devices_prove_nothing() -> None:
    world, operation_id = lost()
    world.devices.hangs = True
    journal = await world.play_for(operation_id, 300)
    assert "have not responded in" in journal.fault
    assert world.node().off is None


async def test_a_node_that_returns_during_an_attempt_is_spared() -> None:
    world, operation_id = lost()
    world.devices.hangs = True
    await world.play_for(operation_id, 60)
    assert world.devices.calls == ["off"]
    world.devices.hangs = False
    world.answer_again()

    ended = await world.play(operation_id)

    assert ended.notes == ("the node is online again",)
    # One of its two supplies may have been switched off by then.
    assert world.devices.calls == ["off", "on"]
    assert world.node().off is None


async def test_a_node_is_named_whose_supply_may_still_be_off() -> None:
    world, operation_id = lost()
    world.devices.fault = "pdu-b does not answer"
    await world.play_for(operation_id, 60)
    world.answer_again()

    ended = await world.play(operation_id)

    assert "a power supply of the node may still be off" in ended.notes[-1]
    assert "pdu-b does not answer" in ended.notes[-1]


@pytest.mark.parametrize("ended", [False, True])
async def test_a_vm_that_has_left_a_dead_node_needs_it_off_before_its_next_start(
    *, ended: bool
) -> None:
    world = FenceWorld()
    vm, node_id = world.vm(world.vm_id), world.others[0]
    assert vm.status.attempt is not None
    attempt = replace(vm.status.attempt, generation=2, node=node_id, boot_id="boot-2")
    left = (Leftover(node=world.node_id, generation=1),)
    status = replace(vm.status, node=node_id, generation=2, attempt=attempt, leftovers=left)
    world.state.put(replace(vm, status=status), world.state.revision + 1)
    world.fall_silent()
    if ended:
        report = VmReport(vm_id=vm.id, generation=2, power=ObservedPower.CRASHED, permit_used=True)
        world.apply(ObserveVm(node_id=node_id, report=report, by=LEADER))
    assert would_unblock_a_vm(world.state, world.node()) is ended


@pytest.mark.parametrize("stage", [MigrationStage.LOOK, MigrationStage.CLEAN])
async def test_a_paused_guest_needs_the_dead_node_off_that_it_was_to_reach(
    stage: MigrationStage,
) -> None:
    world = FenceWorld()
    vm = world.vm(world.vm_id)
    claim = MigrationClaim(
        operation="op-1",
        stage=stage,
        source=world.node_id,
        source_generation=1,
        destination=world.others[0],
        generation=2,
        boot_id="boot-2",
    )
    moving = replace(vm, status=replace(vm.status, migration=claim))
    world.state.put(moving, world.state.revision + 1)
    assert would_unblock_a_vm(world.state, world.node(world.others[0]))


async def test_lying_devices_of_a_connected_node_are_named() -> None:
    world, operation_id = lost()
    world.devices.lies, world.devices.takes_s = True, 2.5

    async def returns() -> None:
        await world.devices.called["off"].wait()
        await asyncio.sleep(2.2)
        world.answer_again()

    back = asyncio.ensure_future(returns())
    ended = await world.play(operation_id)
    await back

    assert ended.notes == ("the node is online again",)
    assert "node.power_failed" in world.events()
    assert world.node().off is None


async def unheard(*, is_on: bool) -> tuple[FenceWorld, str]:
    """Return a silent node whose device has never answered, and belongs to another machine."""
    world = FenceWorld(power=replace(POWER, answers=()))
    world.devices.is_foreign, world.devices.foreign_is_on = True, is_on
    world.fall_silent()
    return world, world.open()


async def test_an_off_of_a_device_that_never_said_on_proves_nothing() -> None:
    world, operation_id = await unheard(is_on=False)

    journal = await world.play_for(operation_id, 600)

    assert "but may belong to another machine" in journal.fault
    assert "novacron node confirm-off n1" in journal.fault
    assert (world.node().off, world.devices.calls) == (None, [])

    world.answer_again()
    await world.play(operation_id)
    assert world.devices.calls == [], "the other machine is not switched on either"


async def test_on_and_then_off_is_a_proof_also_for_the_next_leader() -> None:
    world, operation_id = await unheard(is_on=True)
    world.devices.hangs = True
    await world.play_for(operation_id, 60)
    assert world.devices.calls == ["off"]
    # The device has carried out the order of the leader that died.
    world.devices.hangs, world.devices.foreign_is_on = False, False

    assert (await world.play(operation_id)).state is OperationState.SUCCEEDED
    assert world.node().is_off
    assert world.devices.calls == ["off", "off", "on"]


@pytest.mark.parametrize("is_online", [False, True])
async def test_an_off_proves_nothing_once_the_node_has_answered_since(*, is_online: bool) -> None:
    world, operation_id = await unheard(is_on=True)
    if is_online:
        world.change_node(power=POWER)

    async def answers_for_a_while() -> None:
        await world.devices.called["off"].wait()
        await asyncio.sleep(world.devices.takes_s / 2)
        world.answer_again()
        await asyncio.sleep(10)
        world.fall_silent()

    flap = asyncio.ensure_future(answers_for_a_while())
    journal = await world.play_for(operation_id, 600)
    await flap
    # It has switched off another machine, which is off since.
    assert world.node().off is None
    assert "but may belong to another machine" in journal.fault

    world.devices.foreign_is_on = True
    assert (await world.play(operation_id)).state is OperationState.SUCCEEDED


async def test_node_switched_off_by_an_earlier_release_is_switched_on_again() -> None:
    world, operation_id = await unheard(is_on=False)
    operation = world.state.operations[operation_id].record
    until = world.loop_clock.now() + OFF_LIMIT
    journal = replace(journal_of(operation), off_until=until, term="1.9")
    world.state.put(replace(operation, saga=journal), world.state.revision + 1)
    await world.play_for(operation_id, 300)
    assert world.devices.calls == []

    world.answer_again()
    await world.play(operation_id)
    assert world.devices.calls == ["on"]


async def test_a_device_that_said_off_of_the_connected_node_is_never_asked() -> None:
    device = POWER.devices[0]
    world = FenceWorld(power=heard(device, is_on=False))
    world.fall_silent()
    journal = await world.play_for(world.open(), 600)
    assert "so its address or plug is wrong" in journal.fault
    assert (world.node().off, world.devices.calls) == (None, [])


async def test_slow_devices_get_their_time() -> None:
    slow = replace(POWER.devices[0], options={"power_timeout": "99"})
    world = FenceWorld(power=heard(slow))
    world.devices.takes_s = 190.0
    world.fall_silent()
    assert (await world.play(world.open())).state is OperationState.SUCCEEDED
    assert world.devices.calls == ["off", "on"]


async def test_a_boot_that_began_meanwhile_is_not_recorded_as_over() -> None:
    world, operation_id = lost()
    world.devices.lies = True

    async def boots() -> None:
        await world.devices.called["off"].wait()
        world.change_node(boot_id="boot-new")  # its agent has greeted, and is ready a moment later
        await asyncio.sleep(world.devices.takes_s + 0.1)
        world.answer_again()

    back = asyncio.ensure_future(boots())
    ended = await world.play(operation_id)
    await back

    assert ended.notes == ("the node is online again",)
    assert world.node().boot_id == "boot-new"


async def test_confirming_a_node_off_ends_its_fencing_and_leaves_it_off() -> None:
    world, operation_id = lost()
    world.devices.fault = "192.0.2.50 does not answer"
    await world.play_for(operation_id, 60)
    world.confirm_off()
    world.devices.fault = ""

    ended = await world.play(operation_id)

    assert "an administrator confirmed that it is off" in ended.notes[0]
    assert "on" not in world.devices.calls


async def test_a_node_without_devices_any_more_ends_the_saga() -> None:
    for seconds in (5, 60):
        world, operation_id = lost()
        world.devices.fault = "192.0.2.50 does not answer"
        await world.play_for(operation_id, seconds)
        world.change_node(power=None)

        ended = await world.play(operation_id)

        assert ended.notes == ("the node no longer has power devices",)
        assert world.node().off is None


async def test_cordon_with_hands_off_stops_fencing_between_two_attempts() -> None:
    world, operation_id = lost()
    world.devices.fault = "192.0.2.50 does not answer"
    await world.play_for(operation_id, 60)
    world.put_node(replace(world.node(), cordoned=True, hands_off=True))
    world.devices.fault = ""

    journal = await world.play_for(operation_id, 600)

    assert journal.hold is not None
    assert journal.hold.code == "hands_off"
    assert world.node().off is None


@pytest.mark.parametrize("written", [False, True])
async def test_new_leader_continues_fencing_after_a_death_at_any_write(written: bool) -> None:
    world, operation_id = lost()
    await world.play(operation_id)
    plain, commits = world.node(), world.commits
    assert commits >= 4
    for fatal in range(1, commits + 1):
        world, operation_id = lost()
        world.dies = lambda commit, after, fatal=fatal: (commit, after) == (fatal, written)

        ended = await world.play(operation_id)

        assert ended.state is OperationState.SUCCEEDED
        assert world.devices.is_on
        assert world.node().boot_id == plain.boot_id
        assert world.events().count("node.off") == 1


async def test_a_late_off_of_a_dead_leader_never_hits_the_next_boot() -> None:
    world, operation_id = lost()
    offs: list[float] = []
    loop = asyncio.get_running_loop()
    world.devices.hangs = True
    await world.play_for(operation_id, 40)
    began_s = loop.time()
    assert world.devices.calls == ["off"]
    world.devices.hangs = False

    async def watch() -> None:
        await world.devices.called["on"].wait()
        offs.append(loop.time())

    watching = asyncio.ensure_future(watch())
    await world.play(operation_id)  # by another leader
    await watching

    # The attempt had begun 24 s after the silence, with 120 s to go.
    assert offs[0] - began_s > 100


def test_requests_that_make_no_sense_are_refused() -> None:
    async def story() -> None:
        world = FenceWorld()
        assert "is connected" in str(refusal(world))
        world.fall_silent()
        world.put_node(replace(world.node(), hands_off=True))
        assert "novacron node uncordon n1" in str(refusal(world))
        world.put_node(replace(world.node(), hands_off=False, power=None))
        assert "has no power devices" in str(refusal(world))
        world.confirm_off()
        assert "is already off" in str(refusal(world))
        assert world.kinds() == []

    asyncio.run(story())


def refusal(world: FenceWorld) -> Exception:
    with pytest.raises(Exception, match="node") as refused:
        world.commit(world.request())
    return refused.value
