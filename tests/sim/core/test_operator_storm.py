"""Tests that no VM runs twice after an operator works beside NovaCron, whatever fails meanwhile.

Each seed migrates a guest with virsh, or lets another machine take a node's name. The judge's
invariants watch every start and end of a guest.
"""

import asyncio
import random
from contextlib import ExitStack
from datetime import timedelta
from unittest.mock import patch

import pytest

from agent.vm.outside_migrations import OutsideMigrations
from agent.vm.strays import Strays
from controlplane.commands.node import admission, nodes
from controlplane.commands.node.admission import Enrol, MakeJoinToken, RevokeNode
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.nodes import confirm_off
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.displaced import LocateOrder, locate_vm
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction, vm_phase
from shared.errors import Conflict, HypervisorError, StateConflict
from shared.model import DiskSpec, VmPhase
from tests.sim.bench import ADMIN, run
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.disaster import Disaster
from tests.sim.faults.healing import heal
from tests.sim.invariants import Violation
from tests.sim.observers.events import Ended, SaidOff
from tests.worlds.sim.free_vms import cut_off, runners

DISKS = (DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),)
OUTSIDE = "a machine outside the cluster"
# Longer than any back-off, reconnect or poll of the agents.
LONG_S = 45.0
SEEDS = [
    *range(48, 60),
    *(pytest.param(seed, marks=pytest.mark.long) for seed in (*range(48), *range(60, 200))),
]


def restart_agent(bench, node):
    node.crash_agent()


def restart_libvirtd(bench, node):
    node.libvirtd.go_away()


def reboot(bench, node):
    node.lose_power()


def restart_leader(bench, node):
    for replica in bench.cluster.replicas.values():
        replica.crash()


def nothing(bench, node):
    pass


# These lose libvirt's reason if they come before the agent has seen it.
FORGETFUL = (restart_agent, restart_libvirtd, reboot)
FAULTS = (*FORGETFUL, restart_leader, cut_off, nothing)


def phase(bench, vm_id):
    return vm_phase(bench.judge.replay.vms[vm_id])


def virsh_migrate(bench, vm_id, source, to, *, undefine=False):
    generation = source.state.domains[vm_id].generation
    replay = bench.judge.replay
    if to is not None:  # The person's command is the permit.
        node_id = next(each for each, name in replay.names.items() if name == to.name)
        replay.permits[vm_id, generation] = (node_id, to.libvirtd.boot_id)
        del replay.started[vm_id, generation]
    source.state.migrate_by_hand(vm_id, None if to is None else to.state, undefine=undefine)
    if to is None:
        replay.running[OUTSIDE, vm_id] = generation


async def migrate_amid_faults(bench, rng, vm_id, source, to):
    """At least one of the two nodes can tell: the destination, or the source with its log."""
    fault, undefine = rng.choice(FAULTS), rng.random() < 0.5
    is_early = rng.random() < 0.5
    if is_early and fault is restart_agent:
        fault(bench, source)
    virsh_migrate(bench, vm_id, source, to, undefine=undefine)
    if to is not None:
        source.state.migration_logs.clear()
    await asyncio.sleep(0 if is_early else rng.uniform(1, 3))
    fault(bench, source)
    await asyncio.sleep(rng.uniform(0.5, 40))
    heal(bench.cluster)
    await asyncio.sleep(LONG_S)


async def by_hand(bench, rng):
    vm_id = await bench.start(disks=DISKS)
    nodes_ = bench.cluster.nodes
    source = nodes_[bench.places()["web-1"]]
    to = rng.choice([*(node for node in nodes_.values() if node is not source), None])
    await migrate_amid_faults(bench, rng, vm_id, source, to)
    assert phase(bench, vm_id) is VmPhase.UNKNOWN
    assert runners(bench, vm_id) == ([] if to is None else [to.name])
    with pytest.raises(StateConflict, match="novacron vm locate web-1"):
        await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.STOP)

    if to is None:
        bench.observe(Ended(OUTSIDE, vm_id, 1, by_agent=False))
        await locate_vm(bench.cluster.context(), ADMIN, "web-1", LocateOrder(node=source.name))
        await asyncio.sleep(LONG_S)
        assert phase(bench, vm_id) is VmPhase.STOPPED
        await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.START)
        home, guest = source, None
    elif rng.random() < 0.5:
        virsh_migrate(bench, vm_id, to, source, undefine=rng.random() < 0.5)
        home, guest = source, source.state.domains[vm_id]
    else:
        with pytest.raises(StateConflict, match=f"running or paused on {to.name}"):
            await locate_vm(bench.cluster.context(), ADMIN, "web-1", LocateOrder(node=source.name))
        await locate_vm(bench.cluster.context(), ADMIN, "web-1", LocateOrder(node=to.name))
        home, guest = to, to.state.domains[vm_id]
    rng.choice((restart_agent, restart_leader, nothing))(bench, home)
    heal(bench.cluster)
    await asyncio.sleep(LONG_S)
    assert (phase(bench, vm_id), runners(bench, vm_id)) == (VmPhase.RUNNING, [home.name])
    assert guest in (None, home.state.domains[vm_id])

    home.state.guest_crashes(vm_id)
    await asyncio.sleep(LONG_S)
    assert runners(bench, vm_id) == [home.name], "a crash is a crash again"


async def another_machine(bench, rng):
    vm_id = await bench.start(disks=DISKS)
    cluster, by = bench.cluster, ADMIN.author
    old = cluster.nodes[bench.places()["web-1"]]
    new = SimNode(cluster, old.name, old._replicas)
    new.libvirtd.boot_id = "boot of the new machine"
    old.crash_agent()
    enrolment = None
    if rng.random() < 0.5:  # Otherwise it has a copy of the certificate.
        token = {"id": "join-1", "sha256": "", "nodes": (), "needs_approval": False}
        await cluster.context().execute(MakeJoinToken(**token, lifetime_s=3600.0, by=by))
        await cluster.context().execute(RevokeNode(name=old.name, reason="", by=by))
        enrolment = Enrol(
            token_id="join-1",
            name=old.name,
            address=old.name,
            key_sha256="new",
            serial="",
            expires_at=cluster.clock_of(old.name).now() + timedelta(days=7),
            boot_id=new.libvirtd.boot_id,
        )
    cluster.nodes[old.name] = new
    rng.choice((restart_leader, nothing))(bench, new)
    heal(cluster)
    await asyncio.sleep(LONG_S)
    is_refused = False
    try:
        await (cluster.context().execute(enrolment) if enrolment else asyncio.sleep(0))
    except Conflict:
        is_refused = True
    await asyncio.sleep(LONG_S)
    assert (runners(bench, vm_id), is_refused) == ([], enrolment is not None)

    old.lose_power()
    bench.observe(SaidOff(old.name, old.libvirtd.boot_id))
    await confirm_off(cluster.context(), ADMIN, old.name)
    if enrolment:
        await cluster.context().execute(enrolment)
    await asyncio.sleep(LONG_S)
    assert len(runners(bench, vm_id)) == 1
    assert cluster.leading().leader.agent_sessions.connected() == tuple(
        sorted(bench.judge.replay.nodes)
    )


def play(story, seed):
    """Raise the first violation, also one that happened within a call to libvirtd."""
    found = []

    async def judged(bench):
        take = bench.judge.take

        def note(event):
            try:
                take(event)
            except Violation as violation:
                found.append(violation)

        bench.judge.take = note
        try:
            await story(bench, random.Random(seed))
        finally:
            if found:
                raise found[0]

    run(judged, nodes=3)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_guest_that_virsh_has_migrated_runs_once_and_is_never_ended(seed):
    play(by_hand, seed)


@pytest.mark.parametrize("seed", range(4))
def test_another_machine_under_a_nodes_name_starts_nothing_that_may_run(seed):
    play(another_machine, seed)


def test_a_node_that_an_undone_migration_had_prepared_reports_the_guest_too():
    async def story(bench, rng):
        vm_id = await bench.start(disks=DISKS)
        source, operation = bench.cluster.nodes[bench.places()["web-1"]], await bench.migrate()
        vms = bench.judge.replay.vms
        await bench.until(lambda: vms[vm_id].status.migration.generation, look_s=0.001)
        to = bench.cluster.nodes[bench.judge.replay.names[vms[vm_id].status.migration.destination]]
        await cancel_operation(bench.cluster.context(), ADMIN, operation.id)
        await asyncio.sleep(LONG_S)
        source.crash_agent()
        virsh_migrate(bench, vm_id, source, to, undefine=True)
        heal(bench.cluster)
        await asyncio.sleep(LONG_S)
        assert (phase(bench, vm_id), runners(bench, vm_id)) == (VmPhase.UNKNOWN, [to.name])

    play(story, 0)


@pytest.mark.parametrize(
    ("fault", "undefine"), [(nothing, True), (restart_libvirtd, False), (reboot, True)]
)
def test_the_log_tells_of_a_migration_that_no_agent_has_seen(fault, undefine):
    async def story(bench, rng):
        vm_id = await bench.start(disks=DISKS)
        source = bench.cluster.nodes[bench.places()["web-1"]]
        source.crash_agent()
        virsh_migrate(bench, vm_id, source, None, undefine=undefine)
        fault(bench, source)
        heal(bench.cluster)
        await asyncio.sleep(LONG_S)
        assert (phase(bench, vm_id), runners(bench, vm_id)) == (VmPhase.UNKNOWN, [])

        await locate_vm(bench.cluster.context(), ADMIN, "web-1", LocateOrder(node=source.name))
        await asyncio.sleep(5)
        source.crash_agent()
        heal(bench.cluster)
        await asyncio.sleep(LONG_S)
        assert phase(bench, vm_id) is VmPhase.STOPPED, "the same line counts only once"

    play(story, 0)


def test_a_log_that_cannot_be_read_is_reported_and_keeps_no_guest_down():
    async def story(bench, rng):
        vm_id = await bench.start(disks=DISKS)
        node = bench.cluster.nodes[bench.places()["web-1"]]
        with patch.object(node.state, "logged_migrations", side_effect=HypervisorError("denied")):
            reboot(bench, node)
            heal(bench.cluster)
            await asyncio.sleep(LONG_S)
        assert phase(bench, vm_id) is VmPhase.RUNNING
        told = [record.inventory.unread_logs for record in bench.judge.replay.nodes.values()]
        assert sum(vm_id in why and why.endswith("denied") for why in told) == 1

    play(story, 0)


def test_the_log_of_an_earlier_stay_holds_no_vm():
    async def story(bench, rng):
        vm_id, context = await bench.start(disks=DISKS), bench.cluster.context()
        first = bench.cluster.nodes[bench.places()["web-1"]]
        await bench.ended(await bench.migrate())
        await bench.ended(await act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        await bench.ended(
            await migrate_vm(context, ADMIN, "web-1", MigrateOrder(destination=first.name))
        )
        refusal = HypervisorError("refused before QEMU was started")
        with patch.object(first.libvirtd._driver, "start", side_effect=refusal) as start:
            await act_on_vm(context, ADMIN, "web-1", VmAction.START)
            await bench.until(lambda: start.called)
            first.crash_agent()
        heal(bench.cluster)
        await asyncio.sleep(LONG_S)
        assert phase(bench, vm_id) is VmPhase.RUNNING

    play(story, 0)


def test_a_restore_follows_the_guest_and_notices_its_end():
    async def story(bench, rng):
        vm_id, disaster = await bench.start(disks=DISKS), Disaster(bench)
        source = bench.cluster.nodes[bench.places()["web-1"]]
        to = next(node for node in bench.cluster.nodes.values() if node is not source)
        virsh_migrate(bench, vm_id, source, to)
        await asyncio.sleep(LONG_S)
        await disaster.strike(await disaster.back_up())
        await disaster.until_recovered()
        await asyncio.sleep(LONG_S)
        to.state.guest_crashes(vm_id)
        await asyncio.sleep(LONG_S)
        assert (phase(bench, vm_id), runners(bench, vm_id)) == (VmPhase.RUNNING, [to.name])

    play(story, 0)


async def _never(*arguments, **named):
    return False


BUGS = {
    "the source forgets": (by_hand, 5, [(OutsideMigrations, "_update", _never)]),
    "the destination is silent": (by_hand, 4, [(Strays, "_take", _never)]),
    "a boot ID proves an end": (
        another_machine,
        0,
        [(module, "check_replacement", lambda *_: None) for module in (admission, nodes)],
    ),
}


@pytest.mark.parametrize("bug", BUGS)
def test_a_seed_finds_a_planted_bug(bug):
    story, seed, patches = BUGS[bug]
    with ExitStack() as planted:
        for each in patches:
            planted.enter_context(patch.object(*each))
        with pytest.raises(Violation, match="single_runner"):
            play(story, seed)
