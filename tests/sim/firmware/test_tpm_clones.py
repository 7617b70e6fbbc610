"""A clone gets the TPM state that belongs to its disks, unless it asks for a new TPM."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.disks import NewSnapshot, take_snapshot
from shared.parts.hardware import HardwareSpec
from tests.sim.bench import ADMIN
from tests.sim.standby_bench import StandbyBench, run


@pytest.mark.parametrize(
    ("order", "expected"), [({}, b"now"), ({"snapshot": "then"}, b"then"), ({"new_tpm": True}, b"")]
)
def test_clone_of_a_guest_that_has_just_changed_its_tpm(
    order: dict[str, Any], expected: bytes
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(hardware=HardwareSpec(tpm=True))
        context, vm, tpms = bench.cluster.context(), bench.vm, bench.node.state.tpms
        tpms.store_secret(vm.domain_name, b"then")
        await bench.succeeds(take_snapshot(context, ADMIN, vm.name, NewSnapshot(name="then")))
        tpms.store_secret(vm.domain_name, b"now")
        clone = clone_vm(context, ADMIN, vm.name, CloneOrder(name="copy", **order))
        operation = await bench.succeeds(clone)
        bench.vm_id = operation.target
        assert bench.node.state.tpms.read_secret(bench.vm.domain_name) == expected
        assert ("a copy of the TPM" in " ".join(operation.notes)) == bool(expected)

    run(story)
