"""Tests the schedule of a VM that is reverted with a restart while the schedule has it off."""

import pytest

from controlplane.commands.sagas import UpdateJournal
from controlplane.commands.schedule_marks import has_shutdown_mark
from controlplane.commands.snapshot.restarts import RevertAndRestart, allow_start, give_up
from controlplane.commands.vm.snapshots import TakeSnapshot
from controlplane.sagas.revert import REVERTING
from shared.model import DiskSpec
from tests.worlds.api.world import SYSTEM
from tests.worlds.cli.fixtures import cell
from tests.worlds.features.office import office

__all__ = ["cell", "office"]


@pytest.mark.parametrize(("end", "in_the_morning"), [(give_up, ["start db"]), (allow_start, [])])
def test_vm_that_is_not_reverted_keeps_its_scheduled_start(office, end, in_the_morning):
    office.add("db", env="db", disks=(DiskSpec(name="root", size_gib=1),))
    vm_id, apply = office.vm("db").id, office.world.apply
    apply(TakeSnapshot(vm_id=vm_id, name="then", quiesced=False, by=SYSTEM))
    office.report("db")
    office.does("schedule create office --label env=db --start 07:00 --shutdown 19:00")
    assert office.at("19:00") == ["shutdown db"]
    office.power_off("db")
    steps = {"steps": REVERTING.names, "no_return": REVERTING.no_return}
    operation_id = apply(RevertAndRestart(vm_id=vm_id, snapshot_id="then", by=SYSTEM, **steps))
    apply(UpdateJournal(operation_id=operation_id, step="stop", effect=end))
    assert has_shutdown_mark(office.world.state, office.vm("db")) == bool(in_the_morning)
    assert office.at("07:00", day=2) == in_the_morning
