"""Every invariant can fail: each is fed a history that breaks it, after one that does not."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.audit_chain import end_at, linked
from shared.journals.backups import BackupClaim, BrowseJournal
from shared.journals.exports import ExportJournal
from shared.journals.fencing import FenceJournal
from shared.journals.migration import MigrationStage
from shared.journals.standby_starts import Salvage, StandbyStart
from shared.model import (
    DEFAULT_TENANT,
    AttemptState,
    NodeState,
    OperationState,
    Power,
    Vm,
)
from shared.parts.guest_requests import GuestRequest, RequestKind
from shared.parts.quota_limits import Quota
from shared.records.history_entries import AuditRecord, FinishedOperation, HistoryEntry
from shared.records.idempotency import IdempotencyRecord
from shared.records.identity import ProviderLogin, Role, Tenant, User
from shared.records.images import Image, ImageState
from shared.records.volumes import Volume
from tests.sim.invariants import (
    INVARIANTS,
    Judge,
    Violation,
    decisions,
    deleted,
    encryption,
    live_changes,
    rebalances,
)
from tests.sim.invariants.guests import HELD_WITHIN_S, last_copy_is_kept, single_runner
from tests.sim.invariants.records import key_is_used_once
from tests.sim.observers.events import (
    Acknowledged,
    Admitted,
    Arrived,
    BackupPruned,
    BaseImageDeleted,
    CheckpointChanged,
    Committed,
    Counted,
    DeleteAsked,
    Died,
    EarlyHeader,
    Ended,
    Erased,
    HelperOutlives,
    HelperStayed,
    Left,
    LostWrites,
    Measured,
    MemoryResumed,
    Pausing,
    Restarting,
    Resumed,
    SaidOff,
    SetOut,
    Shown,
    ShownCurrent,
    SimEvent,
    Started,
    StillRuns,
    ToldGone,
    TpmRecorded,
    TpmStarted,
    UsedPartialCopy,
    Viewed,
    WrongArrival,
    WrongBackup,
    WrongClone,
    WrongCopy,
    WrongExport,
    WrongFile,
)
from tests.sim.observers.import_events import BothGuests, NeedlessOrder, UnprovenOff, WrongImport
from tests.sim.observers.overlay_events import (
    AddressTwice,
    DeadUplink,
    EarlyTransfer,
    Failback,
    ForbiddenPacket,
    StrayGateway,
    StrayPacket,
    StrayPort,
)
from tests.sim.observers.sign_on_replay import Acted, Entered, Given, Guessed, Taken, TurnedAway
from tests.worlds.sim.invariants import (
    ATTEMPT,
    CLAIM,
    GOOD,
    LEFT,
    MOVING,
    NODE,
    NOW,
    OPERATION,
    SPEC,
    STOPPED,
    VM,
    audited,
    commit,
    finished,
    gone,
)

TEAM = Tenant(id="tenant-a", name="a", created_at=NOW, updated_at=NOW, quota=Quota(vms=0))
USER = User(
    id="user-a", name="a", created_at=NOW, updated_at=NOW, roles={"tenant-a": Role.OPERATOR}
)
BACKED_UP = replace(VM, status=replace(VM.status, backup=BackupClaim(operation="op-a")))
HELD = replace(VM, status=replace(VM.status, backup=BackupClaim(operation="op-a", reverts=True)))
CAPTURE, READY = ExportJournal(vm="vm-a", disks=("root",), images=("image-a",)), ImageState.READY
BROWSING = BrowseJournal(target="t", vm="vm-a", backup="b", disks=("root",), node=NODE.id)
HELPERS = [replace(OPERATION, id=f"op-{n}", by="leader", saga=BROWSING) for n in range(3)]
DRAINED = replace(OPERATION, kind="node.drain", target=NODE.id, state=OperationState.SUCCEEDED)
RUNS = Started("a", "boot-1", "vm-a", 1)


def with_attempt(state: AttemptState, power: Power = Power.RUNNING) -> Vm:
    status = replace(VM.status, attempt=replace(ATTEMPT, state=state))
    return replace(VM, spec=replace(SPEC, power=power), status=status)


def linked_audit(seq: int, last: HistoryEntry | None) -> Committed:
    """Return a commit of one audit record, of a refused attempt, linked to an earlier one."""
    record = AuditRecord(
        seq=seq, id=f"audit-{seq}", action="a", object="o", at=NOW, by="u", refused="forbidden"
    )
    end = end_at(last) if isinstance(last, AuditRecord) else None
    return Committed(seq, "one", history=(linked(record, end),))


ACTED = Acted("ada sees VMs", grounds=(), roles=(("a rule",),), time_s=9.0, date_s=9.0)
ENTERED = Entered("company", "ada", "user-a")
LARGE = replace(
    VM,
    id="vm-b",
    spec=replace(SPEC, memory_mib=3000),
    status=replace(VM.status, attempt=replace(ATTEMPT, state=AttemptState.RUNNING)),
)

IN_PARALLEL = replace(
    MOVING, status=replace(MOVING.status, migration=replace(CLAIM, connections=4))
)
CLAIMED = (commit(3, replace(NODE, id="node-b", name="b")), commit(4, MOVING))
CAME = Started("b", "boot-1", "vm-a", 2)
CLEANED = replace(
    MOVING, status=replace(MOVING.status, migration=replace(CLAIM, stage=MigrationStage.CLEAN))
)
MOVED = replace(
    VM,
    status=replace(
        VM.status,
        node="node-b",
        generation=2,
        attempt=replace(ATTEMPT, node="node-b", generation=2, state=AttemptState.RUNNING),
    ),
)
STAYED = replace(VM, status=replace(VM.status, generation=2))
ANEW = replace(VM, status=replace(VM.status, attempt=replace(ATTEMPT, generation=2)))

OFF = replace(NODE, boot_id="off boot-1", state=NodeState.SILENT)
OFF_PROVEN = (SaidOff("a", "boot-1"), commit(3, OFF))
SILENT = replace(NODE, state=NodeState.SILENT)
BOTH_SILENT = (commit(3, SILENT, replace(SILENT, id="node-b", name="b")),)
SWITCHES_OFF = replace(
    OPERATION,
    id="op-b",
    kind="node.fence",
    target="node-a",
    updated_at=NOW + timedelta(minutes=1),
    saga=FenceJournal(off_until=NOW + timedelta(minutes=3)),
)
TAKEN = replace(VM, status=replace(VM.status, node="node-b", attempt=None))
REBOOTED = replace(VM, request=GuestRequest(number=1, kind=RequestKind.REBOOT, generation=1))
_START = StandbyStart(at=NOW, missing_from=NOW, missing_until=NOW)
FROM_COPY = replace(VM, status=replace(TAKEN.status, standby_start=_START))
SALVAGED = Volume(
    id="volume-a",
    name="a",
    created_at=NOW,
    updated_at=NOW,
    size_gib=1,
    node="node-a",
    salvage=Salvage(vm="vm-a", domain_name="vm-a", disk="root", tops=("vm-a-root.qcow2",)),
)
RESTARTING = Restarting("a", "vm-a", 1)
KEY = IdempotencyRecord(id="key-a", principal="u", fingerprint="", result="op-a", created_at=NOW)

# For each invariant: what may still happen after GOOD, and what may not happen then.
CASES: dict[str, tuple[tuple[SimEvent, ...], SimEvent]] = {
    "single_runner": ((RUNS,), replace(RUNS, node="b")),
    "generation_used_once": ((RUNS, Ended("a", "vm-a", 1, by_agent=False)), RUNS),
    "start_was_permitted": ((), replace(RUNS, boot_id="boot-2")),
    "start_has_no_rival": ((commit(3, LEFT),), commit(4, ANEW)),
    "moves_are_begun_once": ((*CLAIMED, SetOut("a", "vm-a", 2)), SetOut("a", "vm-a", 2)),
    "connections_need_two_new_qemus": (CLAIMED[:1], commit(4, IN_PARALLEL)),
    "owner_has_the_guest": (CLAIMED, commit(5, MOVED)),
    "claim_outlives_the_guest": ((*CLAIMED, CAME), commit(5, VM)),
    "arrived_guest_is_not_cleaned": (
        (*CLAIMED, CAME, commit(5, CLEANED)),
        Ended("b", "vm-a", 2, by_agent=True),
    ),
    "returned_guest_is_held": (
        (*CLAIMED, RUNS, Left("a", "vm-a", 1), CAME, Resumed("a", "vm-a", 1, by_libvirt=True)),
        StillRuns("a", "vm-a", 1, HELD_WITHIN_S),
    ),
    "generations_only_rise": (
        (),
        commit(3, replace(VM, status=replace(VM.status, generation=0, attempt=None))),
    ),
    "pause_was_wanted": ((RUNS, *CLAIMED, Left("a", "vm-a", 1)), Pausing("a", "vm-a", 1)),
    "restarted_once": ((commit(3, REBOOTED), RESTARTING), RESTARTING),
    "deleted_is_gone": ((DeleteAsked("vm-a"), gone(3, VM)), RUNS),
    "last_copy_is_kept": ((RUNS, commit(3, LEFT)), Erased("a", "vm-a", "vm-a-root.qcow2")),
    "changes_are_audited": ((), commit(3, replace(OPERATION, id="op-b"))),
    "key_is_used_once": ((commit(3, KEY),), commit(4, replace(KEY, result="op-b"))),
    "views_are_monotone": ((Viewed(2, 2, (("vm-a", 2),)),), Viewed(2, 3, (("vm-a", 2),))),
    "what_is_there_is_found": ((), ToldGone("vm-a")),
    "quota_is_kept": ((commit(3, TEAM),), commit(4, replace(VM, id="vm-b", tenant=TEAM.id))),
    "usage_is_a_recount": (
        (Counted("one", TEAM.id, (1,), (1,)),),
        Counted("one", TEAM.id, (2,), (1,)),
    ),
    "tenants_are_apart": ((Shown(DEFAULT_TENANT, "vm-a"),), Shown(TEAM.id, "vm-a")),
    "ended_rights_are_refused": (
        (
            commit(3, USER),
            Admitted(USER.id, TEAM.id, changes=True, time_s=9.0),
            replace(commit(4, replace(USER, roles={})), time_s=10.0),
            Admitted(USER.id, TEAM.id, changes=True, time_s=15.0),
        ),
        Admitted(USER.id, TEAM.id, changes=True, time_s=16.0),
    ),
    "nothing_grows_without_bound": ((Measured("one", "x", 1, 1),), Measured("one", "x", 2, 1)),
    "off_is_proven": (OFF_PROVEN, commit(4, replace(OFF, boot_id="off boot-2"))),
    "off_node_has_no_agent": (OFF_PROVEN, commit(4, replace(OFF, state=NodeState.READY))),
    "running_vm_keeps_its_node": ((RUNS,), commit(3, TAKEN)),
    "false_proof_is_reported": (OFF_PROVEN, commit(4, replace(NODE, state=NodeState.SILENT))),
    "brake_is_respected": (BOTH_SILENT, commit(4, SWITCHES_OFF)),
    "end_was_wanted": ((RUNS,), Ended("a", "vm-a", 1, by_agent=True)),
    "erased_was_deleted": ((), Erased("a", "vm-a")),
    "within_capacity": ((), commit(3, LARGE)),
    "written_by_the_leader": ((), replace(commit(3, VM), writer="two")),
    "history_is_dense": ((), commit(3, VM, seqs=(4,))),
    "audit_records_are_linked": (
        (linked_audit(3, None),),
        linked_audit(4, replace(linked_audit(3, None).history[0], link=b"other")),
    ),
    "operation_ends_once": ((finished(3, 3),), finished(4, 4)),
    "nothing_acknowledged_is_lost": ((Acknowledged("op-a", "vm-a"),), gone(3, VM)),
    "base_image_outlives_its_disks": ((), BaseImageDeleted("image-1", ("vm-1-root.qcow2",))),
    "memory_is_resumed_once": ((MemoryResumed("vm-a", True),), MemoryResumed("vm-a", True)),
    "revert_follows_the_end_of_the_guest": (
        (RUNS, commit(3, with_attempt(AttemptState.RUNNING))),
        commit(4, replace(OPERATION, id="op-b", kind="vm.revert", target="vm-a")),
    ),
    "no_start_overtakes_a_revert": (
        (commit(3, HELD),),
        commit(4, replace(HELD, status=replace(HELD.status, generation=2))),
    ),
    "clone_is_its_original": ((), WrongClone("disk root differs")),
    "moved_disk_keeps_its_data": ((), LostWrites("disk root lacks a block")),
    "header_follows_the_flush": ((), EarlyHeader("a file lacks a block")),
    "helper_ends_before_its_vm_leaves": ((), HelperOutlives("its helper lives")),
    "checkpoint_names_no_used_file": ((), UsedPartialCopy("a guest uses it")),
    "owner_has_the_files": ((), WrongArrival("disk root differs")),
    "backup_is_the_disk": ((), WrongBackup("disk root differs")),
    "backup_has_the_disks_alone": (
        (commit(3, BACKED_UP),),
        commit(4, replace(BACKED_UP, disks=replace(VM.disks, change=1))),
    ),
    "copy_is_the_disk": ((), WrongCopy("disk root differs")),
    "current_standby_can_start": ((), ShownCurrent(VM.id)),
    "standby_start_is_proven": ((), commit(3, FROM_COPY)),
    "missing_minutes_are_kept": ((commit(3, SALVAGED),), Erased("a", "vm-a", "vm-a-root.qcow2")),
    "never_both_guests": ((), BothGuests("web runs twice")),
    "old_guest_is_proven_off": ((), UnprovenOff("nobody has said so")),
    "new_guest_has_the_old_data": ((), WrongImport("disk root differs")),
    "source_is_left_alone": ((), NeedlessOrder("shutdown of web")),
    "packets_stay_in_their_network": ((), StrayPacket("db gets a broadcast of web")),
    "nic_is_in_one_place": ((), StrayPort("web may be on a and b")),
    "destination_can_connect": ((), EarlyTransfer("b does not await web")),
    "no_packet_passes_without_a_rule": ((), ForbiddenPacket("web gets tcp:22")),
    "gateways_are_admitted_nodes": ((), StrayGateway("edge has a, which has left")),
    "active_gateway_has_an_uplink": ((), DeadUplink("edge has no uplink at a")),
    "gateways_do_not_fail_back": ((), Failback("edge leaves a, which works")),
    "outside_addresses_are_unique": ((), AddressTwice("198.51.100.10 is assigned 2 times")),
    "ended_sign_ons_are_refused": (
        (Given("a rule"), ACTED, Taken("a rule", 10.0), replace(ACTED, time_s=15.0)),
        replace(ACTED, time_s=16.0),
    ),
    "lies_are_refused": ((ENTERED,), replace(ENTERED, lie="another nonce")),
    "one_account_for_a_subject": ((ENTERED, ENTERED), replace(ENTERED, person="bob")),
    "directory_locks_nobody": ((Guessed("ada", 4),), Guessed("ada", 5)),
    "logins_need_no_provider": ((), TurnedAway("the password of ada", "provider_failed")),
    "sign_on_awaits_the_upgrade": (
        (commit(3, USER),),
        commit(4, replace(USER, logins=(ProviderLogin(provider="company", subject="ada"),))),
    ),
    "record_has_the_size_of_the_guest": (
        (Ended("a", "vm-a", 1, by_agent=False), replace(RUNS, size=(2, 1024))),
        commit(3, with_attempt(AttemptState.RUNNING)),
    ),
    "reboot_is_no_power_off": (
        (Ended("a", "vm-a", 1, by_agent=False, rebooted=True),),
        commit(3, with_attempt(AttemptState.ENDED, Power.STOPPED)),
    ),
    "export_is_the_disk": ((), WrongExport("a block differs")),
    "export_keeps_checkpoints": ((), CheckpointChanged("a checkpoint is gone")),
    "capture_is_all_or_nothing": (
        (commit(3, replace(OPERATION, saga=CAPTURE)),),
        commit(4, Image(id="image-a", name="a", created_at=NOW, updated_at=NOW, state=READY)),
    ),
    "download_is_the_file": ((), WrongFile("a byte differs")),
    "browsed_backup_is_kept": ((), BackupPruned("it is gone")),
    "helper_ends_before_its_record": ((), HelperStayed("it runs")),
    "helpers_are_counted": (
        (commit(3, *HELPERS[:2], replace(NODE, helpers=2)),),
        commit(4, HELPERS[2], replace(NODE, helpers=3)),
    ),
    "emptied_node_has_no_helper": (
        (commit(3, HELPERS[0], replace(NODE, helpers=1)),),
        Committed(4, "one", history=(FinishedOperation(seq=3, operation=DRAINED),)),
    ),
    "no_process_dies_by_itself": ((), Died("one", "KeyError()")),
    "guest_finds_its_secret": ((), TpmStarted("vm-a", 0, (1,), False, False)),
    "recorded_tpm_never_goes_back": ((), TpmRecorded("vm-a", 1, 2, False)),
    "generation_id_follows_reverts": ((), TpmStarted("vm-a", 1, (1,), True, False)),
}


# These have modules of tests of their own; each one of encryption has a planted bug.
ELSEWHERE = [it.__name__ for it in (rebalances, decisions, deleted, live_changes, encryption)]
NAMES = [invariant.__name__ for invariant in INVARIANTS if invariant.__module__ not in ELSEWHERE]


@pytest.mark.parametrize("name", NAMES)
def test_an_invariant_can_fail(name: str) -> None:
    before, bad = CASES[name]
    judge = Judge()
    for event in (*GOOD, *before):
        judge.take(event)
    only = Judge([each for each in INVARIANTS if each.__name__ == name])
    only.replay = judge.replay
    with pytest.raises(Violation) as caught:
        only.take(bad)
    assert caught.value.name == name


@pytest.mark.parametrize(
    "event",
    [
        pytest.param(replace(RUNS, generation=2), id="never given out"),
        pytest.param(replace(RUNS, node="b"), id="another node's"),
    ],
)
def test_a_start_needs_its_own_permit(event: Started) -> None:
    judge = Judge()
    for good in GOOD:
        judge.take(good)
    with pytest.raises(Violation, match="start_was_permitted"):
        judge.take(event)


MOVES: dict[str, tuple[SimEvent, ...]] = {
    "the guest moves, and its old node is cleaned": (
        RUNS,
        *CLAIMED,
        SetOut("a", "vm-a", 2),
        Left("a", "vm-a", 1),
        CAME,
        commit(5, MOVED),
    ),
    "nothing came, and the claim ends": (RUNS, *CLAIMED, commit(5, STAYED)),
    "somebody errs and says that the destination is off": (
        RUNS,
        *CLAIMED,
        Left("a", "vm-a", 1),
        replace(CAME, paused=True),
        Ended("a", "vm-a", 1, by_agent=False),
        SaidOff("b", "boot-1", is_lie=True),
        commit(5, STAYED),
    ),
    "what stood still on arrival is cleaned": (
        RUNS,
        *CLAIMED,
        Left("b", "vm-a", 2),
        commit(5, CLEANED),
        Ended("b", "vm-a", 2, by_agent=True),
        commit(6, STAYED),
    ),
    "a guest that a user has paused is cleaned": (
        RUNS,
        *CLAIMED,
        Left("a", "vm-a", 1),
        replace(CAME, paused=True),
        commit(5, CLEANED),
        Ended("b", "vm-a", 2, by_agent=True),
    ),
    "the guest fell in the moment in which all of it had come": (
        RUNS,
        *CLAIMED,
        Left("a", "vm-a", 1),
        Arrived("b", "vm-a", 2),
        Ended("a", "vm-a", 1, by_agent=False),
        commit(5, MOVED),
    ),
    "a guest goes on that runs nowhere else": (
        RUNS,
        *CLAIMED,
        Left("a", "vm-a", 1),
        Resumed("a", "vm-a", 1, by_libvirt=True),
        StillRuns("a", "vm-a", 1, 10 * HELD_WITHIN_S),
    ),
}


@pytest.mark.parametrize("story", MOVES.values(), ids=MOVES.keys())
def test_judge_accepts_allowed_courses_of_a_migration(story: tuple[SimEvent, ...]) -> None:
    judge = Judge()
    for event in (*GOOD, *story):
        judge.take(event)


def test_judge_accepts_a_second_guest_only_after_a_false_confirmation() -> None:
    judge = Judge()
    for event in (*GOOD, RUNS, SaidOff("a", "boot-1", is_lie=True)):
        judge.take(event)
    only = Judge([single_runner])
    only.replay = judge.replay
    elsewhere = replace(RUNS, node="b", generation=2)
    only.take(elsewhere)
    with pytest.raises(Violation, match="single_runner"):
        only.take(replace(elsewhere, node="c", generation=3))


def test_an_operation_neither_vanishes_nor_opens_again() -> None:
    judge = Judge()
    for good in GOOD:
        judge.take(good)
    with pytest.raises(Violation, match="vanished"):
        judge.take(gone(3, OPERATION))
    judge.take(finished(3, 3))
    with pytest.raises(Violation, match="opened again"):
        judge.take(commit(4, OPERATION))


@pytest.mark.parametrize(
    ("bad", "complaint"),
    [
        pytest.param(audited(3, 3, "vm.create"), "0 x vm.create", id="once too often"),
        pytest.param(audited(3, 3, "vm.stop"), "nothing of it has changed", id="without a change"),
    ],
)
def test_an_audit_record_stands_for_a_change(bad: Committed, complaint: str) -> None:
    judge = Judge()
    for good in (*GOOD, audited(3, 3, "vm.stop", STOPPED)):
        judge.take(good)
    with pytest.raises(Violation, match=complaint):
        judge.take(replace(bad, history=(replace(bad.history[0], seq=4),)))


def test_judge_rejects_a_pause_that_nobody_asked_for() -> None:
    judge = Judge()
    for good in (*GOOD, RUNS):
        judge.take(good)
    with pytest.raises(Violation, match="pause_was_wanted"):
        judge.take(Left("a", "vm-a", 1))
    judge.take(commit(3, replace(VM, spec=replace(SPEC, power=Power.PAUSED))))
    judge.take(Pausing("a", "vm-a", 1))


def test_judge_rejects_two_answers_to_one_idempotency_key() -> None:
    judge = Judge()
    for good in (*GOOD, Acknowledged("op-a", "vm-a", "key"), Acknowledged("op-a", "vm-a", "key")):
        judge.take(good)
    only = Judge([key_is_used_once])
    only.replay = judge.replay
    with pytest.raises(Violation, match="key was answered"):
        only.take(Acknowledged("op-b", "vm-a", "key"))


@pytest.mark.parametrize("shown", [(), (("vm-a", 3),), (("vm-a", 2), ("vm-b", 2))])
def test_judge_rejects_a_list_that_mixes_revisions(shown: tuple[tuple[str, int], ...]) -> None:
    judge = Judge()
    for good in (*GOOD, commit(5, STOPPED), DeleteAsked("vm-a"), gone(7, VM)):
        judge.take(good)
    judge.take(Viewed(1, 0, ()))
    judge.take(Viewed(4, 0, (("vm-a", 2),)))
    judge.take(Viewed(6, 0, (("vm-a", 5),)))
    judge.take(Viewed(7, 0, ()))
    with pytest.raises(Violation, match="views_are_monotone"):
        judge.take(Viewed(4, 0, shown))


SEATS: dict[str, tuple[tuple[SimEvent, ...], str, bool]] = {
    "the destination's copy, before anything came": ((RUNS, *CLAIMED), "b", True),
    "the source's, once the guest runs elsewhere": (
        (RUNS, *CLAIMED, Left("a", "vm-a", 1), CAME, commit(5, MOVED)),
        "a",
        True,
    ),
    "one of two that stand still": (
        (RUNS, *CLAIMED, Left("a", "vm-a", 1), Left("b", "vm-a", 2)),
        "b",
        True,
    ),
    "the source's, while the guest is still coming": (
        (RUNS, *CLAIMED, Left("a", "vm-a", 1)),
        "a",
        False,
    ),
    "the destination's, once it runs there": (
        (RUNS, *CLAIMED, Left("a", "vm-a", 1), CAME),
        "b",
        False,
    ),
}


@pytest.mark.parametrize("case", SEATS.values(), ids=SEATS.keys())
def test_judge_rejects_erasing_the_last_copy(case: tuple[tuple[SimEvent, ...], str, bool]) -> None:
    story, node, allowed = case
    judge = Judge()
    for event in (*GOOD, *story):
        judge.take(event)
    only = Judge([last_copy_is_kept])
    only.replay = judge.replay
    erased = Erased(node, "vm-a", "vm-a-root.qcow2")
    if allowed:
        only.take(erased)
        return
    with pytest.raises(Violation, match="is nowhere else"):
        only.take(erased)


def test_an_acknowledged_operation_is_known() -> None:
    with pytest.raises(Violation, match="nowhere"):
        Judge().take(Acknowledged("op-a", "vm-a"))


def test_judge_accepts_a_stop_and_a_deletion_that_were_asked_for() -> None:
    judge = Judge()
    wanted = (
        *GOOD,
        RUNS,
        commit(3, STOPPED),
        Ended("a", "vm-a", 1, by_agent=True),
        DeleteAsked("vm-a"),
        commit(4, replace(STOPPED, deleting=True)),
        Erased("a", "vm-a"),
        gone(5, VM),
        finished(6, 3),
    )
    for event in wanted:
        judge.take(event)
    assert not judge.replay.vms
