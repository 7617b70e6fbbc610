"""Tests the records of adopted domains: watched, managed, released; and refused actions."""

from __future__ import annotations

import pytest

from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.upgrade import STORAGE_LEVEL, TOPOLOGY_LEVEL
from controlplane.commands.vm.adoption import ManageVm
from controlplane.commands.vm.consoles import RecordConsole
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.releases import ReleaseVm
from controlplane.commands.vm.snapshots import TakeSnapshot
from controlplane.commands.vm.vm_patch import ChangeVm, VmPatch
from controlplane.commands.vm.vms import ActOnVm, DeleteVm
from controlplane.scheduler.vm_loads import loads_of
from shared.derived.problems import problem
from shared.derived.states import VmAction, vm_phase
from shared.errors import StateConflict
from shared.messages.consoles import ConsoleKind
from shared.messages.foreign_domains import ForeignNic
from shared.model import NodeState, ObservedPower, OperationState, Power, VmPhase
from shared.parts.adoption import AdoptionStage
from shared.records.cluster import Cluster
from shared.records.networks import Network
from tests.worlds.commands.adoption_commands import (
    RUNNING,
    STOPPED,
    UUID,
    adopt,
    adopted,
    managed,
    stage,
)
from tests.worlds.core.world import BORN, LEADER, USER, CoreWorld, spec


def test_a_console_of_a_guest_that_is_only_watched_is_refused_with_what_to_do() -> None:
    world = CoreWorld()
    vm_id = adopted(world)
    refused = world.refused(RecordConsole(vm_id=vm_id, kind=ConsoleKind.SERIAL, by=USER))
    assert isinstance(refused, StateConflict)
    assert "novacron vm manage web-server-old" in str(refused)
    assert "is not running" not in str(refused)


def test_a_watched_domain_is_listed_and_counted_and_keeps_what_it_is_called() -> None:
    world = CoreWorld()
    vm = world.vm(adopted(world))
    assert (vm.name, vm.domain_name, vm.domain_uuid) == (
        "web-server-old",
        "Web Server (old)",
        UUID,
    )
    assert (vm_phase(vm), stage(vm), vm.status.generation) == (
        VmPhase.RUNNING,
        AdoptionStage.WATCHED,
        0,
    )
    assert [(port.network, port.mac) for port in vm.ports] == [("office", "52:54:00:aa:bb:cc")]
    load = loads_of(vm)[world.node_id]
    assert (load.vcpus, load.disks_gib) == (0, {"default": 20}), "its node tells what it takes"
    assert not world.state.vm_ids_to_start()


@pytest.mark.parametrize(("level", "sockets"), [(STORAGE_LEVEL, None), (TOPOLOGY_LEVEL, 1)])
def test_sockets_of_a_domain_are_recorded_once_the_upgrade_is_finalized(
    level: int, sockets: int | None
) -> None:
    world = CoreWorld()
    cluster = Cluster(id="cluster-1", cell="c", created_at=BORN, schema_level=level)
    world.state.put(cluster, world.state.revision)
    vm_id = adopted(world, spec=spec(sockets=1), files=())
    assert world.vm(vm_id).spec.sockets == sockets


def test_watched_vm_takes_the_phase_of_its_guest_and_is_never_started() -> None:
    world = CoreWorld()
    vm_id = adopted(world)
    for power, phase in (
        (ObservedPower.SHUT_OFF, VmPhase.STOPPED),
        (ObservedPower.PAUSED, VmPhase.PAUSED),
        (ObservedPower.CRASHED, VmPhase.CRASHED),
        (ObservedPower.ABSENT, VmPhase.STOPPED),
        (RUNNING, VmPhase.RUNNING),
    ):
        world.report(vm_id, power, generation=0)
        assert vm_phase(world.vm(vm_id)) is phase
        assert not world.state.vm_ids_to_start(), "nothing of ours starts it"
    assert world.vm(vm_id).status.attempt is None


@pytest.mark.parametrize("action", list(VmAction))
def test_actions_on_a_watched_vm_are_refused(action: VmAction) -> None:
    world = CoreWorld()
    vm_id = adopted(world)
    command = (
        DeleteVm(vm_id=vm_id, by=USER)
        if action is VmAction.DELETE
        else ActOnVm(vm_id=vm_id, action=action, by=USER)
    )
    assert "novacron vm manage web-server-old" in str(world.refused(command))


def migration(vm_id: str) -> RequestMigration:
    return RequestMigration(
        vm_id=vm_id, destination=None, steps=("a",), no_return=frozenset(), by=USER
    )


def test_managing_an_adopted_vm_ends_once_its_domain_is_marked() -> None:
    world = CoreWorld()
    vm_id = adopted(world)
    operation_id = world.apply(ManageVm(vm_id=vm_id, by=USER))
    assert world.apply(ManageVm(vm_id=vm_id, by=USER)) == operation_id, "asked twice"
    # A report of before the mark is no answer.
    world.report(vm_id, RUNNING, generation=0)
    assert stage(world.vm(vm_id)) is AdoptionStage.MARKING
    world.report(vm_id, RUNNING)
    vm = world.vm(vm_id)
    assert (stage(vm), vm_phase(vm)) == (AdoptionStage.MANAGED, VmPhase.RUNNING)
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
    world.apply(migration(vm_id))


@pytest.mark.parametrize(
    ("before", "at_mark", "wanted"),
    [
        (RUNNING, ObservedPower.SHUT_OFF, Power.STOPPED),
        (RUNNING, ObservedPower.CRASHED, Power.RUNNING),
        (STOPPED, STOPPED, Power.STOPPED),
        (STOPPED, RUNNING, Power.RUNNING),
        (RUNNING, ObservedPower.PAUSED, Power.PAUSED),
    ],
)
def test_managing_a_vm_keeps_the_power_state_of_its_guest(
    before: ObservedPower, at_mark: ObservedPower, wanted: Power
) -> None:
    world = CoreWorld()
    vm_id = adopted(world, manage=True, power=before)
    world.report(vm_id, at_mark)
    vm = world.vm(vm_id)
    assert (stage(vm), vm.spec.power) == (AdoptionStage.MANAGED, wanted)
    # One that crashed in between is one to restart, as any other.
    assert world.state.vm_ids_to_start() == ([vm_id] if at_mark is ObservedPower.CRASHED else [])


def test_a_domain_that_cannot_be_marked_stays_watched_and_says_why() -> None:
    world = CoreWorld()
    vm_id = adopted(world)
    for fault, code in ((problem("hypervisor", "no"), "hypervisor"), (None, "domain_gone")):
        operation_id = world.apply(ManageVm(vm_id=vm_id, by=USER))
        world.report(vm_id, ObservedPower.ABSENT, fault=fault)
        ended = world.ended(operation_id)
        assert (ended.state, ended.error and ended.error.code) == (OperationState.FAILED, code)
        assert stage(world.vm(vm_id)) is AdoptionStage.WATCHED


def test_adopted_vm_with_ties_refuses_migration_snapshot_and_deletion() -> None:
    world = CoreWorld()
    vm_id = managed(world, ties=("its disk vdb is of type block",))
    assert "its disk vdb is of type block" in str(world.refused(migration(vm_id)))
    snapshot = TakeSnapshot(vm_id=vm_id, name="s", quiesced=False, by=USER)
    assert "because it was adopted" in str(world.refused(snapshot))
    assert "is protected" in str(world.refused(DeleteVm(vm_id=vm_id, by=USER)))
    world.apply(ChangeVm(vm_id=vm_id, patch=VmPatch(protected=False), by=USER))
    assert "release it" in str(world.refused(DeleteVm(vm_id=vm_id, by=USER)))


def test_a_setting_that_ties_it_is_not_in_the_way_of_its_deletion() -> None:
    world = CoreWorld()
    port = "its screen has the fixed vnc port 5900"
    vm_id = managed(world, ties=(port,), settings=(port,))
    assert port in str(world.refused(migration(vm_id)))
    world.apply(ChangeVm(vm_id=vm_id, patch=VmPatch(protected=False), by=USER))
    world.apply(DeleteVm(vm_id=vm_id, by=USER))
    assert world.vm(vm_id).deleting


def test_a_nic_without_a_network_ties_it() -> None:
    world = CoreWorld()
    nic = ForeignNic(mac="52:54:00:aa:bb:cc", bridge="br7")
    vm = world.vm(adopted(world, nics=(nic,)))
    assert vm.adoption is not None
    assert "novacron network create NAME --bridge br7" in vm.adoption.ties[0]
    named = world.vm(
        adopted(
            world,
            uuid="other",
            nics=(ForeignNic(mac="52:54:00:aa:bb:cd", bridge="br7", network="lan"),),
        )
    )
    assert (named.name, named.ports[0].network) == ("web-server-old-2", "lan")


def test_a_release_waits_for_the_node_and_forgets_the_vm() -> None:
    world = CoreWorld()
    vm_id = managed(world)
    operation_id = world.apply(ReleaseVm(vm_id=vm_id, by=USER))
    assert world.apply(ReleaseVm(vm_id=vm_id, by=USER)) == operation_id
    world.report(vm_id, RUNNING)
    assert vm_id in world.state.vms, "its node has not said that nothing of ours is left"
    world.report(vm_id, ObservedPower.ABSENT, removed=True)
    assert vm_id not in world.state.vms
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
    assert world.events()[-1] == "vm.released"
    assert adopted(world) != vm_id, "and it can be adopted again"


def test_releasing_a_watched_vm_on_a_silent_node_ends_at_once() -> None:
    world = CoreWorld()
    vm_id = adopted(world)
    world.apply(SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER))
    world.apply(ReleaseVm(vm_id=vm_id, by=USER))
    assert vm_id not in world.state.vms


def test_only_what_is_watched_can_be_managed() -> None:
    world = CoreWorld()
    vm_id = world.running()
    assert "is managed already" in str(world.refused(ManageVm(vm_id=vm_id, by=USER)))


def test_adopting_a_domain_that_was_moved_by_hand_moves_its_vm_record() -> None:
    world = CoreWorld()
    vm_id = adopted(world)
    assert isinstance(world.refused(adopt(world)), StateConflict)
    world.apply(ManageVm(vm_id=vm_id, by=USER))
    world.report(vm_id, ObservedPower.ABSENT)  # it could not be marked, under generation 1
    world.report(vm_id, RUNNING, generation=0)
    first, world.node_id = world.node_id, world.join("n2")
    assert "on n1 has the same UUID" in str(world.refused(adopt(world)))
    second, world.node_id = world.node_id, first
    world.report(vm_id, ObservedPower.ABSENT, generation=0)
    world.node_id = second
    world.apply(adopt(world))
    assert (list(world.state.vms), world.vm(vm_id).status.node) == ([vm_id], second)
    assert world.vm(vm_id).status.generation == 1, "which is never given out again"


def test_a_domain_of_ours_whose_record_is_lost_comes_back_under_its_id() -> None:
    """As after a restore from a backup that was made before the VM was."""
    world = CoreWorld()
    lost = world.ids.new("vm")
    found = {"name": lost, "title": "shop", "vm_id": lost, "generation": 7}
    vm_id = adopted(world, manage=True, **found)
    vm = world.vm(vm_id)
    assert (vm_id, vm.name, vm.status.generation) == (lost, "shop", 8)


def test_a_released_domain_is_adopted_under_the_name_that_it_had() -> None:
    world = CoreWorld()
    world.apply(CreateNetwork(network=nat_network(), by=USER))
    nic = ForeignNic(mac="52:54:00:aa:bb:cc", bridge="ncnat", network="inner")
    found = {"name": world.ids.new("vm"), "title": "shop", "nics": (nic,)}
    vm = world.vm(adopted(world, **found))
    assert (vm.name, vm.domain_name) == ("shop", found["name"])
    assert vm.ports[0].nat is not None
    assert vm.adoption is not None
    assert "from its node" in vm.adoption.settings[0]


def nat_network() -> Network:
    return Network(
        id="",
        name="inner",
        created_at=BORN,
        updated_at=BORN,
        nat=True,
        subnet="10.77.5.0/24",
        gateway="10.77.5.1",
        first="10.77.5.2",
        last="10.77.5.9",
    )


def test_adopting_a_domain_that_its_node_refuses_fails() -> None:
    world = CoreWorld()
    refused = adopt(world, spec=None, refused="it is transient")
    assert "it is transient" in str(world.refused(refused))
