"""Tests rules in a simulated cluster, and that three planted bugs are found."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from controlplane.commands import admission_rules
from controlplane.commands.transaction import Transaction
from controlplane.features.alerts.commands.alerts import FireAlerts, ResolveAlerts
from controlplane.features.policies.commands import actions
from controlplane.features.policies.schemas import NewAdmissionRule, NewEventRule
from controlplane.features.policies.services.admission_rules import create_admission_rule
from controlplane.features.policies.services.event_rules import create_event_rule, set_state
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder, NewVm
from controlplane.services.vm.vms import act_on_vm, create_vm
from shared.derived.states import VmAction
from shared.model import BootSpec, DiskSpec, Vm, VmSpec
from shared.records.policies import EventRule, Mode, RuleAction, RuleState
from tests.sim.bench import ADMIN, run
from tests.worlds.api.tenant_world import ALERT
from tests.worlds.api.world import SYSTEM
from tests.worlds.sim.node_loss import SHARED, lose, node_of

DISKS = (DiskSpec(name="root", size_gib=1),)


async def add_rule(bench, on, action, condition="true", *, enabled=True):
    context = bench.cluster.context()
    new = NewEventRule(name="react", on=(on,), condition=condition, action=action)
    await create_event_rule(context, ADMIN, new)
    if enabled:
        await set_state(context, ADMIN, "react", state=RuleState.ENABLED)


def rule_of(bench):
    (stored,) = bench.cluster.context().state.all_of(EventRule)
    return stored.record


def log_of(bench):
    return [(entry.outcome.value, entry.detail) for entry in rule_of(bench).status.log]


def cordoned(bench):
    return sorted(node.name for node in bench.judge.replay.nodes.values() if node.cordoned)


def by_rule(bench):
    replay = bench.judge.replay
    operations = {**replay.operations, **replay.finished}.values()
    return [op.kind for op in operations if op.by == "event rule react"]


async def uncordon(bench, name):
    await set_cordon(bench.cluster.context(), ADMIN, name, CordonOrder(), cordoned=False)


async def flap(bench, *names):
    """Cause the event ``node.uncordoned`` for some nodes, and let the rules see it."""
    for name in names:
        await set_cordon(bench.cluster.context(), ADMIN, name, CordonOrder(), cordoned=True)
        await uncordon(bench, name)
    await asyncio.sleep(3)


async def make(bench, name, memory_mib=64, disks=DISKS):
    spec = VmSpec(vcpus=1, memory_mib=memory_mib, boot=BootSpec(kernel="tiny-kernel"), disks=disks)
    await bench.ended(await create_vm(bench.cluster.context(), ADMIN, NewVm(name=name, spec=spec)))


async def stop(bench, name="web-1"):
    await bench.ended(await act_on_vm(bench.cluster.context(), ADMIN, name, VmAction.STOP))


async def change_leader(bench):
    (replica,) = bench.cluster.replicas.values()
    replica.crash()
    replica.start()
    await bench.until(bench.cluster.leading)
    await asyncio.sleep(30)


async def ha_restart(bench):
    await bench.start(disks=SHARED)
    new = NewAdmissionRule(name="never", expression="false", message="no", mode=Mode.DENY)
    await create_admission_rule(bench.cluster.context(), ADMIN, new)
    lost = node_of(bench)
    await lose(bench, lost)
    await asyncio.sleep(60)
    (vm,) = bench.judge.replay.vms.values()
    node = bench.judge.replay.nodes.get(vm.status.node)
    assert node is not None and node.name != lost.name, "the HA restart was refused"  # noqa: PT018


async def one_action_across_leaders(bench):
    await bench.start(disks=DISKS)
    await add_rule(bench, "vm.stopped", RuleAction.CORDON)
    await stop(bench)
    await bench.until(lambda: cordoned(bench))
    await uncordon(bench, node_of(bench).name)
    # The hourly limit would hide a second action.
    with patch.object(actions, "WINDOW", timedelta(0)):
        await change_leader(bench)
    assert by_rule(bench) == ["node.cordon"], "an action was done twice"


async def two_failing_nodes(bench):
    await bench.start()
    await add_rule(bench, "node.uncordoned", RuleAction.CORDON)
    await flap(bench, *list(bench.cluster.nodes)[:2])
    assert len(cordoned(bench)) == 1, "a second node was cordoned"
    assert "cordoned_max is reached" in log_of(bench)[-1][1]


def test_violating_vm_restarts_after_the_loss_of_its_node():
    run(ha_restart)


def test_action_happens_once_across_a_leader_change():
    run(one_action_across_leaders, nodes=3)


def test_rules_keep_one_node_cordoned():
    run(two_failing_nodes, nodes=4)


def test_planted_bug_of_a_refused_ha_restart_is_found():
    put = Transaction.put

    def checking_every_write(transaction, record):
        if isinstance(record, Vm) and record.status.attempt is not None:
            admission_rules.admit(transaction, record)
        return put(transaction, record)

    with (
        patch.object(Transaction, "put", checking_every_write),
        pytest.raises(AssertionError, match="HA restart was refused"),
    ):
        run(ha_restart)


def test_planted_bug_of_an_action_done_twice_is_found():
    def forgetting(record, **changes):
        return replace(record, **{k: v for k, v in changes.items() if k != "position"})

    with (
        patch.object(actions, "replace", forgetting),
        pytest.raises(AssertionError, match="done twice"),
    ):
        run(one_action_across_leaders, nodes=3)


def test_planted_bug_of_a_second_cordon_is_found():
    with (
        patch.object(actions, "cordoned_by_rules", lambda records: []),
        pytest.raises(AssertionError, match="second node"),
    ):
        run(two_failing_nodes, nodes=4)


def test_new_rule_only_logs_and_then_drains_once_an_hour():
    async def story(bench):
        await bench.start(disks=SHARED)
        name = node_of(bench).name
        await add_rule(bench, "node.uncordoned", RuleAction.DRAIN, enabled=False)
        await flap(bench, name)
        assert (log_of(bench), cordoned(bench)) == ([("would_act", "")], [])
        await set_state(bench.cluster.context(), ADMIN, "react", state=RuleState.ENABLED)
        await flap(bench, name)
        await bench.until(lambda: node_of(bench).name != name)
        await bench.settled()
        await uncordon(bench, name)
        await asyncio.sleep(3)
        assert cordoned(bench) == []
        assert "within the last hour" in log_of(bench)[-1][1]

    run(story, nodes=3)


def test_node_that_n_plus_1_needs_is_not_cordoned():
    async def story(bench):
        await bench.start(disks=SHARED)
        await add_rule(bench, "node.uncordoned", RuleAction.CORDON)
        await flap(bench, next(name for name in bench.cluster.nodes if name != node_of(bench).name))
        assert cordoned(bench) == []
        assert "N+1 needs it: VM web-1" in log_of(bench)[0][1]

    run(story)


def test_rule_disables_itself_instead_of_an_eleventh_action():
    async def story(bench):
        await bench.start()
        await add_rule(bench, "vm.stopped", RuleAction.SNAPSHOT)
        for number in range(12):
            await make(bench, f"vm-{number}")
            await stop(bench, f"vm-{number}")
            await asyncio.sleep(2)
        assert len(by_rule(bench)) == 10
        assert rule_of(bench).state is RuleState.DISABLED

    run(story)


def test_alert_cordons_its_node_unless_it_has_been_resolved_since():
    async def story(bench):
        await bench.start()
        await add_rule(bench, "alert.fired", RuleAction.CORDON, "event.data.rule == 'node_silent'")
        execute, name = bench.cluster.context().execute, node_of(bench).name
        fire = FireAlerts(alerts=(replace(ALERT, labels={"node": name}),), by=SYSTEM)
        await asyncio.gather(execute(fire), execute(ResolveAlerts(ids=(ALERT.id,), by=SYSTEM)))
        await asyncio.sleep(2)
        assert log_of(bench) == [("skipped", "the alert has been resolved since")]
        await execute(fire)
        await bench.until(lambda: cordoned(bench) == [name], 5)

    run(story, nodes=3)


def test_old_event_is_ignored():
    async def story(bench):
        await bench.start()
        await add_rule(bench, "node.uncordoned", RuleAction.CORDON)
        with patch.object(actions, "EVENT_AGE_MAX", timedelta(0)):
            await flap(bench, node_of(bench).name)
        assert (log_of(bench), cordoned(bench)) == ([], [])

    run(story, nodes=3)
