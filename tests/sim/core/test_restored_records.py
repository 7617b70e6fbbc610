"""Restored records keep a VM's newer filters and TPM state, and wait for its node's report."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, patch

import pytest

from agent.guest.tpm_states import TpmStates
from agent.simulated.tpms import secret_of
from controlplane.encryption import decrypt_tpm
from controlplane.features.security_groups.schemas import NewSecurityGroup, NicPatch
from controlplane.features.security_groups.services.groups import create_group
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.disks import NewSnapshot, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from controlplane.sessions.agent_sessions import QUERIES_PER_NODE_MAX
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import NicSpec
from shared.parts.hardware import HardwareSpec
from shared.records.tpm import SavedFirmware, TpmState
from tests.sim.components.encryptor import PlainEncryptor
from tests.sim.recovery_bench import RecoveryBench, run

WEB = NewSecurityGroup(name="web", allow=("tcp:443",))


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
