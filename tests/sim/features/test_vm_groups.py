"""Tests VM groups in a whole cluster, with their default waits: healing, updates and scaling."""

from __future__ import annotations

import asyncio
import contextlib
import random
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from agent.simulated.guest import SimulatedDomain
from controlplane.commands.cluster.cluster import RecordBackup
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.encryption.schemas import NewKey
from controlplane.features.encryption.services.keys import create_key
from controlplane.features.standbys.services.standbys import NewStandby, create_standby
from controlplane.features.vm_groups.commands import members, plan, states
from controlplane.features.vm_groups.reconcilers import members as reconciler
from controlplane.features.vm_groups.schemas import ScalingPatch, TimesPatch
from controlplane.features.vm_groups.services.groups import (
    VM_GROUP_KIND,
    release_group,
    roll_back_group,
)
from controlplane.services.cluster.restore_review import confirm_restore
from controlplane.services.identity.tenants import TenantPatch, change_tenant
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.restore_review import RestoreConfirmation
from controlplane.services.vm.vm_recovery import RecoveryOrder, plan_recovery, recover_vms
from controlplane.services.vm.vms import act_on_vm, change_vm, delete_vm
from shared.derived.standby_rules import usable_copies
from shared.derived.states import VmAction
from shared.errors import NovacronError
from shared.model import Power
from shared.parts.quota_limits import Quota
from tests.sim.bench import ADMIN
from tests.sim.disaster import Disaster
from tests.sim.group_bench import GroupBench, run, serves
from tests.sim.invariants import Violation
from tests.sim.observers.events import DeleteAsked
from tests.sim.virtual_loop import true_time_s
from tests.worlds.sim.node_loss import until_silent
from tests.worlds.sim.standby_seams import unmounted

FIRST = ("web-1", "web-2", "web-3")
DISTURBANCES = (*("leader", "version") * 2, "clock", "quota", "count", "agent", "node", "stop")


async def set_quota(bench: GroupBench, vms: int | None) -> None:
    await change_tenant(
        bench.cluster.context(), ADMIN, "default", TenantPatch(quota=Quota(vms=vms))
    )


async def protect(bench: GroupBench, name: str) -> None:
    await change_vm(bench.cluster.context(), ADMIN, name, VmPatch(protected=True))


def leaving(bench: GroupBench) -> list[str]:
    return [vm.name for vm in bench.members() if vm.member.removal]


def test_members_are_spread_recreated_and_replaced_after_ten_minutes() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready()
        assert len({vm.status.node for vm in bench.members()}) == 3
        bench.observe(DeleteAsked(gone := bench.vm("web-1").id))
        await delete_vm(bench.cluster.context(), ADMIN, "web-1")
        await bench.until(lambda: len(bench.ready()) == 3 and gone not in bench.judge.replay.vms)

        bench.hang("web-2")
        await asyncio.sleep(300)
        assert "web-2" not in await bench.listed()
        bench.cluster.skip(86400)
        await bench.until(lambda: leaving(bench), 400)
        await bench.until_updated()
        assert bench.actions[-1].cause == (
            "group web: web-2 has failed for 600 s: the port refuses connections"
        )

    run(story)


def test_a_member_with_standby_copies_is_deleted_only_once_its_node_finds_its_disk() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=1)
        vm_id, replay = bench.vm("web-1").id, bench.judge.replay
        new = NewStandby(name="web", vm="web-1", every_s=3600)
        await create_standby(bench.cluster.context(), ADMIN, new)
        await bench.until(lambda: usable_copies(replay.series.values()))
        await asyncio.sleep(5)  # until the captured files are deleted
        with unmounted(bench.node_of("web-1")):
            await bench.change(count=0)
            await asyncio.sleep(200)
            assert bench.vm("web-1").spec.power is Power.STOPPED
            assert usable_copies(replay.series.values())
            assert "web-1 is not deleted: its node does not find" in bench.group.status.problem
        await bench.until(lambda: vm_id not in replay.vms)
        assert bench.group.status.problem == ""

    run(story)


def test_deletion_of_a_group_names_the_member_with_copies_on_a_dead_node() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=1)
        context, node = bench.cluster.context(), bench.node_of("web-1")
        await create_standby(context, ADMIN, NewStandby(name="web", vm="web-1", every_s=3600))
        await bench.until(lambda: usable_copies(bench.judge.replay.series.values()))
        await asyncio.sleep(5)  # until the captured files are deleted
        with unmounted(node):
            await delete_item(context, ADMIN, VM_GROUP_KIND, "web")
            await bench.until(lambda: bench.group.status.problem)
            node.crash_agent()
        await until_silent(bench, node)
        await bench.until(lambda: "until its node answers" in bench.group.status.problem)
        assert "novacron vm rm web-1 --purge" in bench.group.status.problem
        bench.cluster.observe(DeleteAsked(bench.vm("web-1").id))
        await delete_vm(context, ADMIN, "web-1", purge=True)
        await bench.until(lambda: bench.group is None)
        node.start_agent()

    run(story)


def test_nothing_is_replaced_while_half_fail_nor_right_after_they_recover() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready()
        bench.hang("web-1", "web-2")
        await asyncio.sleep(700)
        assert bench.group.status.problem.startswith("2 of 3 members fail together")
        bench.hang("web-1", is_hung=False)
        await asyncio.sleep(120)
        assert (bench.group.status.problem, leaving(bench)) == ("", [])
        bench.hang("web-2", is_hung=False)
        await bench.until_exactly(*FIRST)
        assert len(bench.actions) == 3

    run(story)


def test_group_whose_members_were_never_ready_waits_for_a_correct_version() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin("broken", count=2)
        await bench.until(lambda: bench.group and bench.group.status.problem, 700)
        assert bench.group.status.problem.startswith("no member has ever been ready: web-1")
        assert len(bench.actions) == 2
        await bench.change(template="one")
        await bench.until_updated()
        assert bench.group.status.problem == ""

    run(story)


def test_stopped_and_protected_members_stay_through_failure_update_and_deletion() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=2)
        await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.STOP)
        await protect(bench, "web-2")
        bench.hang("web-2")
        await bench.until(lambda: bench.ready() == ["web-3", "web-4"], 700)
        await bench.change(template="two")
        await bench.until(lambda: {vm.member.version for vm in bench.members()} == {1, 2})
        await delete_item(bench.cluster.context(), ADMIN, VM_GROUP_KIND, "web")
        await bench.until(lambda: bench.group is None and not bench.members())
        assert sorted(vm.name for vm in bench.judge.replay.vms.values()) == ["web-1", "web-2"]

    run(story)


def test_grace_period_outlasts_a_clock_jump_and_a_change_of_leader() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=1)
        await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.STOP)
        await bench.change(template="two")
        await bench.until(lambda: bench.ready() == ["web-2"])
        await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.START)
        bench.cluster.skip(86400)
        await bench.change_leader()
        await asyncio.sleep(150)
        assert (bench.ready(), leaving(bench)) == (["web-1", "web-2"], [])
        await bench.until_exactly("web-2")

    with patch.object(plan, "GRACE_S", 200):
        run(story, nodes=1)


def test_member_on_an_unreachable_node_is_joined_by_one_that_goes_when_it_returns() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready()
        node = bench.node_of("web-1")
        node.crash_agent()
        await until_silent(bench, node)
        await bench.until(lambda: "web-4" in bench.ready())
        await bench.change_leader()
        await asyncio.sleep(100)
        assert await bench.listed() == ["web-2", "web-3", "web-4"]
        node.start_agent()
        await bench.until_exactly(*FIRST)

    run(story)


async def update(bench: GroupBench) -> None:
    await bench.begin_ready()
    await bench.change(template="two")
    await bench.until(lambda: leaving(bench))
    (name,) = leaving(bench)
    assert name not in await bench.listed()
    left_s = true_time_s()
    await bench.until(lambda: bench.actions[-1].action == "vm.shutdown")
    assert true_time_s() - left_s >= 29
    await bench.until_updated()
    assert {vm.spec.boot.cmdline for vm in bench.members()} == {"v=2"}
    assert [action.action for action in bench.actions[3:]] == [
        *("vm.create", "vm.shutdown", "vm.delete") * 3
    ]


def test_update_replaces_one_member_at_a_time_after_the_notice() -> None:
    run(update)


async def broken_update(bench: GroupBench) -> None:
    await bench.begin_ready()
    await bench.change(template="broken")
    await bench.until(lambda: bench.group.status.problem, 700)
    assert bench.group.status.problem.startswith("the update has stopped: web-4 did not")
    await bench.change(count=4)
    await bench.until(lambda: "web-5" in bench.ready())
    await roll_back_group(bench.cluster.context(), ADMIN, "web")
    await bench.until_exactly(*FIRST, "web-5")


def test_broken_version_stops_at_its_first_member_and_is_rolled_back() -> None:
    run(broken_update)


@pytest.mark.parametrize("event", ["new member fails", "protected", "stopped"])
def test_removal_is_cancelled_during_the_notice(event: str) -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=1)
        await bench.change(template="two")
        await bench.until(lambda: leaving(bench) == ["web-1"])
        if event == "new member fails":
            bench.hang("web-2")
        elif event == "protected":
            await protect(bench, "web-1")
        else:
            await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.SHUTDOWN)
        await asyncio.sleep(120)
        assert (bench.names(), leaving(bench)) == (["web-1", "web-2"], [])

    run(story)


def test_update_without_quota_says_so_and_continues_with_the_old_member_first() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=2)
        await set_quota(bench, 2)
        await bench.change(template="two")
        await bench.until(lambda: bench.group.status.problem)
        assert "2 of 2 VMs are used" in bench.group.status.problem
        assert bench.group.status.problem.endswith("vm-group set web --old-first")
        await bench.change(old_first=True)
        await bench.until_updated()

    run(story)


@pytest.mark.parametrize("event", ["failure", "update"])
def test_no_member_goes_while_its_successor_waits_for_a_backup_of_the_key(event: str) -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready()
        await create_key(bench.cluster.context(), ADMIN, "default", NewKey())
        if event == "failure":
            bench.hang("web-2")
        else:
            await bench.change(template="two", old_first=True)
        before = [vm.id for vm in bench.members()]
        await asyncio.sleep(800)
        assert [vm.id for vm in bench.members()] == before
        assert "cluster backup" in bench.group.status.problem

        backup = RecordBackup(at=bench.cluster.context().clock.now(), keys=1, by=ADMIN.author)
        await bench.cluster.context().execute(backup)
        await bench.until(lambda: leaving(bench))
        await bench.until_updated()

    run(story)


def test_restored_control_plane_deletes_no_member_until_a_person_confirms() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=2)
        disaster = Disaster(bench)
        await bench.change(count=1)
        await bench.until(lambda: leaving(bench))
        backup = await disaster.back_up()
        await release_group(bench.cluster.context(), ADMIN, "web")
        await disaster.strike(backup)
        await disaster.until_recovered()
        await asyncio.sleep(200)
        assert await bench.listed() == ["web-1", "web-2"]
        assert bench.group.status.problem.endswith("novacron vm-group set web --confirm")
        await bench.change(confirm=True)
        await bench.until_exactly("web-1")

    run(story)


def test_autoscaling_doubles_at_once_and_waits_to_scale_in() -> None:
    load, used, sample = [0.3], {}, SimulatedDomain.sample

    async def story(bench: GroupBench) -> None:
        def loaded_sample(domain: SimulatedDomain, at: float):
            last_at, cpu_s = used.get(domain.name, (at, 0.0))
            cpu_s += (at - last_at) * min(1.0, load[0] / max(1, len(bench.ready())))
            used[domain.name] = at, cpu_s
            return replace(sample(domain, at), cpu_s_total=cpu_s)

        with patch.object(SimulatedDomain, "sample", loaded_sample):
            times = TimesPatch(warm_up_s=0)
            await bench.begin_ready(count=1, scaling=ScalingPatch(max=3), times=times)
            load[0] = 9.0
            await bench.until(lambda: len(bench.ready()) == 3, 500)
            scaled = [entry.cause for entry in bench.actions if entry.action == "vm_group.scale"]
            assert [cause.partition(", CPU")[0] for cause in scaled] == [
                "group web: 2 members",
                "group web: 3 members",
            ]
            assert bench.actions[-1].cause == scaled[-1]
            load[0] = 0.3
            await asyncio.sleep(840)
            assert bench.group.count == 3
            await bench.until_exactly("web-1", limit_s=400)

    run(story, telemetry=True, nodes=1)


def test_idle_group_does_not_scale_out_on_the_cpu_use_of_its_boots() -> None:
    first_at, sample = {}, SimulatedDomain.sample

    def booting_sample(domain: SimulatedDomain, at: float):
        busy_s = min(at - first_at.setdefault(domain.name, at), 300.0)
        return replace(sample(domain, at), cpu_s_total=busy_s)

    async def story(bench: GroupBench) -> None:
        with patch.object(SimulatedDomain, "sample", booting_sample):
            await bench.begin_ready(count=1, scaling=ScalingPatch(max=3))
            await asyncio.sleep(480)
        assert bench.group.count == 1

    run(story, telemetry=True, nodes=1)


async def storm(bench: GroupBench, seed: int) -> None:
    """Change the group amid faults; then it must come to rest with just its count."""
    rng = random.Random(seed)
    await bench.begin_ready()
    await bench.create_on("node-1", "other", ("default",), Power.RUNNING)
    for _ in range(25):
        with contextlib.suppress(NovacronError):
            await disturb(bench, rng)
        await asyncio.sleep(rng.choice((0.5, 2, 10, 30, 70)))
    for node in bench.cluster.nodes.values():
        if node.process is None:
            node.start_agent() if node.powered else node.boot()
    await bench.cluster.until_ready()
    await set_quota(bench, None)
    await asyncio.sleep(90)  # until the stops have been carried out
    for vm in bench.members():
        with contextlib.suppress(NovacronError):
            await act_on_vm(bench.cluster.context(), ADMIN, vm.id, VmAction.START)
    await bench.change(template="three")
    await bench.until_updated(2000)
    await bench.settled()
    assert bench.vm("other").spec.power is Power.RUNNING


async def disturb(bench: GroupBench, rng: random.Random) -> None:
    node = rng.choice(list(bench.cluster.nodes.values()))
    match rng.choice(DISTURBANCES):
        case "leader":
            await bench.change_leader()
        case "clock":
            bench.cluster.skip(rng.choice((-3600, 700, 7200)))
        case "quota":
            await set_quota(bench, rng.choice((3, 5, None)))
        case "count":
            await bench.change(count=rng.randint(1, 5))
        case "version":
            template = rng.choice(("one", "two", "broken"))
            await bench.change(template=template, old_first=rng.random() < 0.3)
        case "agent" if node.powered:
            node.start_agent() if node.process is None else node.crash_agent()
        case "node":
            node.lose_power() if node.powered else node.boot()
        case "stop" if bench.members():
            victim = rng.choice(bench.names())
            await act_on_vm(bench.cluster.context(), ADMIN, victim, VmAction.STOP)


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 24))]
)
def test_group_survives_changes_of_leader_clock_quota_and_nodes(seed: int) -> None:
    with patch.object(plan, "GRACE_S", 60):
        run(lambda bench: storm(bench, seed))


def test_planted_bug_of_an_old_member_removed_before_the_new_one_is_ready_is_found() -> None:
    init = plan.Planner.__init__

    def always_old_first(planner, group, *others):
        init(planner, replace(group, old_first=True), *others)

    with (
        patch.object(plan.Planner, "__init__", always_old_first),
        pytest.raises(Violation, match="is removed while only 2 others are ready"),
    ):
        run(broken_update)


def test_planted_bug_of_a_member_added_again_after_a_leader_change_is_found() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin("broken")
        await bench.until(lambda: len(bench.members()) == 3)
        changed_at = bench.cluster.clock.now()

        def remembered(records, vms, ages):
            """Know of starting members only from the memory of the leader that added them."""
            known = [vm for vm in vms if vm.member.was_ready or vm.created_at > changed_at]
            return states.classify(records, known, ages)

        with (
            patch.object(members, "classify", remembered),
            patch.object(reconciler, "classify", remembered),
        ):
            await bench.change_leader()
            await asyncio.sleep(30)

    with pytest.raises(Violation, match="is added again"):
        run(story)


def test_older_version_of_a_restored_group_replaces_no_recovered_member() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=1)
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        await bench.change(template="two")
        await bench.until_updated()
        (member,) = bench.members()
        await asyncio.sleep(5)
        await disaster.strike(backup)
        await disaster.until_recovered()
        await recover_vms(bench.cluster.context(), ADMIN, RecoveryOrder())
        await bench.change(confirm=True)
        await confirm_restore(
            bench.cluster.context(), ADMIN, RestoreConfirmation(epoch=bench.group.epoch)
        )
        await asyncio.sleep(300)

        assert member.id in {vm.id for vm in bench.members() if serves(vm)}

    run(story)


def test_restored_group_waits_for_its_newer_members_and_takes_them_back() -> None:
    async def story(bench: GroupBench) -> None:
        await bench.begin_ready(count=2)
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        await bench.change(template="two")
        await bench.until_updated()
        members = {vm.id: (vm.name, vm.ports) for vm in bench.members()}
        await asyncio.sleep(5)
        await disaster.strike(backup)
        await disaster.until_recovered()
        await asyncio.sleep(200)

        assert bench.names() == []  # The update had deleted the backup's members.
        assert "lacks the members web-2, web-3" in bench.group.status.problem
        planned = await plan_recovery(bench.cluster.context(), ADMIN, RecoveryOrder())
        assert all("is protected" in " ".join(item.notes) for item in planned.items)
        await bench.change(template="two")
        await recover_vms(bench.cluster.context(), ADMIN, RecoveryOrder())
        await bench.change(confirm=True)
        await asyncio.sleep(200)

        assert {vm.id: (vm.name, vm.ports) for vm in bench.members() if serves(vm)} == members
        assert not bench.group.status.problem

    run(story)
