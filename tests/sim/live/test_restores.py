"""A restore of the control plane keeps what running guests have got since the backup."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.commands.vm.next_size import NextSizePatch
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.security_groups.schemas import NewSecurityGroup
from controlplane.features.security_groups.services.groups import create_group
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.schemas.networks import NewNetwork
from controlplane.services.vm.displaced import LocateOrder, locate_vm
from controlplane.services.vm.nics import add_nic, remove_nic
from controlplane.services.vm.vms import act_on_vm, change_vm
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import NicSpec
from shared.parts.attachments import bare_address
from tests.sim.recovery_bench import RecoveryBench, run
from tests.worlds.sim.live_changes import (
    GROWS,
    KEEPS_NICS,
    LAN,
    check_agree,
    done,
    grow,
    guest_of,
    links_of,
    restart,
    set_nic,
)
from tests.worlds.sim.node_loss import node_of
from tests.worlds.sim.undeletes import findings

DB = NewNetwork(name="db", subnet="10.0.5.0/24", bridge="br0")


@pytest.mark.parametrize("is_recovered", [False, True], ids=["in the backup", "recovered"])
def test_a_guest_keeps_its_size_nics_links_and_limits(is_recovered: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(create_group, NewSecurityGroup(name="web", allow=("tcp:443",)))
        filtered = NicSpec(network="lan", groups=("web",))
        vm = await bench.create("web-1", nics=(filtered,) * 3, max_memory_mib=512)
        kept, connected, removed = (port.mac for port in vm.ports)
        await done(bench, await set_nic(bench, connected, link="down"))
        if not is_recovered:
            await bench.back_up()
        await done(bench, await set_nic(bench, kept, link="down", mbit_per_s=100))
        await done(bench, await set_nic(bench, connected, link="up"))
        await done(bench, await bench.call(add_nic, "web-1", LAN))
        await done(bench, await bench.call(remove_nic, "web-1", removed))
        await done(bench, await grow(bench, memory_mib=512, cpu_limit=0.5))
        before = bench.vm("web-1")

        await bench.restore()
        if is_recovered:
            await bench.call(create_group, NewSecurityGroup(name="web", allow=("tcp:443",)))
            await bench.recover()

        after = bench.vm("web-1")
        assert (after.spec, after.ports, after.nic_places) == (
            before.spec,
            before.ports,
            before.nic_places,
        )
        await bench.create("new", nics=(LAN, LAN), **GROWS)
        await check_agree(bench)
        await restart(bench)
        assert links_of(bench) == ["down", "up", "up"]

    run(story, nodes=1)


@pytest.mark.parametrize("has_copy", [True, False])
def test_a_guest_that_has_outgrown_the_restored_maximum_starts_again(has_copy: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("web-1", max_memory_mib=384)
        await bench.call(change_vm, "web-1", VmPatch(next_size=NextSizePatch(memory_mib=384)))
        await bench.back_up()
        await grow(bench, **GROWS)
        await restart(bench)
        await done(bench, await grow(bench, memory_mib=1024))
        if not has_copy:
            await asyncio.sleep(1)
            node_of(bench).record_copies.write(bench.vm("web-1").id, b"damaged")
        await bench.restore()

        spec = bench.vm("web-1").spec
        assert (spec.memory_mib, spec.max_memory_mib) == (1024, 4096 if has_copy else None)
        if has_copy:
            await done(bench, await grow(bench, vcpus=2))
            await restart(bench)
            assert guest_of(bench).info().size == (2, 1024)

    run(story, nodes=1)


def test_a_link_that_was_set_down_while_stopped_stays_down() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("web-1", nics=(LAN,))
        await bench.back_up()
        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        await set_nic(bench, link="down")
        await bench.restore()
        await bench.until(lambda: bool(bench.guests()))
        assert links_of(bench) == ["down"]

    run(story, nodes=1)


@pytest.mark.parametrize("is_live", [False, True], ids=["while stopped", "before its stop"])
def test_a_stopped_vm_keeps_a_newer_nic(is_live: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("web-1", nics=(LAN,), **GROWS)
        await bench.back_up()
        if is_live:
            await done(bench, await bench.call(add_nic, "web-1", LAN))
        await bench.ended(await bench.call(act_on_vm, "web-1", VmAction.STOP))
        if not is_live:
            await bench.call(add_nic, "web-1", LAN)
        ports = bench.vm("web-1").ports
        await bench.restore()
        await bench.until(lambda: bool(bench.guests()))
        assert (bench.vm("web-1").ports, links_of(bench)) == (ports, ["up", "up"])

    run(story, nodes=1)


@pytest.mark.parametrize("network", ["lan", "db"], ids=["kept", "newer network"])
def test_a_vm_that_has_stayed_stopped_keeps_a_newer_nic_or_is_held(network: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("web-1", nics=(LAN,), **GROWS)
        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        await bench.back_up()
        await bench.call(NETWORKS.create, DB)
        await bench.call(add_nic, "web-1", NicSpec(network=network))
        ports = bench.vm("web-1").ports
        await bench.restore()
        if network == "db":
            await bench.restore()  # The node's copy now lacks the NIC too.
            assert "vm_changed_by_restore" in await findings(bench)
            mac, address = ports[1].mac, bare_address(ports[1].address)
            with pytest.raises(StateConflict, match=f"NIC {mac} with {address} in network 'db'"):
                await bench.call(act_on_vm, "web-1", VmAction.START)
            await bench.call(locate_vm, "web-1", LocateOrder(node=node_of(bench).name))
            await bench.call(NETWORKS.create, DB)
            await bench.call(add_nic, "web-1", NicSpec(network="db", mac=mac, address=address))
        await bench.call(act_on_vm, "web-1", VmAction.START)
        assert (bench.vm("web-1").ports, links_of(bench)) == (ports, ["up", "up"])

    run(story, nodes=1)


def test_a_removed_nic_keeps_its_address_and_goes_at_the_next_stop() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", nics=(LAN,), boot=KEEPS_NICS, **GROWS)
        await bench.back_up()
        await bench.call(remove_nic, "web-1", "lan")
        await bench.restore()
        await check_agree(bench)
        assert bench.vm("web-1").leaving_nics == (vm.ports[0].mac,)
        await restart(bench)
        assert links_of(bench) == []

    run(story, nodes=1)


@pytest.mark.parametrize("change", ["grow", "add", "connect"])
def test_a_change_that_has_not_reached_its_node_is_only_observed(change: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("web-1", nics=(NicSpec(network="lan", link="down"),), **GROWS)
        before, node = bench.vm("web-1").spec, node_of(bench)
        await asyncio.sleep(1)
        node.crash_agent()
        await {
            "grow": lambda: grow(bench, memory_mib=512),
            "add": lambda: bench.call(add_nic, "web-1", LAN),
            "connect": lambda: set_nic(bench, link="up"),
        }[change]()
        await bench.back_up()
        await bench.disaster.strike(bench.backup)
        node.start_agent()
        await bench.disaster.until_recovered()
        await check_agree(bench)
        assert bench.vm("web-1").spec == before

    run(story, nodes=1)


def test_a_plugged_nic_in_a_network_that_the_backup_lacks_keeps_its_address() -> None:
    async def story(bench: RecoveryBench) -> None:
        nic = NicSpec(network="db")
        await bench.create("web-1", nics=(LAN,), **GROWS)
        await bench.back_up()
        await bench.call(NETWORKS.create, DB)
        await done(bench, await set_nic(bench, link="down"))
        await done(bench, await bench.call(add_nic, "web-1", nic))
        address = bench.vm("web-1").ports[-1].address
        await bench.restore()

        await bench.call(NETWORKS.create, DB)
        assert (await bench.create("new", nics=(nic,), **GROWS)).ports[0].address != address
        assert [nic.link for nic in bench.vm("web-1").spec.nics] == ["down"]
        assert "vm_changed_by_restore" in await findings(bench)
        await restart(bench)
        await asyncio.sleep(5)
        assert "vm_changed_by_restore" not in await findings(bench)

    run(story, nodes=1)
