"""Security groups in a calm cluster: VMs keep them when they are copied, restored or restarted."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.features.backups.schemas import RestoreInto, RestoreOrder
from controlplane.features.backups.services.restores import restore_backup
from controlplane.features.ovn.simulated_nodes import Packet
from controlplane.features.ovn.simulated_policy import Datagram
from controlplane.features.routers.schemas import NewFloatingIp, NewRouter
from controlplane.features.routers.services.floating_ips import create_floating_ip
from controlplane.features.routers.services.routers import create_router
from controlplane.features.security_groups.schemas import (
    NewSecurityGroup,
    NicPatch,
    SecurityGroupPatch,
)
from controlplane.features.security_groups.services.groups import (
    SECURITY_GROUP_KIND,
    change_group,
    create_group,
)
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.features.standbys.services.standbys import NewStandby, create_standby
from controlplane.services.cluster.cluster import finalize_upgrade
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.resources.networks import create_network
from controlplane.services.schemas.requests import NewVm
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.vms import create_vm
from shared.derived.standby_rules import usable_copies
from shared.derived.vm_properties import FILTERED, condition
from shared.errors import UpgradeUnfinished, ValidationFailed
from shared.model import BootSpec, DiskSpec, NicSpec, VmSpec
from shared.parts.firewall import IpProtocol
from tests.sim.bench import ADMIN
from tests.sim.kept_backups import keep_backup
from tests.sim.observers.overlay_witness import nics_of
from tests.sim.router_bench import HTTPS, RouterBench, run
from tests.sim.workloads.overlays import APP
from tests.sim.workloads.routers import PUBLIC
from tests.worlds.sim.node_loss import SHARED, lose

LOCAL = (DiskSpec(name="root", size_gib=1),)
SSH = 22


def open_ports(bench: RouterBench, name: str, client: str = "b") -> list[int]:
    """Return the ports of a VM that another one can connect to."""
    sender, receiver = nics_of(bench.vm(client))[0], nics_of(bench.vm(name))[0]
    node = bench.cluster.ovn.nodes[bench.places()[client]]
    datagrams = (
        Datagram(sender.address, receiver.address, IpProtocol.TCP, p) for p in (SSH, HTTPS)
    )
    return [
        datagram.port
        for datagram in datagrams
        if node.send(sender.uuid, Packet(receiver.port.mac, datagram=datagram))
    ]


async def copy(bench: RouterBench, how: str) -> None:
    """Make the running VM ``copy`` of ``a``."""
    context = bench.cluster.context()
    if how == "clone":
        await bench.succeeds(clone_vm(context, ADMIN, "a", CloneOrder(name="copy")))
    else:
        backup = await keep_backup(bench.cluster, bench.vm("a"), {"root": {1: 10}})
        order = RestoreOrder(into=RestoreInto.NEW_VM, name="copy")
        await bench.succeeds(restore_backup(context, ADMIN, backup, order))
    await bench.settled(10)


@pytest.mark.parametrize("how", ["clone", "restore"])
def test_copy_has_the_groups_of_its_original(how: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered(disks=LOCAL)
        await copy(bench, how)
        assert (bench.vm("copy").spec.nics[0].groups, open_ports(bench, "copy")) == (
            ("web",),
            [HTTPS],
        )

    run(story, backups=True)


@pytest.mark.parametrize("how", ["clone", "restore"])
def test_nic_from_before_the_upgrade_stays_unfiltered_and_so_does_its_copy(how: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin(disks=LOCAL)
        await finalize_upgrade(bench.cluster.context(), ADMIN)
        await copy(bench, how)
        await bench.add_vm("new", bench.third)
        await bench.settled(10)
        ports = [open_ports(bench, name) for name in ("a", "copy", "new")]
        assert ports == [[SSH, HTTPS], [SSH, HTTPS], []]

    run(story, backups=True, schema_level=TOPOLOGY_LEVEL - 1)


def test_restore_into_a_new_vm_is_refused_without_its_group() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered(disks=LOCAL)
        context = bench.cluster.context()
        backup = await keep_backup(bench.cluster, bench.vm("a"), {"root": {1: 10}})
        for name in "ab":
            await set_nic_groups(context, ADMIN, name, APP.name, NicPatch())
        await delete_item(context, ADMIN, SECURITY_GROUP_KIND, "web")
        with pytest.raises(ValidationFailed, match="there is no security group 'web'"):
            await restore_backup(context, ADMIN, backup, RestoreOrder(into=RestoreInto.NEW_VM))

    run(story, backups=True)


@pytest.mark.parametrize("by", ["shared disk", "standby"])
def test_vm_of_a_lost_node_is_filtered_on_its_new_one(by: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered(disks=LOCAL if by == "standby" else SHARED)
        if by == "standby":
            new = NewStandby(name="shops", vm="a", every_s=30, on_node_loss="restart")
            await create_standby(bench.cluster.context(), ADMIN, new)
            await bench.until(lambda: bool(list(usable_copies(bench.replay.series.values()))))
        await lose(bench, bench.first)
        await bench.until(bench.talk, 20, 0.01)
        assert open_ports(bench, "a") == [HTTPS]

    run(story)


def test_untracked_replies_pass_from_a_migration_until_the_next_start() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered()
        context, closed = bench.cluster.context(), SecurityGroupPatch(allow_out=())
        await change_group(context, ADMIN, "web", closed)
        await set_nic_groups(context, ADMIN, "b", APP.name, NicPatch(unfiltered=True))
        server, client = nics_of(bench.vm("a"))[0], nics_of(bench.vm("b"))[0]
        reply = Datagram(
            server.address, client.address, IpProtocol.TCP, source_port=HTTPS, opens=False
        )

        def replies() -> bool:
            nodes, packet = (
                bench.cluster.ovn.nodes.values(),
                Packet(client.port.mac, datagram=reply),
            )
            return any(node.send(server.uuid, packet) for node in nodes)

        await bench.settled(5)
        assert not replies()
        await bench.move()
        await bench.until(lambda: server.uuid in bench.third.ovn.chassis.active_ports(), 30, 0.01)
        assert replies()
        await bench.settled(10)
        assert replies()
        await bench.restart("a")
        await bench.settled(5)
        assert not replies()

    run(story)


def unfiltered(bench: RouterBench) -> list[str]:
    return [name for name in "ab" if condition(bench.vm(name), FILTERED) is not None]


async def revoke(bench: RouterBench) -> None:
    await change_group(bench.cluster.context(), ADMIN, "web", SecurityGroupPatch(allow=()))


@pytest.mark.parametrize("change", ["rule", "groups of the NIC", "member of a peer group"])
def test_vm_is_not_filtered_until_its_node_has_applied_a_change(change: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered()
        context = bench.cluster.context()
        await change_group(context, ADMIN, "web", SecurityGroupPatch(allow=(f"tcp:{HTTPS}@web",)))
        await bench.settled(5)
        bench.first.ovn.deafen()
        await bench.until(lambda: bench.record(bench.first).ovn_behind_since is not None, 90)
        assert unfiltered(bench) == [], "its rules have not changed"

        if change == "rule":
            await revoke(bench)
        else:
            name = "a" if change == "groups of the NIC" else "b"
            await set_nic_groups(context, ADMIN, name, APP.name, NicPatch())
        await bench.until(lambda: bool(unfiltered(bench)), 10)
        await asyncio.sleep(30)
        assert (unfiltered(bench), open_ports(bench, "a")) == (["a"], [HTTPS])

        bench.first.ovn.mend()
        await bench.until(lambda: not unfiltered(bench), 10)
        assert open_ports(bench, "a") == []

    run(story)


def test_changes_that_nodes_apply_at_once_write_no_vm() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered()
        await bench.settled(5)
        before = bench.vm("a")
        for port in range(1, 150):
            patch = SecurityGroupPatch(allow=(f"udp:{port}",))
            await change_group(bench.cluster.context(), ADMIN, "web", patch)
            await asyncio.sleep(0.05)
        await revoke(bench)
        await asyncio.sleep(30)
        assert (bench.vm("a"), open_ports(bench, "a")) == (before, [])

    run(story)


def test_vms_are_not_filtered_after_a_change_while_the_databases_fail() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered()
        await bench.settled(5)
        bench.leader.ovn.fault = "No space left on device"
        bench.leader.ovn.kill()
        await asyncio.sleep(40)
        assert unfiltered(bench) == []
        await revoke(bench)
        await bench.until(lambda: unfiltered(bench) == ["a", "b"], 5)
        bench.leader.ovn.fault = ""
        await bench.until(lambda: not unfiltered(bench), 30)
        assert open_ports(bench, "a") == []

    run(story)


@pytest.mark.parametrize("after_s", [0, 10], ids=["before it was noted", "afterwards"])
def test_unapplied_change_is_reported_by_the_next_leader(after_s: int) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_filtered()
        await bench.settled(5)
        bench.first.ovn.deafen()
        await revoke(bench)
        await asyncio.sleep(after_s)
        bench.leader.crash()
        for _ in range(60):
            await asyncio.sleep(1)
            assert not after_s or unfiltered(bench) == ["a"]
        assert unfiltered(bench) == ["a"]
        bench.first.ovn.mend()
        await bench.until(lambda: not unfiltered(bench), 15)

    run(story, replicas=2)


@pytest.mark.long
def test_groups_and_routers_are_refused_while_the_previous_release_leads() -> None:
    async def story(bench: RouterBench) -> None:
        old, new = bench.cluster.replicas.values()
        old.is_previous = True
        old.start()
        await bench.until(lambda: bench.cluster.leading() is not None)
        new.start()
        await asyncio.sleep(3)
        assert bench.leader is old
        context = bench.cluster.control_plane(new.name).context()
        nics = (NicSpec(network="lan", groups=("default",)),)
        spec = VmSpec(vcpus=1, memory_mib=128, boot=BootSpec(kernel="tiny-kernel"), nics=nics)
        for node in bench.cluster.nodes.values():
            node.start_agent()
        await bench.cluster.until_ready()
        await asyncio.sleep(1)
        assert new.process is not None
        for request in (
            lambda: create_group(context, ADMIN, NewSecurityGroup(name="web")),
            lambda: change_group(context, ADMIN, "default", SecurityGroupPatch()),
            lambda: create_network(context, ADMIN, PUBLIC),
            lambda: create_router(context, ADMIN, NewRouter(name="edge")),
            lambda: create_floating_ip(context, ADMIN, NewFloatingIp(network=PUBLIC.name)),
            lambda: create_vm(context, ADMIN, NewVm(name="a", spec=spec)),
        ):
            with pytest.raises(UpgradeUnfinished):
                await new.process.spawn(request(), "request")

    run(story, replicas=2, schema_level=TOPOLOGY_LEVEL - 1)
