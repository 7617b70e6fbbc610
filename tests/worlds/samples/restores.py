"""Samples of the messages by which nodes report their domains after a restore."""

from __future__ import annotations

from shared import model
from shared.journals import migration
from shared.messages import queries
from tests.worlds.samples.history import VM_ID

SURVEY = queries.Survey(
    boot_id="boot-1",
    epoch=2,
    domains=(
        queries.Sighting(
            vm_id=VM_ID,
            generation=7,
            end=migration.EndState.HELD,
            power=model.ObservedPower.PAUSED,
            departing=True,
            size=(2, 4096),
            tpm_generation=7,
            disks=(("vm-1-root.qcow2", "vm-1-root+1.qcow2"),),
        ),
    ),
    others=(queries.OtherDomain(uuid="uuid-1", power=model.ObservedPower.RUNNING),),
)
