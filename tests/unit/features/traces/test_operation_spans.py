"""Tests the spans that leaders make of the records of operations."""

from __future__ import annotations

from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.sagas import CancelOperation, EndUndone
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.traces import operation_spans
from shared.parts.operation_spans import span_id_of
from tests.worlds.core.move_world import FAULT, MoveWorld
from tests.worlds.core.world import USER
from tests.worlds.features.traces import TRACE, Traced
from tests.worlds.store.informer_world import CLUSTER


def lead(world: MoveWorld) -> Traced:
    traced = Traced(world.state, world.clock)
    world.tracing = traced.tracer
    traced.tracer.begin_term()
    return traced


def names_in(traced: Traced, operation_id: str) -> list[tuple[str, str]]:
    spans = [s for s in traced.take() if s.attributes["novacron.operation.id"] == operation_id]
    assert len({span.id for span in spans}) == len(spans)
    return [(span.name, span.error) for span in spans]


def test_a_failed_saga_has_a_span_for_each_step_and_undo() -> None:
    world = MoveWorld()
    traced = lead(world)
    _, operation_id = world.moving("prepare")
    world.fail(operation_id, "prepare")
    world.undo(operation_id, "prepare")
    world.undo(operation_id, "admit")
    world.apply(EndUndone(operation_id=operation_id))

    assert names_in(traced, operation_id) == [
        *(("step admit", ""), ("step precheck", ""), ("step claim", "")),
        *(("step prepare", FAULT.code), ("undo prepare", ""), ("undo admit", "")),
        ("vm.migrate", FAULT.code),
    ]


def test_a_cancellation_ends_the_running_step() -> None:
    world = MoveWorld()
    traced = lead(world)
    _, operation_id = world.moving("precheck")
    world.apply(CancelOperation(operation_id=operation_id, by=USER))
    world.undo(operation_id, "admit")
    world.apply(EndUndone(operation_id=operation_id))

    assert names_in(traced, operation_id) == [
        *(("step admit", ""), ("step precheck", "cancelled")),
        *(("undo admit", ""), ("vm.migrate", "")),
    ]


def test_a_drains_migration_is_below_the_drain() -> None:
    world, by = MoveWorld(), replace(USER, trace=TRACE)
    lead(world)
    vm_id = world.running("web")
    world.apply(world.drain(by=by))

    child = world.apply(replace(world.request(vm_id), by=by, parent=world.drain_id()))

    assert world.operation(child).spans.parent == span_id_of(world.drain_id())


async def test_the_next_leader_repeats_only_the_last_spans_and_unchanged(monkeypatch) -> None:
    world = MoveWorld()
    old = lead(world)
    _, operation_id = world.moving("claim")
    old.take()
    later = world.clock.now() + operation_spans.IN_DOUBT + timedelta(seconds=1)
    monkeypatch.setattr(world.clock, "now", lambda: later)
    world.finish(operation_id, "claim", world.effects()["claim"])
    lost = old.take()
    old.tracer.end_term()

    new = lead(world)
    await new.operations.repeat_spans_in_doubt()
    assert new.take() == lost
    world.finish(operation_id, "prepare", world.effects()["prepare"])

    assert (names_in(new, operation_id), old.take()) == ([("step prepare", "")], [])


def test_nothing_is_stored_before_the_upgrade_is_finalized() -> None:
    world = MoveWorld()
    vm_id = world.running("web")
    world.state.put(replace(CLUSTER, schema_level=STORAGE_LEVEL), 99)
    lead(world)

    assert world.operation(world.migrate(vm_id)).spans is None
