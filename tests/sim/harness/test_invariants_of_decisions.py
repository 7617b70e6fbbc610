"""The invariants of people's decisions allow what was decided, and nothing that was taken back."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from shared.model import DiskSpec, Vm
from shared.parts.attachments import DiskFiles, DiskState, VmSnapshot
from shared.parts.membership import Membership, ReadyCheck
from shared.records.history_entries import AuditRecord
from tests.sim.invariants import INVARIANTS, Judge, Violation, decisions
from tests.sim.invariants.decisions import DENIED, OFFICE, PLAN, SNAPSHOTS
from tests.sim.observers import decisions as replay
from tests.sim.observers.decisions import (
    AddressesSeen,
    Answered,
    Asked,
    BackupDeleted,
    FilterSeen,
    InstanceDeleted,
    SecretGone,
    Setting,
    Term,
)
from tests.sim.observers.events import (
    Committed,
    DeleteAsked,
    Ended,
    Erased,
    RecordsLost,
    SimEvent,
)
from tests.worlds.sim.invariants import GOOD, NODE, NOW, SPEC, VM, commit

LATE_S = 1000.0
OWN = [invariant for invariant in INVARIANTS if invariant.__module__ == decisions.__name__]


def decided(subject: str, setting: Setting, value: Any, is_done: Any = True) -> list[SimEvent]:
    return [Asked(subject, setting, value, 0.0), Answered(subject, setting, is_done)]


def late(*records: Vm) -> Committed:
    return replace(commit(9, *records), time_s=LATE_S)


def stopped_by(author: str) -> Committed:
    entry = AuditRecord(seq=3, id="a", action="vm.shutdown", object=VM.id, at=NOW, by=author)
    return replace(late(), history=(entry,))


def restored(vm: Vm) -> list[SimEvent]:
    return [RecordsLost(), commit(1, NODE, vm), Committed(2, "restore", leader=None)]


def with_snapshots(*ids: str, schedule: str = "") -> Vm:
    taken = (VmSnapshot(id=it, name=it, created_at=NOW, files=(), schedule=schedule) for it in ids)
    return replace(VM, disks=DiskState(snapshots=tuple(taken)))


def with_files(*names: str) -> Vm:
    spec = replace(SPEC, disks=(DiskSpec(name="root", size_gib=1),))
    return replace(VM, spec=spec, disks=DiskState(files=(DiskFiles(disk="root", files=names),)))


MEMBERSHIP = Membership(group="g", group_name="web", version=1, check=ReadyCheck(), since=NOW)
MEMBER = replace(VM, member=MEMBERSHIP)
TWO_MEMBERS = [*decided("web", Setting.COUNT, 1), commit(3, MEMBER, replace(MEMBER, id="vm-b"))]
EXPIRES = decided(VM.id, Setting.EXPIRY, Term(500.0, 60))
CANCELLED = decided(VM.id, Setting.EXPIRY, None)
DELETED = late(replace(VM, deleting=True))
PRUNED = late(with_snapshots("b", schedule="s"))
KEEPS_ONE = [
    *decided(SNAPSHOTS, Setting.KEEP, 1),
    commit(3, with_snapshots("a", "b", schedule="s")),
]
OPENED = FilterSeen(VM.id, is_filtered=False)
DATA, STOP = "data_is_deleted_by_decision", "guest_is_stopped_by_decision"

# The events before, the event, and the invariant that it violates.
CASES: dict[str, tuple[list[SimEvent], SimEvent, str]] = {
    "deletion without a cause": ([], DELETED, DATA),
    "deletion on request": ([DeleteAsked(VM.id)], DELETED, ""),
    "expired": (EXPIRES, DELETED, ""),
    "retention not over": (decided(VM.id, Setting.EXPIRY, Term(900.0, 600)), DELETED, DATA),
    "expiry cancelled": ([*EXPIRES, *CANCELLED], DELETED, DATA),
    "cancellation lost": ([*EXPIRES, *CANCELLED, *restored(VM)], DELETED, DATA),
    "cancellation refused": ([*EXPIRES, *decided(VM.id, Setting.EXPIRY, None, False)], DELETED, ""),
    "cancellation unknown": ([*EXPIRES, *decided(VM.id, Setting.EXPIRY, None, None)], DELETED, ""),
    "protected": ([*EXPIRES, *decided(VM.id, Setting.PROTECTED, True)], DELETED, DATA),
    "job that runs": (decided(VM.id, Setting.EXPIRY, Term(None, 60)), DELETED, DATA),
    "job that has ended": (
        [*decided(VM.id, Setting.EXPIRY, Term(None, 60)), Ended("a", VM.id, 1, by_agent=False)],
        DELETED,
        "",
    ),
    "surplus member": (TWO_MEMBERS, late(replace(MEMBER, deleting=True)), ""),
    "member of a grown group": (
        [*TWO_MEMBERS, *decided("web", Setting.COUNT, 2)],
        late(replace(MEMBER, deleting=True)),
        DATA,
    ),
    "snapshot of a person": ([commit(3, with_snapshots("a"))], late(VM), DATA),
    "pruned snapshot": (KEEPS_ONE, PRUNED, ""),
    "snapshot to keep": ([*KEEPS_ONE, *decided(SNAPSHOTS, Setting.KEEP, 2)], PRUNED, DATA),
    "file that is newer than the backup": (
        [commit(3, with_files("vm-a-old", "vm-a-new")), *restored(with_files("vm-a-old"))],
        Erased("a", VM.id, "vm-a-new"),
        DATA,
    ),
    "pruned backup": (decided(PLAN, Setting.KEEP, 2), BackupDeleted(VM.id, 2, LATE_S), ""),
    "backup to keep": (decided(PLAN, Setting.KEEP, 2), BackupDeleted(VM.id, 1, LATE_S), DATA),
    "instance of a VM": ([], InstanceDeleted(VM.id), DATA),
    "last TPM state": ([], SecretGone(VM.id), DATA),
    "shutdown at its date": (EXPIRES, stopped_by("expiry"), ""),
    "early expiry": (decided(VM.id, Setting.EXPIRY, Term(9e3, 60)), stopped_by("expiry"), STOP),
    "evening": (decided(OFFICE, Setting.SHUTDOWN_AT, LATE_S), stopped_by("schedule office"), ""),
    "morning": (decided(OFFICE, Setting.SHUTDOWN_AT, 9e3), stopped_by("schedule office"), STOP),
    "shared address": (
        [],
        AddressesSeen(VM.id, ("10.0.0.4",), (("10.0.0.4", "vm-b"),)),
        "address_has_one_guest",
    ),
    "filter removed on request": (decided(VM.id, Setting.FILTERED, False), OPENED, ""),
    "filter removed again": (
        [*decided(VM.id, Setting.FILTERED, False), OPENED],
        OPENED,
        "filter_is_removed_by_decision",
    ),
    "blank TPM": ([], SecretGone(VM.id, at_start=True), "guest_keeps_its_tpm"),
    "denied label": ([], late(replace(VM, labels={DENIED: "yes"})), "denied_vm_is_not_recorded"),
}


@pytest.fixture(autouse=True)
def _time() -> Iterator[None]:
    with patch.object(replay, "true_time_s", lambda: LATE_S):
        yield


@pytest.mark.parametrize("name", CASES)
def test_an_event_is_judged_by_the_latest_decision(name: str) -> None:
    before, event, expected = CASES[name]
    judge, violated = Judge(OWN), ""
    for earlier in (*decided("other", Setting.COUNT, 1), *GOOD, *before):
        judge.replay.take(earlier)
    try:
        judge.take(event)
    except Violation as violation:
        violated = violation.name
    assert violated == expected


def test_each_invariant_has_a_case() -> None:
    assert {invariant.__name__ for invariant in OWN} <= {
        expected for _, _, expected in CASES.values()
    }
