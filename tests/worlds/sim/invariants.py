"""Shares the fixtures of ``tests/sim/harness/test_invariants.py``."""

from __future__ import annotations

from datetime import UTC, datetime

from msgspec.structs import replace

from shared.journals.migration import Leftover, MigrationClaim, MigrationStage
from shared.model import (
    Attempt,
    AttemptState,
    BootSpec,
    DiskSpec,
    Node,
    NodeState,
    Operation,
    OperationState,
    Power,
    Record,
    Vm,
    VmSpec,
    VmStatus,
)
from shared.parts.inventory import CpuFacts, Inventory, VersionFacts
from shared.records.coordination import LeaderKey
from shared.records.history_entries import AuditRecord, Event, FinishedOperation
from tests.sim.observers.events import Committed, SimEvent

NOW = datetime(2030, 1, 1, tzinfo=UTC)
ATTEMPT = Attempt(
    generation=1, node="node-a", boot_id="boot-1", state=AttemptState.PERMITTED, permitted_at=NOW
)
SPEC = VmSpec(
    vcpus=1, memory_mib=1024, boot=BootSpec(kernel="k"), disks=(DiskSpec(name="root", size_gib=1),)
)
VM = Vm(
    id="vm-a",
    name="a",
    created_at=NOW,
    updated_at=NOW,
    spec=SPEC,
    domain_name="vm-a",
    domain_uuid="",
    status=VmStatus(node="node-a", generation=1, attempt=ATTEMPT),
)
NODE = Node(
    id="node-a",
    name="a",
    created_at=NOW,
    updated_at=NOW,
    state_since=NOW,
    state=NodeState.READY,
    boot_id="boot-1",
    inventory=Inventory(
        cpus=2,
        memory_mib=4096,
        cpu=CpuFacts(model="m"),
        versions=VersionFacts(agent="", libvirt="", qemu="", kernel=""),
    ),
)
OPERATION = Operation(
    id="op-a",
    kind="vm.create",
    target="vm-a",
    by="u",
    created_at=NOW,
    updated_at=NOW,
    deadline_at=NOW,
)
LEADS = Committed(1, "one", LeaderKey(replica="r", incarnation="one"))


def commit(revision: int, *records: Record, seqs: tuple[int, ...] = ()) -> Committed:
    return Committed(
        revision,
        "one",
        records=tuple((type(record), record.id, record) for record in records),
        history=tuple(_event(seq) for seq in seqs),
    )


def gone(revision: int, record: Record) -> Committed:
    return Committed(revision, "one", records=((type(record), record.id, None),))


def audited(revision: int, seq: int, action: str, *records: Record) -> Committed:
    record = AuditRecord(seq=seq, id=f"audit-{seq}", action=action, object="vm-a", at=NOW, by="u")
    return replace(commit(revision, *records), history=(record,))


def _event(seq: int) -> Event:
    return Event(seq=seq, id=f"event-{seq}", kind="k", object="o", at=NOW, by="u")


def finished(revision: int, seq: int) -> Committed:
    ended = FinishedOperation(seq=seq, operation=replace(OPERATION, state=OperationState.SUCCEEDED))
    return Committed(revision, "one", records=((Operation, OPERATION.id, None),), history=(ended,))


GOOD: tuple[SimEvent, ...] = (
    LEADS,
    commit(2, NODE, seqs=(1,)),
    audited(2, 2, "vm.create", VM, OPERATION),
)
STOPPED = replace(VM, spec=replace(SPEC, power=Power.STOPPED))
CLAIM = MigrationClaim(
    operation="op-a",
    stage=MigrationStage.TRANSFER,
    source="node-a",
    source_generation=1,
    destination="node-b",
    generation=2,
    boot_id="boot-1",
)
MOVING = replace(VM, status=replace(VM.status, generation=2, migration=CLAIM))
LEFT = replace(
    VM,
    status=replace(
        VM.status,
        attempt=replace(ATTEMPT, state=AttemptState.ENDED),
        leftovers=(Leftover(node="node-b", generation=1),),
    ),
)
