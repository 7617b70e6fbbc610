"""Every invariant of rebalancing can fail, for each of its reasons; a sound move breaks none."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.vm.migrations import MIGRATE
from shared.journals.backups import BackupClaim
from shared.journals.migration import DrainJournal, MigrationJournal, MigrationStage
from shared.journals.rebalancing import (
    REBALANCE,
    MovePurpose,
    PlannedMove,
    RebalanceJournal,
    RebalanceOrder,
)
from shared.model import Node, NodeState, Operation, OperationState, Record, Vm, VmStatus
from shared.parts.cluster.rebalance_settings import RebalanceMode, RebalanceSettings
from shared.parts.cluster.settings import MigrationSlots
from shared.parts.node_power import NodeOff, OffProof
from shared.parts.spec_parts import MigrationSpec
from shared.parts.virtualization import KVM
from shared.records.cluster import Cluster
from tests.sim.invariants import INVARIANTS, Judge, Violation, rebalances
from tests.sim.observers.events import Committed
from tests.sim.observers.replay import Replay
from tests.worlds.sim.invariants import ATTEMPT, CLAIM, NODE, NOW, OPERATION, SPEC, VM, commit, gone

OWN = [each for each in INVARIANTS if each.__module__ == rebalances.__name__]
CLUSTER = Cluster(id="cluster-a", cell="a", created_at=NOW)
OLD_CLUSTER = replace(CLUSTER, schema_level=4)
NODE_B, NODE_C = (replace(NODE, id=f"node-{name}", name=name) for name in "bc")
LOST = replace(NODE_C, off=NodeOff(at=NOW, by="u", proof=next(iter(OffProof))))
BARE = replace(VM, spec=replace(SPEC, disks=()))
PLANNED = PlannedMove(
    vm="vm-a", name="a", source="node-a", destination="node-b", purpose=MovePurpose.EVEN
)
OPTED_OUT = replace(BARE, spec=replace(BARE.spec, migration=MigrationSpec(rebalance=False)))
STRICT = replace(BARE, spec=replace(BARE.spec, migration=MigrationSpec(strict=True)))
WAITS = replace(CLAIM, stage=MigrationStage.REQUESTED, destination=None, generation=0)


def run(room_on: str = "", **order: Any) -> Operation:
    journal = RebalanceJournal(order=RebalanceOrder(**order), moves=(PLANNED,), room_on=room_on)
    return replace(OPERATION, id="op-run", kind=REBALANCE, target="cluster-a", saga=journal)


def migration(name: str, parent: str | None = None, to: str = "node-b") -> Operation:
    journal = MigrationJournal(source="node-a", requested=to)
    return replace(
        OPERATION, id=f"op-{name}", kind=MIGRATE, target=f"vm-{name}", saga=journal, parent=parent
    )


def vm(name: str, memory_mib: int = 1024, on: str = "node-a", **status: Any) -> Vm:
    found = replace(VM.status, node=on, attempt=replace(ATTEMPT, node=on), **status)
    spec = replace(BARE.spec, memory_mib=memory_mib)
    return replace(BARE, id=f"vm-{name}", name=name, spec=spec, status=found)


def queued(name: str, destination: str | None = None) -> Vm:
    return vm(name, 256, migration=replace(WAITS, operation=f"op-{name}", destination=destination))


def after(*records: Record) -> Replay:
    replay = Replay()
    replay.take(commit(1, CLUSTER, NODE, NODE_B, NODE_C, BARE, run()))
    replay.take(commit(2, *records))
    return replay


def judge(replay: Replay, event: Committed) -> None:
    only = Judge(OWN)
    only.replay = replay
    only.take(event)


MOVE = migration("a", "op-run")
LATE = replace(MOVE, created_at=NOW + timedelta(days=2))
LARGE = replace(vm("large", 3072), status=VmStatus())
ROOM = (LARGE, run("node-b", for_vm="vm-large"))
DRAIN = replace(OPERATION, id="op-drain", target="node-a", saga=DrainJournal())
ONE_SLOT = replace(CLUSTER, migrations=MigrationSlots(out_of_node=1))
AUTO = replace(OLD_CLUSTER, rebalance=RebalanceSettings(mode=RebalanceMode.AUTO))
SILENT_B: Node = replace(NODE_B, state=NodeState.SILENT)
# By invariant: the records before, the one that breaks it, and words of the complaint.
CASES: dict[str, list[tuple[tuple[Record, ...], Record, str]]] = {
    "moving_vm_fits_on_both": [
        ((vm("b", 3000, "node-b"),), vm("a", migration=CLAIM), "b has 3584 MiB"),
        ((vm("a", on="node-a", migration=CLAIM),), vm("b", 3000, "node-b"), "b has 3584 MiB"),
        ((vm("a", on="node-b", migration=CLAIM),), vm("b", 3000, "node-a"), "a has 3584 MiB"),
    ],
    "reserved_room_is_kept": [(ROOM, vm("b", 512, "node-b"), "b gets the room for large")],
    "balancer_leaves_alone": [
        ((OPTED_OUT,), MOVE, "opted out"),
        ((STRICT,), MOVE, "would be held"),
        ((replace(BARE, status=VmStatus(node="node-a")),), MOVE, "does not run"),
        ((vm("a", backup=BackupClaim(operation="op-b")),), MOVE, "backup"),
        ((replace(OPERATION, id="op-b"),), MOVE, "open operation"),
        ((VM,), MOVE, "local disks"),
        ((run(rules_only=True),), MOVE, "no rule"),
        ((run(automatic=True), vm("a", virtualization=KVM)), MOVE, "within a day"),
        ((run(automatic=True),), LATE, "emulated"),
    ],
    "no_move_begins_in_trouble": [
        ((replace(NODE, cordoned=True),), MOVE, "a is silent or cordoned"),
        ((SILENT_B,), MOVE, "b is silent or cordoned"),
        ((LOST, NODE_C), MOVE, "after the loss of c"),
        ((replace(run(), state=OperationState.CANCELLING),), MOVE, "cancelled"),
    ],
    "waiting_vm_is_not_locked": [((ONE_SLOT, queued("b", "node-c")), MOVE, "has to wait")],
    "move_is_made_once": [((), migration("a", "op-run", "node-c"), "not in the plan")],
    "one_run_at_a_time": [((), replace(run(), id="op-other"), "while op-run is open")],
    "queue_keeps_its_order": [
        ((*first, queued("b"), *second, queued("c")), queued("c", "node-b"), "overtakes op-b")
        for first, second in (
            ((migration("b"),), (migration("c"),)),
            ((DRAIN, migration("c", "op-drain")), (migration("b"),)),
            ((DRAIN, migration("c", "op-run")), (migration("b", "op-drain"),)),
        )
    ],
    "rebalancing_awaits_the_upgrade": [
        ((OLD_CLUSTER,), record, "before the upgrade's end") for record in (run(), OPTED_OUT, AUTO)
    ],
}


@pytest.mark.parametrize("name", [each.__name__ for each in OWN])
def test_an_invariant_of_rebalancing_can_fail(name: str) -> None:
    for records, bad, words in CASES[name]:
        with pytest.raises(Violation, match=f"{name}: .*{words}"):
            judge(after(*records), commit(3, bad))


def test_a_move_that_has_ended_is_not_asked_for_again() -> None:
    replay = after(replace(MOVE, saga=MigrationJournal(source="node-a", destination="node-b")))
    replay.take(gone(3, MOVE))
    with pytest.raises(Violation, match="once more"):
        judge(replay, commit(4, replace(MOVE, id="op-again")))


def test_sound_moves_and_placements_break_nothing() -> None:
    judge(after(), commit(3, MOVE))
    judge(after(LOST), replace(commit(3, MOVE), time_s=900.0))
    judge(after(*ROOM), commit(3, vm("b", 256, "node-b")))
    judge(after(*ROOM), commit(3, vm("large", 3072, "node-b")))
