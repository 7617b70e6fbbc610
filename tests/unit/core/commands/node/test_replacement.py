"""Another machine gets a node's name only when no guest can still run on the old one."""

import pytest
from msgspec.structs import replace

from agent.append_log import MemoryLog
from agent.enrolment import join
from agent.fence import Fence, used_generations
from controlplane.commands.node.admission import APPROVED, Enrol, RevokeNode
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from shared.errors import Conflict, FieldError, ValidationFailed
from shared.journals.migration import Leftover
from shared.model import NodeState, ObservedPower
from shared.parts.restores import Restored, Unproven
from shared.records.cluster import Cluster
from shared.runtime.executor import inline
from tests.worlds.commands.admission import UNTIL, made
from tests.worlds.core.world import BORN, LEADER, USER, CoreWorld


@pytest.fixture
def world():
    world = CoreWorld()
    made(world)
    return world


def revoke(world):
    world.apply(RevokeNode(name="n1", reason="", by=USER))
    world.apply(SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER))


def as_n1(world, **identity):
    return Enrol(
        token_id="join-1",
        name="n1",
        address=world.node().address,
        key_sha256="new",
        serial="b1",
        expires_at=UNTIL,
        **identity,
    )


def put_status(world, vm_id, **fields):
    vm = world.vm(vm_id)
    world.state.put(replace(vm, status=replace(vm.status, **fields)), world.state.revision)


def test_another_machine_is_refused_until_the_old_one_is_proven_off(world):
    vm_id = world.running("db")
    revoke(world)
    other = as_n1(world, boot_id="boot-9", generations={vm_id: 7, "vm-other": 1})
    refusal = world.refused(other)
    assert isinstance(refusal, Conflict)
    assert "may still run 1 VM (db)" in str(refusal)
    assert "novacron node confirm-off n1" in str(refusal)
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    assert world.apply(other) == APPROVED


def test_the_same_machine_joins_again_in_the_same_boot(world):
    world.running()
    revoke(world)
    assert world.apply(as_n1(world, boot_id="boot-1")) == APPROVED


def test_the_same_machine_joins_again_after_a_reboot_with_its_state(world):
    vm_id = world.running()
    revoke(world)
    assert world.apply(as_n1(world, boot_id="boot-2", generations={vm_id: 1})) == APPROVED


def test_a_node_whose_guests_have_ended_is_replaced_at_once(world):
    world.report(world.running(), ObservedPower.SHUT_OFF)
    revoke(world)
    assert world.apply(as_n1(world)) == APPROVED


@pytest.mark.parametrize("doubt", ["permit", "leftover", "unproven"])
def test_a_guest_that_was_never_reported_there_counts_too(world, doubt):
    vm_id, _ = world.create("db")
    world.bind(vm_id)
    if doubt == "permit":
        world.permit(vm_id)
    elif doubt == "leftover":
        left = Leftover(node=world.node_id, generation=1, disks=())
        put_status(world, vm_id, node=world.join("n2"), leftovers=(left,))
    else:
        put_status(world, vm_id, unproven=Unproven())
    revoke(world)
    assert "(db)" in str(world.refused(as_n1(world)))


def test_after_a_restore_a_node_may_run_what_the_backup_does_not_know(world):
    restored = Restored(backup_at=BORN, at=BORN)
    cluster = Cluster(id="cluster-1", cell="c", epoch=2, created_at=BORN, restored=restored)
    world.state.put(cluster, world.state.revision)
    revoke(world)
    assert "since the restore" in str(world.refused(as_n1(world)))


def test_a_copied_certificate_without_the_agents_state_is_refused_as_well(world):
    world.running("db")
    with pytest.raises(Conflict, match=r"may still run 1 VM \(db\)"):
        world.join("n1", boot_id="boot-9", has_state=False)
    assert world.node().boot_id == "boot-1"
    world.join("n1", boot_id="boot-1", has_state=False)
    world.join("n1", boot_id="boot-2", has_state=True)
    assert world.node().boot_id == "boot-2"


async def test_the_fence_names_the_used_generations_of_the_vms_that_it_has():
    log = MemoryLog()
    fence = Fence(log, inline)
    for vm_id, generation in (("vm-a", 1), ("vm-b", 4), ("vm-c", 2), ("vm-a", 3)):
        await fence.use_generation(vm_id, generation)
    await fence.forget("vm-c")
    await fence.answer_request("vm-d", 1)
    assert list(used_generations(log.read()).items()) == [("vm-b", 4), ("vm-a", 3)]


def test_a_replica_that_does_not_know_the_identity_is_asked_without_it():
    class OldReplica:
        def ask(self, path, fields, kind, approval):
            if "boot_id" in fields:
                raise ValidationFailed((FieldError("/boot_id", "unknown_field", "unknown"),))
            return fields

    assert join._enrol(OldReplica(), {"name": "n1"}, {"boot_id": "b"}) == {"name": "n1"}
