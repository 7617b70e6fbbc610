"""Overlay networks in a calm cluster: who serves OVN and when, and what guests notice."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import pytest
from msgspec import Struct

from agent.hypervisor.ovn_faults import OvnFault
from controlplane.commands.cluster.recovery import DeclareGone
from controlplane.commands.node.admission import Enrol, MakeJoinToken, revoke_certificates
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.ovn.reconcilers.service import LOCK_OUT_S
from controlplane.features.ovn.simulated import DEBIAN_13
from controlplane.features.ovn.simulated_nodes import Packet
from controlplane.features.standbys.services.standbys import NewStandby, create_standby
from controlplane.services.checks.findings import list_findings
from controlplane.services.cluster.cluster import finalize_upgrade, get_cluster, step_down
from controlplane.services.node.admission import revoke
from controlplane.services.node.nodes import remove_node
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.resources.networks import NETWORKS, create_network
from controlplane.services.schemas.requests import RevokeOrder
from controlplane.services.vm.nics import add_nic, remove_nic
from controlplane.services.vm.vm_recovery import RecoveryOrder, recover_vms
from controlplane.services.vm.vms import act_on_vm
from shared.derived.standby_rules import usable_copies
from shared.derived.states import VmAction
from shared.errors import StateConflict, UpgradeUnfinished
from shared.model import DiskSpec, NicSpec
from shared.parts.ovn import OvnState
from tests.sim.bench import ADMIN
from tests.sim.disaster import Disaster
from tests.sim.observers.events import SaidOff
from tests.sim.overlay_bench import LEADER_FAULTS, TAKEOVER_LIMIT_S, LeaderFault, OverlayBench, run
from tests.sim.workloads.overlays import APP
from tests.sim.workloads.routers import Readmit
from tests.worlds.sim.fencing import cut_off
from tests.worlds.sim.node_loss import SHARED, confirm, lose, until_silent


class Revoke(Struct, frozen=True):
    """Revokes a name that no simulated node has."""

    name: str

    def decide(self, transaction: Transaction) -> None:
        revoke_certificates(transaction, self.name, "removed")


async def findings(bench: OverlayBench) -> dict[str, str]:
    """Return the remedies of the findings on OVN, by their codes."""
    process = bench.leader.process
    assert process is not None
    found = (await process.spawn(list_findings(bench.cluster.context(), ADMIN), "request")).items
    return {str(each.code): each.remedy for each in found if "ovn_" in str(each.code)}


def upgrade_leader(bench: OverlayBench) -> None:
    bench.leader.ovn.installed = DEBIAN_13
    bench.leader.ovn.kill()


def test_ovn_runs_only_from_the_first_network_to_the_last() -> None:
    async def story(bench: OverlayBench) -> None:
        replicas = [each.ovn for each in bench.cluster.replicas.values()]
        await bench.start(nics=(NicSpec(network="lan"),))
        await bench.succeeds(bench.migrate())
        assert [each.starts for each in replicas] == [0, 0, 0]
        assert bench.state is None

        await create_network(bench.cluster.context(), ADMIN, APP)
        await bench.settled()
        assert [each.is_running for each in replicas] == [True, True, True]
        await asyncio.sleep(15)
        shown = await get_cluster(bench.cluster.context(), ADMIN)
        assert [each.has_ovn_copy for each in shown.replicas] == [True, True, True]
        assert [each.starts for each in replicas] == [1, 1, 1]

        await delete_item(bench.cluster.context(), ADMIN, NETWORKS, APP.name)
        await asyncio.sleep(2)
        assert [each.is_running for each in replicas] == [False, False, False]
        assert bench.state is None

    run(story, replicas=3)


def test_nic_joins_and_leaves_a_network_that_cannot_be_deleted_meanwhile() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        context, disaster = bench.cluster.context(), Disaster(bench)
        await bench.add_vm("c", bench.third, nics=())
        await bench.succeeds(act_on_vm(context, ADMIN, "c", VmAction.STOP))
        await add_nic(context, ADMIN, "c", NicSpec(network=APP.name))
        await bench.succeeds(act_on_vm(context, ADMIN, "c", VmAction.START))
        await bench.until(lambda: bench.talk("a", "c"), 2)

        await disaster.delete("a")
        await disaster.delete("b")
        with pytest.raises(StateConflict, match="is used by VM c"):
            await delete_item(context, ADMIN, NETWORKS, APP.name)
        await bench.succeeds(act_on_vm(context, ADMIN, "c", VmAction.STOP))
        await remove_nic(context, ADMIN, "c", APP.name)
        await bench.settled(2)
        await delete_item(context, ADMIN, NETWORKS, APP.name)

    run(story)


@pytest.mark.parametrize(
    ("lever", "value", "reason"),
    [("installed", "", "not_installed"), ("fault", "disk full", "failed")],
)
def test_start_does_not_wait_for_the_databases_and_says_why_it_is_unconnected(
    lever: str, value: str, reason: str
) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        databases = bench.leader.ovn
        before = getattr(databases, lever)
        async with bench.talking():
            setattr(databases, lever, value)
            databases.kill()
            async with asyncio.timeout(5):
                await bench.add_vm("c", bench.third)
            await asyncio.sleep(10)
            assert [bench.why_unconnected(name) for name in "abc"] == ["", "", reason]
            assert not bench.talk("a", "c")
            assert "ovn_not_serving" in await findings(bench)

            setattr(databases, lever, before)
            await bench.settled(TAKEOVER_LIMIT_S)

    run(story)


def test_guest_on_a_node_without_its_controller_starts_and_connects_later() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=(DiskSpec(name="root", size_gib=1),))
        bench.first.ovn.fail(OvnFault.NO_CONTROLLER)
        await bench.restart("a")
        await bench.until(lambda: bench.why_unconnected("a") == "node_fault", 5)
        assert bench.places()["a"] == bench.first.name
        bench.first.ovn.mend()
        await bench.settled(10)

    run(story)


def test_node_that_falls_behind_is_recorded_until_it_follows_again() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=(DiskSpec(name="root", size_gib=1),))
        async with bench.talking():
            bench.first.ovn.deafen()
            await bench.until(lambda: bench.record(bench.first).ovn_behind_since is not None, 65)
        behind = [each.name for each in bench.replay.nodes.values() if each.ovn_behind_since]
        assert behind == [bench.first.name]
        assert "node_ovn_behind" in await findings(bench)
        assert "is not applying overlay network changes" in await bench.fails(
            await bench.move("b", bench.first)
        )
        await bench.restart("a")
        await bench.until(lambda: bench.why_unconnected("a") == "node_behind", 2)

        bench.first.ovn.mend()
        await bench.settled(10)

    run(story)


@pytest.mark.parametrize("fault", LEADER_FAULTS)
@pytest.mark.parametrize(
    "has_copies",
    [True, pytest.param(False, marks=pytest.mark.long)],
    ids=["with copies", "without"],
)
def test_guests_go_on_and_changes_work_again_after_a_fault_of_the_leader(
    fault: LeaderFault, has_copies: bool
) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        old = bench.leader
        async with bench.talking():
            mend = fault(bench, old)
            for replica in () if has_copies else bench.cluster.replicas.values():
                if replica is not old:
                    replica.ovn.lose_copy()
            await bench.until_served_by_another(old)
            assert not old.ovn.is_running
            mend()
            await bench.settled(40)

    run(story, replicas=2)


def test_databases_that_hang_are_started_again() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        async with bench.talking():
            bench.leader.ovn.hangs = True
            await bench.add_vm("c", bench.third)
            await bench.until(lambda: bench.talk("a", "c"), TAKEOVER_LIMIT_S)

    run(story)


def test_ovn_stays_closed_after_a_restore_until_the_nodes_have_reported() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        await bench.succeeds(bench.move())
        await bench.settled()
        async with bench.talking():
            bench.third.crash_agent()
            await disaster.strike(backup)
            await asyncio.sleep(40)
            assert (bench.state, bench.cluster.ovn.serving()) == (OvnState.RECOVERING, [])

            bench.third.start_agent()
            await disaster.until_recovered()
            await bench.settled(TAKEOVER_LIMIT_S)
        assert bench.allowed_nodes("a") == (bench.third.name,)

    run(story)


def test_vm_that_is_newer_than_a_restored_backup_stays_connected_and_filtered() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        disaster, deleted = Disaster(bench), bench.vm("a")
        backup = await disaster.back_up()
        await disaster.delete("a")
        await bench.add_vm("a", bench.third)
        await bench.settled()
        assert bench.vm("a").ports[0].address == deleted.ports[0].address
        uuid = bench.vm("a").ports[0].ovn.port
        async with bench.talking():
            await disaster.strike(backup)
            await disaster.until_recovered()
            await bench.until_served_by_another(None)
            await asyncio.sleep(60)
            (serving,) = bench.cluster.ovn.serving()
            assert [uuid in item.members for item in serving.south.wiring.policy.values()] == [True]
            assert deleted.ports[0].ovn.port not in serving.south.wiring.ports

            await recover_vms(bench.cluster.context(), ADMIN, RecoveryOrder())
            await bench.settled()
        assert bench.allowed_nodes("a") == (bench.third.name,)

    run(story)


def test_nic_that_is_newer_than_a_restored_backup_stays_connected_and_filtered() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        context, disaster = bench.cluster.context(), Disaster(bench)
        await bench.add_vm("c", bench.third, nics=())
        backup = await disaster.back_up()
        await bench.succeeds(act_on_vm(context, ADMIN, "c", VmAction.STOP))
        await add_nic(context, ADMIN, "c", NicSpec(network=APP.name))
        await bench.succeeds(act_on_vm(context, ADMIN, "c", VmAction.START))
        await bench.settled()

        await disaster.strike(backup)
        await disaster.until_recovered()
        await bench.settled(TAKEOVER_LIMIT_S)

        assert [nic.groups for nic in bench.vm("c").spec.nics] == [("default",)]
        assert bench.talk("a", "c")

    run(story)


def test_overlay_network_that_is_created_again_connects_its_newer_vms() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin_empty()
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        await create_network(bench.cluster.context(), ADMIN, APP)
        await bench.add_vm("a", bench.first)
        await bench.add_vm("b", bench.second)
        await bench.settled()
        await disaster.strike(backup)
        await disaster.until_recovered()

        await create_network(bench.cluster.context(), ADMIN, APP)
        await bench.add_vm("c", bench.third)
        await recover_vms(bench.cluster.context(), ADMIN, RecoveryOrder())
        await bench.settled()

        assert len({bench.vm(name).ports[0].address for name in "abc"}) == 3
        assert bench.talk("a", "b")
        assert bench.talk("a", "c")
        await bench.succeeds(bench.move())

    run(story)


def test_nic_of_an_unproven_vm_stays_with_the_node_that_has_its_guest() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        disaster, away = Disaster(bench), bench.first
        backup = await disaster.back_up()
        async with bench.talking():
            away.crash_agent()
            await disaster.strike(backup)
            await asyncio.sleep(40)
            bench.cluster.observe(SaidOff(away.name, away.libvirtd.boot_id, is_lie=True))
            gone = DeclareGone(node_id=bench.record(away).id, by=Author("admin"))
            await bench.cluster.context().execute(gone)
            await bench.until_served_by_another(None)
            assert bench.vm("a").status.unproven is not None
            assert bench.allowed_nodes("a") == ()

            away.start_agent()
            await bench.settled()
        assert bench.allowed_nodes("a") == (away.name,)

    run(story)


def test_leader_with_a_newer_ovn_serves_no_node_and_step_down_helps() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        newer = bench.leader
        async with bench.talking():
            upgrade_leader(bench)
            await bench.until(lambda: bench.state is OvnState.TOO_NEW, 10)
            await bench.add_vm("c", bench.first)
            await asyncio.sleep(10)
            assert (bench.leader, bench.why_unconnected("c")) == (newer, "too_new")
            assert "node-1, node-2 (" in (await findings(bench))["ovn_too_new"]

            await step_down(bench.cluster.context(), ADMIN)
            await bench.until_served_by_another(newer)
            await bench.settled()

    run(story, replicas=2)


def test_newer_leader_serves_once_the_older_nodes_are_empty_or_proven_off() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=(DiskSpec(name="root", size_gib=1),))
        upgrade_leader(bench)
        bench.second.ovn.install(DEBIAN_13)
        bench.first.lose_power()
        await until_silent(bench, bench.first)
        assert bench.state is OvnState.TOO_NEW

        await confirm(bench, bench.first)
        await bench.until(lambda: bench.state is OvnState.SERVING, 10)
        await bench.add_vm("c", bench.second)
        await bench.until(lambda: bench.talk("b", "c"), 5)
        await bench.fails(await bench.move("b", bench.third))

    run(story)


@pytest.mark.parametrize("how", ["removed", "revoked"])
def test_node_that_has_left_loses_its_tunnels_and_is_locked_out(how: str) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        context, left, peer = bench.cluster.context(), bench.third, bench.first.ovn.chassis
        async with bench.talking():
            left.crash_agent()
            await until_silent(bench, left)
            if how == "removed":
                await remove_node(context, ADMIN, left.name)
            else:
                await revoke(context, ADMIN, left.name, RevokeOrder())
            for _ in range(2):
                left.ovn.deafen()
                await asyncio.sleep(2)
                assert sorted(peer.flows.tunnels) == [bench.first.name, bench.second.name]
                left.ovn.mend()
                await bench.until(lambda: left.name in bench.leader.ovn.south.acked, 5, 0.01)
            await asyncio.sleep(LOCK_OUT_S + 2)
            starts = bench.leader.ovn.starts
            for _ in range(100):
                await asyncio.sleep(0.1)
                assert left.name not in bench.leader.ovn.south.acked
            assert bench.leader.ovn.starts == starts

            await bench.cluster.control_plane(bench.leader.name).leader.apply(Readmit(left.name), 5)
            await bench.until(lambda: left.name in bench.leader.ovn.south.acked, 5, 0.01)

    run(story)


def test_replica_keeps_its_access_when_the_node_of_its_name_is_revoked() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        leader = bench.cluster.control_plane(bench.leader.name).leader
        for name in (bench.leader.name, "gone"):
            await leader.apply(Revoke(name), 5)
        await bench.until(lambda: bench.leader.ovn.revoked == {"gone"}, LOCK_OUT_S + 5)

        for index, name in enumerate((bench.leader.name, "gone")):
            token = {"sha256": "", "nodes": (), "needs_approval": False, "lifetime_s": 60}
            await leader.apply(MakeJoinToken(id=name, by=Author("test"), **token), 5)
            keys = {
                "key_sha256": name,
                "serial": name,
                "expires_at": datetime(2100, 1, 1, tzinfo=UTC),
            }
            await leader.apply(Enrol(token_id=name, name=name, address=f"::{index}", **keys), 5)
        await bench.until(lambda: bench.leader.ovn.revoked == {("gone", 0)}, 5)

    run(story)


def test_outage_of_a_replica_with_a_revoked_name_restarts_no_database() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        other = next(it for it in bench.cluster.replicas.values() if it is not bench.leader)
        plane, starts = bench.cluster.control_plane(bench.leader.name), bench.leader.ovn.starts
        await plane.leader.apply(Revoke(other.name), 5)
        other.crash()
        await bench.until(lambda: other.name not in [it.name for it in plane.replicas()], 60)
        await asyncio.sleep(LOCK_OUT_S + 5)
        other.start()
        await asyncio.sleep(5)
        assert bench.leader.ovn.starts == starts

    run(story, replicas=2)


def test_guests_of_a_revoked_node_are_cut_off_before_it_is_locked_out() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        await revoke(bench.cluster.context(), ADMIN, bench.first.name, RevokeOrder())
        await asyncio.sleep(1)
        for _ in range(50):
            await asyncio.sleep(0.25)
            assert not bench.talk()
        assert bench.why_unconnected("a") == "node_revoked"

    run(story)


@pytest.mark.parametrize("by", ["shared disk", "standby"])
def test_vm_of_a_lost_node_is_connected_on_its_new_one(by: str) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=(DiskSpec(name="root", size_gib=1),) if by == "standby" else SHARED)
        if by == "standby":
            new = NewStandby(name="shops", vm="a", every_s=30, on_node_loss="restart")
            await create_standby(bench.cluster.context(), ADMIN, new)
            await bench.until(lambda: bool(list(usable_copies(bench.replay.series.values()))))
        await lose(bench, bench.first)
        await bench.until(bench.talk, 20)
        # The merge of a standby's files pauses the guest for a moment.
        async with bench.talking(silence_s=0.5 if by == "standby" else 0.0):
            bench.first.boot()
            await bench.settled()
        assert bench.allowed_nodes("a") == (bench.places()["a"],) != (bench.first.name,)

    run(story)


def test_guest_that_a_false_proof_leaves_running_gets_no_packets() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        cut_off(bench, [bench.first.name], bench.cluster.replicas)
        await until_silent(bench, bench.first)
        await confirm(bench, bench.first)
        await bench.until(lambda: bench.places()["a"] != bench.first.name, 20)
        await asyncio.sleep(10)
        (uuid,) = bench.second.state.ovn_taps().keys() - bench.first.state.ovn_taps().keys()
        got = bench.second.ovn.chassis.send(uuid, Packet())
        assert [place.node for place in got] == [bench.places()["a"]]

    run(story)


def test_nothing_of_ovn_is_written_or_run_before_the_upgrade_is_finalized() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.start()
        context = bench.cluster.context()
        bench.first.ovn.deafen()
        with pytest.raises(UpgradeUnfinished):
            await create_network(context, ADMIN, APP)
        with pytest.raises(UpgradeUnfinished):
            await add_nic(context, ADMIN, "web-1", NicSpec(network="lan"))
        await asyncio.sleep(70)
        assert (bench.state, bench.leader.ovn.starts) == (None, 0)
        assert bench.record(bench.first).ovn_behind_since is None

        bench.first.ovn.mend()
        await finalize_upgrade(context, ADMIN)
        await create_network(context, ADMIN, APP)
        await bench.add_vm("a", bench.first)
        await bench.add_vm("b", bench.second)
        await bench.until(bench.talk, 10)

    run(story, schema_level=STORAGE_LEVEL - 1)
