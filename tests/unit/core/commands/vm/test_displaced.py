"""A VM whose guest another tool has migrated is held until it is back, or a person locates it."""

import pytest
from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm.attempts import EndAttempt, PermitStart
from controlplane.commands.vm.displaced import LocateVm
from controlplane.commands.vm.reports import ObserveVm
from controlplane.services.checks.vms import check_vm
from shared.derived.states import vm_phase
from shared.errors import UpgradeUnfinished
from shared.journals.migration import Leftover
from shared.messages.protocol import VmReport
from shared.model import AttemptState, NodeState, ObservedPower, Power, VmPhase
from shared.parts.adoption import Adoption, AdoptionStage
from shared.records.cluster import Cluster
from tests.worlds.core.world import BORN, LEADER, USER, CoreWorld, no_check

RUNNING, PAUSED = ObservedPower.RUNNING, ObservedPower.PAUSED


class World(CoreWorld):
    def __init__(self):
        super().__init__()
        self.id, self.other = self.running(), self.join("n2")

    def departs(self, power=ObservedPower.UNKNOWN):
        self.report(self.id, power, departed=True, permit_used=True)

    def on_other(self, power, generation=1):
        report = VmReport(vm_id=self.id, generation=generation, power=power, permit_used=False)
        self.apply(ObserveVm(node_id=self.other, report=report, by=LEADER))

    def locate(self, node_id):
        return LocateVm(vm_id=self.id, node_id=node_id, by=USER)

    @property
    def phase(self):
        return vm_phase(self.vm(self.id))


@pytest.fixture
def world():
    return World()


def test_the_hold_outlasts_a_reboot_of_the_old_node_and_is_a_finding(world):
    world.departs()
    world.join("n1", boot_id="boot-2")
    world.refused(EndAttempt(vm_id=world.id, by=LEADER))
    world.refused(PermitStart(vm_id=world.id, by=LEADER, check=no_check))
    (issue,) = check_vm(world.vm(world.id), world.node(), BORN, sees_nodes=True)
    assert issue.code == "vm_displaced"
    assert "away from n1, and no other node reports it" in issue.detail
    world.report(world.id, RUNNING)
    assert (world.phase, world.vm(world.id).status.attempt.boot_id) == (VmPhase.RUNNING, "boot-2")
    assert world.events()[-1] == "vm.located"


def test_an_end_without_a_reason_starts_nothing_while_another_node_has_the_guest(world):
    world.on_other(PAUSED)
    world.report(world.id, ObservedPower.STOPPED)
    assert world.phase is VmPhase.UNKNOWN
    assert "vm.crashed" not in world.events()
    assert world.vm(world.id).status.unproven.why.endswith("from n1 to n2")


def test_a_migration_that_fails_ends_the_hold_with_the_next_report_of_the_own_node(world):
    world.on_other(PAUSED)
    world.report(world.id, RUNNING)
    world.on_other(ObservedPower.ABSENT, generation=0)
    assert world.phase is VmPhase.UNKNOWN
    world.report(world.id, RUNNING)
    assert world.phase is VmPhase.RUNNING
    assert world.events().count("vm.displaced") == 1


def test_what_own_migrations_have_left_on_other_nodes_holds_nothing(world):
    world.on_other(PAUSED, generation=0)
    world.on_other(ObservedPower.STOPPED)
    vm, left = world.vm(world.id), Leftover(node=world.other, generation=0)
    world.state.put(replace(vm, status=replace(vm.status, leftovers=(left,))), 1)
    world.on_other(RUNNING, generation=0)
    assert world.phase is VmPhase.RUNNING


def test_a_vm_is_located_only_where_no_other_guest_is_active(world):
    assert "already known" in str(world.refused(world.locate(world.other)))
    world.on_other(RUNNING)
    world.departs(PAUSED)
    assert "running or paused on n1" in str(world.refused(world.locate(world.other)))
    world.departs()
    assert "running or paused on n2" in str(world.refused(world.locate(world.node_id)))
    world.apply(world.locate(world.other))
    status = world.vm(world.id).status
    assert (status.node, status.attempt.state) == (world.other, AttemptState.PERMITTED)
    assert status.leftovers == (Leftover(node=world.node_id, generation=1, disks=()),)


def test_a_vm_whose_guest_is_gone_with_a_node_is_stopped_where_a_person_says(world):
    world.on_other(RUNNING)
    world.departs()
    world.apply(SetNodeState(node_id=world.other, state=NodeState.SILENT, by=LEADER))
    world.refused(world.locate(world.node_id))
    world.apply(ConfirmOff(node_id=world.other, by=USER))
    world.apply(world.locate(world.node_id))
    world.report(world.id, ObservedPower.UNKNOWN, generation=1, departed=True)
    assert (world.phase, world.vm(world.id).spec.power) == (VmPhase.STOPPED, Power.STOPPED)


def test_a_guest_that_its_node_reports_only_after_the_vm_was_located_runs_on(world):
    world.departs()
    world.apply(world.locate(world.other))
    assert world.vm(world.id).spec.power is Power.STOPPED
    world.on_other(RUNNING)
    assert world.vm(world.id).spec.power is Power.RUNNING


def test_a_vm_is_not_located_on_a_silent_node_nor_an_adopted_one_without_its_definition(world):
    world.departs()
    vm = world.vm(world.id)
    world.state.put(replace(vm, adoption=Adoption(stage=AdoptionStage.MANAGED)), 1)
    assert "was adopted" in str(world.refused(world.locate(world.other)))
    world.apply(SetNodeState(node_id=world.other, state=NodeState.SILENT, by=LEADER))
    assert "is unreachable" in str(world.refused(world.locate(world.other)))


def test_a_guest_that_comes_back_to_a_node_with_a_pending_cleanup_is_not_removed(world):
    vm, left = world.vm(world.id), Leftover(node=world.other, generation=1)
    world.state.put(replace(vm, status=replace(vm.status, leftovers=(left,))), 1)
    world.on_other(RUNNING)
    assert world.phase is VmPhase.UNKNOWN


def test_before_the_upgrade_is_finalized_a_vm_is_held_but_not_located(world):
    old = Cluster(id="cluster-1", cell="c", schema_level=TOPOLOGY_LEVEL - 1, created_at=BORN)
    world.state.put(old, 1)
    world.departs()
    assert world.phase is VmPhase.UNKNOWN
    assert isinstance(world.refused(world.locate(world.node_id)), UpgradeUnfinished)
