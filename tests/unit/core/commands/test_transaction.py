"""A draft: refused commands leave no trace, numbers are dense, reads see the draft's own writes."""

from __future__ import annotations

from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.vms import CreateVm, DeleteVm
from shared.model import Vm
from tests.worlds.core.world import USER, CoreWorld, spec


def draft_of(world: CoreWorld) -> Transaction:
    return Transaction(world.state, world.ids, world.clock.now())


def create(name: str) -> CreateVm:
    return CreateVm(name=name, tenant="default", labels={}, spec=spec(), by=USER)


def test_a_refused_command_leaves_no_trace() -> None:
    world = CoreWorld()
    transaction = draft_of(world)
    create("a").decide(transaction)
    size, before = transaction.size(), transaction.savepoint()

    create("b").decide(transaction)
    transaction.trim_history([1])
    transaction.rollback(before)

    assert transaction.size() == size
    assert transaction.vm_by_name("default", "b") is None
    sealed = transaction.prepare(world.state.last_seq)
    assert [entry.seq for entry in sealed.history] == [
        world.state.last_seq + 1,
        world.state.last_seq + 2,
    ]
    assert sealed.trimmed == ()


def test_an_operation_whose_end_was_rolled_back_is_open_again() -> None:
    world = CoreWorld()
    vm_id, created = world.create("a")
    transaction = draft_of(world)
    savepoint = transaction.savepoint()
    DeleteVm(vm_id=vm_id, by=USER).decide(transaction)
    assert transaction.operations_on(vm_id) == []

    transaction.rollback(savepoint)

    assert [op.id for op in transaction.operations_on(vm_id)] == [created]


def test_a_rollback_brings_back_what_was_changed_in_the_draft_before() -> None:
    world = CoreWorld()
    vm_id, _ = world.create("a")
    transaction = draft_of(world)
    savepoint = transaction.savepoint()
    DeleteVm(vm_id=vm_id, by=USER).decide(transaction)
    assert transaction.find(Vm, vm_id) is None
    transaction.rollback(savepoint)

    assert transaction.find(Vm, vm_id) == world.vm(vm_id)
    assert transaction.vm_by_name("default", "a") is not None


def test_numbers_are_dense_whatever_was_refused_between() -> None:
    world = CoreWorld()
    transaction = draft_of(world)
    for number in range(6):
        savepoint = transaction.savepoint()
        create(f"vm-{number}").decide(transaction)
        if number % 2:
            transaction.rollback(savepoint)

    seqs = [entry.seq for entry in transaction.prepare(40).history]

    assert seqs == list(range(41, 41 + len(seqs)))
    assert len(seqs) == 6  # an audit record and an event for each that stayed


def test_a_command_sees_those_before_it_in_the_draft() -> None:
    world = CoreWorld()
    gone, _ = world.create("gone")
    transaction = draft_of(world)
    create("new").decide(transaction)
    new = transaction.vm_by_name("default", "new")
    assert new is not None
    assert [op.kind for op in transaction.operations_on(new.id)] == ["vm.create"]
    assert transaction.vm_by_name("other", "new") is None

    DeleteVm(vm_id=gone, by=USER).decide(transaction)
    assert transaction.vm_by_name("default", "gone") is None
    assert transaction.operations_on(gone) == []
    create("gone").decide(transaction)
    assert gone in world.state.vms, "the state below is never touched"


def test_changes_of_one_record_are_folded() -> None:
    world = CoreWorld()
    vm_id, _ = world.create("a")
    transaction = draft_of(world)
    for _ in range(5):
        transaction.put(world.vm(vm_id))

    assert transaction.size() == 1


def test_vms_on_a_node_are_those_the_draft_leaves_there() -> None:
    world = CoreWorld()
    stays, goes = world.running("stays"), world.running("goes")
    transaction = draft_of(world)
    transaction.delete(Vm, goes)
    transaction.put(world.vm(stays))

    assert [vm.id for vm in transaction.vms_on(world.node_id)] == [stays]
