"""The samples of operations and history: ``samples.py`` has them among all others."""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct

from controlplane.sessions import peer_messages
from shared import model
from shared.journals import migration
from shared.journals.migration import CopyFigures
from shared.parts.audit import ChainEnd, FieldChange
from shared.parts.operation_spans import OperationSpans, RequestOrigin, StepRun
from shared.records import coordination, ledger, webhooks
from shared.records.history_entries import AuditRecord, Event, FinishedOperation
from shared.records.ledger import LedgerHead
from tests.worlds.samples.library import AT, PROBLEM, TRACE

VM_ID = "vm-k3f9q2000000000000000000aa"
FIGURES = migration.MigrationFigures(
    total_ms=772, downtime_ms=156, transferred_bytes=169_869_312, throttle_percent=30
)
HOLDING = ledger.Holding(
    id=VM_ID,
    tenant="acme",
    name="web-1",
    labels={"app": "shop"},
    flavor="small",
    node="node-1",
    vcpus=2,
    memory_mib=1024,
    devices={"gpu": 1000},
    disk_gib={"default": 10},
    snapshot_gib={"default": 1},
    addresses=1,
    attached=True,
)
MISSED = webhooks.FailedDelivery(
    seq=901, at=AT, tries=2, why="status 400", status=400, gap=(AT, AT)
)
OPERATION = model.Operation(
    id="op-k3f9q2000000000000000000cc",
    kind="vm.create",
    target=VM_ID,
    tenant="acme",
    state=model.OperationState.FAILED,
    phase="run",
    steps=(model.OperationStep(name="place", state=model.StepState.DONE, at=AT, no_return=True),),
    error=PROBLEM,
    by="user-1",
    created_at=AT,
    updated_at=AT,
    deadline_at=AT + timedelta(days=1),
    request_number=3,
    generation_floor=6,
    saga=migration.MigrationJournal(
        source="node-k3f9q2000000000000000000bb",
        requested="node-k3f9q2000000000000000000dd",
        destination="node-k3f9q2000000000000000000dd",
        generation=8,
        figures=FIGURES,
        rebalances=True,
        auto_converge=True,
        max_downtime_ms=5000,
        awaited=("node-k3f9q2000000000000000000dd",),
    ),
    undoing=True,
    parent="op-k3f9q2000000000000000000ff",
    notes=("volume 'vm-1-root.qcow2' in pool 'default' stays: domain 'other' has it",),
    target_name="web-1",
    trace=TRACE,
    automatic=True,
    copied=CopyFigures(3072, 2048, 1024),
    spans=OperationSpans(
        parent="b7ad6b7169203331",
        request=RequestOrigin(
            parent="00f067aa0ba902b7",
            method="POST",
            route="/api/v1/vms/{vm}/actions/migrate",
            start_ns=1_767_323_045_000_000_000,
            waits=True,
        ),
        runs=(StepRun(step="prepare", is_undo=True, began_at=AT, ended_at=AT, error="cancelled"),),
    ),
)

HISTORY: tuple[Struct, ...] = (
    OPERATION,
    Event(
        seq=918,
        id="event-1",
        kind="vm.running",
        object=VM_ID,
        tenant="acme",
        at=AT,
        by="agent:kvm1",
        data={"generation": 7},
        name="web-1",
        ledger=b"note",
    ),
    AuditRecord(
        seq=919,
        id="audit-1",
        action="vm.create",
        object=VM_ID,
        tenant="acme",
        at=AT,
        by="user-1",
        request_id="req-1",
        account="user-7",
        address="10.0.0.9",
        changes=(FieldChange(object=VM_ID, field="spec.vcpus", before=1, after=2),),
        refused="forbidden",
        count=3,
        number=8,
        previous=911,
        cause="group web: 3 members, CPU 81 %",
        earlier=b"\x01" * 32,
        link=b"\x02" * 32,
        name="web-1",
    ),
    FinishedOperation(seq=920, operation=OPERATION, ledger=b"note"),
    ledger.LedgerEntry(seq=921, id="note-1", at=AT, ledger=b"note"),
    ledger.Note(
        at_s=1_793_534_400,
        begins=True,
        lost={"node-1": 1_793_534_000},
        back=("node-2",),
        running=(HOLDING,),
        resting=(HOLDING,),
        gone=("volume-1",),
        completes=True,
        closing=ledger.Closing(
            day=AT.date(), digest=b"digest", seen=ledger.Seen(900, 1), room=b"room"
        ),
    ),
    LedgerHead(
        id="other",
        first_seq=1,
        begun_s=2,
        epoch=3,
        day=AT.date(),
        digest=b"digest",
        seq=4,
        has_volume_labels=True,
        deleted_tenants={"tenant-1": "web"},
    ),
    webhooks.Positions(id="other", of={"webhook-1": webhooks.Position(900, AT)}),
    webhooks.Backlog(
        id="webhook-1",
        trouble=webhooks.ReceiverOutage(
            since=AT, why="gone", status=410, is_gone=True, quiet_until=AT
        ),
        retries=(MISSED,),
    ),
    webhooks.DeadLetters(id="webhook-1", letters=(MISSED,)),
    peer_messages.ReadLedger(day=AT.date(), offset=1),
    peer_messages.LedgerPart(data=b"part"),
    coordination.Applied(
        group="group-1", seq=920, audit=ChainEnd(seq=919, number=8, link=b"\x02" * 32)
    ),
)
