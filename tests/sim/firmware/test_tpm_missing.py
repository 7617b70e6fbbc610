"""A VM without any usable TPM state waits, and starts after the reset that its message names."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

from controlplane.services.vm.tpm import TpmResetOrder, reset_tpm
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.errors import RecordUnreadable
from shared.parts.hardware import HardwareSpec
from tests.sim.bench import ADMIN
from tests.sim.standby_bench import StandbyBench, run


def test_vm_waits_without_a_crash_loop_until_its_tpm_is_reset() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(hardware=HardwareSpec(tpm=True))
        target = (bench.cluster.context(), ADMIN, bench.vm.name)
        tpms = bench.node.state.tpms
        tpms.store_secret(bench.vm.domain_name, b"key")
        await bench.succeeds(act_on_vm(*target, VmAction.STOP))
        tpms.files[bench.vm.domain_uuid] = b""
        with (
            patch("controlplane.sessions.tpm.decrypt_tpm", side_effect=RecordUnreadable("damaged")),
            patch("agent.guest.tpm_states.TpmStates._last_good", return_value=b""),
        ):
            await act_on_vm(*target, VmAction.START)
            await asyncio.sleep(120)
            status = bench.vm.status
            assert status.fault is not None
            assert (status.fault.code, status.generation) == ("tpm_state_missing", 2)
            await bench.succeeds(act_on_vm(*target, VmAction.STOP))
        await reset_tpm(*target, TpmResetOrder())
        await bench.succeeds(act_on_vm(*target, VmAction.START))
        assert tpms.read_secret(bench.vm.domain_name) == b""

    run(story)
