"""Restored records keep a VM's newer NICs, filters and TPM state, and await its node's report."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, patch

import pytest

from agent.guest.tpm_states import TpmStates
from agent.simulated.tpms import secret_of
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.transaction import Author
from controlplane.crypto.encryption import decrypt_tpm
from controlplane.features.security_groups.schemas import NewSecurityGroup, NicPatch
from controlplane.features.security_groups.services.groups import create_group
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.schemas.networks import NewNetwork
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.disks import NewSnapshot, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.nics import add_nic, remove_nic
from controlplane.services.vm.vms import act_on_vm
from controlplane.sessions.agent_sessions import QUERIES_PER_NODE_MAX
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import DEFAULT_TENANT, NicSpec
from shared.parts.hardware import HardwareSpec
from shared.records.network.security_groups import SecurityGroup
from shared.records.tpm import SavedFirmware, TpmState
from tests.sim.components.encryptor import PlainEncryptor
from tests.sim.observers.events import SaidOff
from tests.sim.recovery_bench import RecoveryBench, run

WEB = NewSecurityGroup(name="web", allow=("tcp:443",))
QUARANTINE = NewSecurityGroup(name="quarantine", allow=("tcp:22",))
SMTP = NewSecurityGroup(name="smtp", allow=("tcp:25",))
DB = NewNetwork(name="db", subnet="10.0.5.0/24", bridge="br0")


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
@pytest.mark.parametrize("group_is_newer", [False, True], ids=["old group", "new group"])
def test_a_nic_keeps_the_group_that_it_got_after_the_backup(
    is_stopped: bool, group_is_newer: bool
) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", nics=(NicSpec(network="lan"),))
        await bench.create("open", nics=(NicSpec(network="lan"),))
        if group_is_newer:
            await bench.back_up()
        await bench.call(create_group, WEB)
        if not group_is_newer:
            await bench.back_up()
        await bench.call(set_nic_groups, "web-1", "lan", NicPatch(groups=("web",)))
        if is_stopped:
            await bench.call(act_on_vm, "web-1", VmAction.STOP)

        await bench.restore()
        await asyncio.sleep(10)

        (firewall,) = bench.node_of(bench.vm("web-1")).state.firewalls_of(vm.id)
        assert [str(rule) for rule in firewall.inbound] == ["tcp:443"]
        assert bench.vm("web-1").spec.nics[0].groups == ("web",)
        assert bench.vm("open").spec.nics[0].groups == ()

    run(story)


async def back_up_filtered_vm(bench: RecoveryBench) -> None:
    await bench.call(create_group, WEB)
    await bench.create("web-1", nics=(NicSpec(network="lan", groups=("web",)),))
    await asyncio.sleep(5)
    await bench.back_up()


async def set_group(bench: RecoveryBench, group: NewSecurityGroup) -> None:
    if bench.state.named(SecurityGroup, group.name, DEFAULT_TENANT) is None:
        await bench.call(create_group, group)
    await bench.call(set_nic_groups, "web-1", "lan", NicPatch(groups=(group.name,)))


def open_ports(bench: RecoveryBench) -> tuple[str, ...]:
    vm = bench.vm("web-1")
    (firewall,) = bench.node_of(vm).state.firewalls_of(vm.id)
    return tuple(str(rule) for rule in firewall.inbound)


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
def test_a_quarantine_outlasts_a_restore(is_stopped: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        await back_up_filtered_vm(bench)
        await set_group(bench, QUARANTINE)
        if is_stopped:
            await bench.call(act_on_vm, "web-1", VmAction.STOP)

        await bench.restore()
        await asyncio.sleep(10)

        assert open_ports(bench) == QUARANTINE.allow

    run(story)


def test_a_nic_that_became_unfiltered_gets_the_groups_of_the_backup() -> None:
    async def story(bench: RecoveryBench) -> None:
        await back_up_filtered_vm(bench)
        await bench.call(set_nic_groups, "web-1", "lan", NicPatch(unfiltered=True))

        await bench.restore()
        await asyncio.sleep(10)

        assert open_ports(bench) == WEB.allow

    run(story)


def test_an_outdated_copy_does_not_end_a_quarantine_of_the_backup() -> None:
    async def story(bench: RecoveryBench) -> None:
        await back_up_filtered_vm(bench)
        node = bench.node_of(bench.vm("web-1"))
        node.crash_agent()
        await set_group(bench, QUARANTINE)
        await bench.back_up()

        await bench.disaster.strike(bench.backup)
        node.start_agent()
        await bench.disaster.until_recovered()
        await asyncio.sleep(10)

        assert open_ports(bench) == QUARANTINE.allow

    run(story)


@pytest.mark.parametrize("chosen", [None, WEB, SMTP], ids=["none", "the backup's", "another"])
def test_groups_that_were_set_during_a_recovery_outrank_the_copy(
    chosen: NewSecurityGroup | None,
) -> None:
    async def story(bench: RecoveryBench) -> None:
        await back_up_filtered_vm(bench)
        await set_group(bench, QUARANTINE)
        await asyncio.sleep(5)
        node = bench.node_of(bench.vm("web-1"))
        node.crash_agent()
        await bench.disaster.strike(bench.backup)
        await asyncio.sleep(40)

        if chosen is not None:
            await set_group(bench, chosen)
        node.start_agent()
        await bench.disaster.until_recovered()
        await asyncio.sleep(10)

        assert open_ports(bench) == (chosen or QUARANTINE).allow

    run(story)


def test_groups_that_were_set_for_one_nic_leave_another_in_its_quarantine() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(NETWORKS.create, DB)
        await bench.call(create_group, WEB)
        nics = tuple(NicSpec(network=name, groups=("web",)) for name in ("lan", "db"))
        await bench.create("web-1", nics=nics)
        await bench.back_up()
        await set_group(bench, QUARANTINE)
        await bench.call(set_nic_groups, "web-1", "db", NicPatch(groups=(QUARANTINE.name,)))
        await asyncio.sleep(5)
        node = bench.node_of(bench.vm("web-1"))
        node.crash_agent()
        await bench.disaster.strike(bench.backup)
        await asyncio.sleep(40)

        await set_group(bench, SMTP)
        node.start_agent()
        await bench.disaster.until_recovered()

        groups = [nic.groups for nic in bench.vm("web-1").spec.nics]
        assert groups == [(SMTP.name,), (QUARANTINE.name,)]

    run(story)


def test_a_vm_that_a_late_node_reports_keeps_its_newer_group() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", nics=(NicSpec(network="lan"),))
        await bench.back_up()
        await bench.call(create_group, WEB)
        await bench.call(set_nic_groups, "web-1", "lan", NicPatch(groups=("web",)))
        await bench.call(migrate_vm, "web-1", MigrateOrder())
        await asyncio.sleep(5)
        late, node_id = bench.node_of(bench.vm("web-1")), bench.vm("web-1").status.node
        late.crash_agent()
        await bench.disaster.strike(bench.backup)
        await asyncio.sleep(40)
        bench.cluster.observe(SaidOff(late.name, late.libvirtd.boot_id, is_lie=True))
        await bench.cluster.context().execute(ConfirmOff(node_id=node_id, by=Author("admin")))
        await bench.disaster.until_recovered()

        late.start_agent()
        await bench.until(lambda: bench.vm("web-1").status.node == node_id)
        await asyncio.sleep(10)

        assert bench.vm("web-1").spec.nics[0].groups == ("web",)
        (firewall,) = late.state.firewalls_of(vm.id)
        assert [str(rule) for rule in firewall.inbound] == ["tcp:443"]

    run(story)


@pytest.mark.parametrize("case", ["added", "replaced", "address of a deleted VM"])
def test_a_running_vm_keeps_the_nic_that_it_got_after_the_backup(case: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(NETWORKS.create, DB)
        await bench.call(create_group, WEB)
        on_db = NicSpec(network="db", groups=("web",))
        await bench.create("web-1", nics=(NicSpec(network="lan", groups=("web",)),))
        await bench.create("old", nics=(on_db,))
        await bench.back_up()
        if case == "address of a deleted VM":
            await bench.disaster.delete("old", purge=True)
        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        if case == "replaced":
            await bench.call(remove_nic, "web-1", "lan")
        await bench.call(add_nic, "web-1", on_db)
        await bench.call(act_on_vm, "web-1", VmAction.START)
        before = bench.vm("web-1")

        await bench.restore()
        new = await bench.create("new", nics=(on_db,))

        addresses = [vm.ports[-1].address for vm in (before, bench.vm("old"), new)]
        assert len(set(addresses)) == 3
        after = bench.vm("web-1")
        assert (after.spec.nics, after.ports) == (before.spec.nics, before.ports)
        await bench.call(migrate_vm, "web-1", MigrateOrder())

    run(story)


@pytest.mark.parametrize("restores", [1, 2])
def test_an_address_in_a_network_that_the_backup_lacks_is_reserved(restores: int) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", nics=(NicSpec(network="lan"),))
        await bench.back_up()
        await bench.call(NETWORKS.create, DB)
        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        await bench.call(add_nic, "web-1", NicSpec(network="db"))
        await bench.call(act_on_vm, "web-1", VmAction.START)
        address = bench.vm("web-1").ports[-1].address

        for _ in range(restores):
            await bench.restore()
        await bench.call(NETWORKS.create, DB)

        assert (bench.vm("web-1").ports, bench.vm("web-1").status.unproven) == (vm.ports, None)
        new = await bench.create("new", nics=(NicSpec(network="db"),))
        assert new.ports[0].address != address
        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        await bench.call(act_on_vm, "web-1", VmAction.START)
        later = await bench.create("later", nics=(NicSpec(network="db"),))
        assert later.ports[0].address == address

    run(story)


def test_an_address_that_has_passed_between_two_vms_of_the_backup_is_reserved() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.call(NETWORKS.create, DB)
        await bench.create("web-1", nics=(NicSpec(network="lan"),))
        old = await bench.create("old", nics=(NicSpec(network="db"),))
        for name in ("old", "web-1"):
            await bench.call(act_on_vm, name, VmAction.STOP)
        await bench.back_up()
        await bench.call(remove_nic, "old", "db")
        await bench.call(add_nic, "web-1", NicSpec(network="db"))
        await bench.call(act_on_vm, "web-1", VmAction.START)
        assert bench.vm("web-1").ports[-1].address == old.ports[0].address
        # With its record copy, it would lose the NIC at the restore.
        await asyncio.sleep(5)
        bench.node_of(old).record_copies.write(old.id, b"damaged")

        await bench.restore()

        with pytest.raises(StateConflict, match="network 'db' is used by 'web-1'"):
            await bench.call(act_on_vm, "old", VmAction.START)
        await bench.call(remove_nic, "old", "db")
        await bench.call(add_nic, "old", NicSpec(network="db"))
        await bench.call(act_on_vm, "old", VmAction.START)
        assert bench.vm("old").ports[0].address != old.ports[0].address

    run(story)


def test_a_node_with_many_unfiltered_vms_is_recovered() -> None:
    async def story(bench: RecoveryBench) -> None:
        for number in range(QUERIES_PER_NODE_MAX + 4):
            await bench.create(f"web-{number}", nics=(NicSpec(network="lan"),), memory_mib=64)
        await bench.back_up()

        await bench.restore()

        assert not bench.state.unproven_vm_ids()

    run(story, nodes=1)


def test_disks_do_not_change_before_their_node_has_reported() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("web-1")
        await bench.back_up()
        await bench.disaster.strike(bench.backup)
        await bench.until(lambda: bench.cluster.leading() is not None)

        with pytest.raises(StateConflict, match="cannot be changed now"):
            await bench.call(take_snapshot, "web-1", NewSnapshot(name="early"))

        await bench.disaster.until_recovered()
        await bench.call(take_snapshot, "web-1", NewSnapshot(name="late"))

    run(story)


def test_a_tpm_state_between_two_nodes_is_retained() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", hardware=HardwareSpec(tpm=True))
        await bench.back_up()
        bench.node_of(bench.vm("web-1")).state.tpms.store_secret(vm.id, b"key")
        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        # etcd is lost after the old node has deleted its file, and before the new one writes one.
        with patch.object(TpmStates, "_keep_copy", AsyncMock()):
            await bench.call(migrate_vm, "web-1", MigrateOrder())
            await asyncio.sleep(5)
            assert not any(node.state.tpms.files for node in bench.cluster.nodes.values())
            await bench.restore()

        (entry,) = bench.state.find(TpmState, vm.id).retained
        saved = bench.state.find(SavedFirmware, entry.id).firmware.tpm
        assert secret_of(decrypt_tpm(PlainEncryptor(), saved)) == b"key"

    run(story)
