"""Tests a restore's changes to a backup's records: new epoch, unused numbers, no VM located."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.cluster_backup.restoration import (
    Restoration,
    new_epoch,
)
from controlplane.commands.audit_chain import end_at
from controlplane.commands.node.drains import RequestDrain
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.vms import DeleteVm
from controlplane.store import keys
from shared.derived.states import VmAction
from shared.errors import RecordUnreadable
from shared.journals.backups import BackupClaim
from shared.journals.migration import Leftover, MigrationClaim, MigrationStage
from shared.model import (
    SCHEMA_LEVEL,
    AttemptState,
    Node,
    NodeState,
    OperationState,
    Power,
    Vm,
)
from shared.parts.audit import ChainEnd
from shared.parts.restores import ENTRIES_PER_S, NUMBERS_PER_S
from shared.records.admission import Admission, JoinToken
from shared.records.backups import BackupSeries
from shared.records.coordination import Applied
from shared.records.history_entries import AuditRecord, Event, FinishedOperation
from shared.records.idempotency import IdempotencyRecord
from shared.records.identity import LoginLink, Session
from shared.runtime.codec import pack, unpack
from tests.worlds.core.restoration import EPOCH, NOW, history_of, items_of, made
from tests.worlds.core.world import BORN, USER, CoreWorld
from tests.worlds.features.backed_up import CLUSTER


def vm_of(restoration: Restoration, vm_id: str) -> Vm:
    key = keys.key_of(Vm, vm_id)
    return unpack(next(put.value for put in restoration.puts if put.key == key), Vm)


def test_an_epoch_is_new_after_every_restore() -> None:
    assert new_epoch([1], NOW) == EPOCH
    assert new_epoch([1], NOW + timedelta(seconds=1)) == EPOCH + 1
    assert new_epoch([EPOCH], NOW) == EPOCH + 1
    assert new_epoch([1, EPOCH + 50], NOW) == EPOCH + 51


def test_a_vm_keeps_what_was_wanted_and_is_said_to_be_nowhere_for_sure() -> None:
    core = CoreWorld()
    vm_id = core.running()
    restored = vm_of(made(items_of(core)), vm_id)
    before = core.vm(vm_id)
    assert restored.spec == before.spec
    assert restored.status.attempt == before.status.attempt
    assert restored.status.node == core.node_id
    assert restored.status.unproven is not None
    assert restored.status.unproven.nodes == (core.node_id,)
    assert restored.status.observed_revision == 0


def test_numbers_that_were_given_out_since_the_backup_are_never_given_again() -> None:
    core = CoreWorld()
    vm_id = core.running()
    core.act(vm_id, VmAction.REBOOT)
    restored = vm_of(made(items_of(core)), vm_id)
    assert restored.status.generation == EPOCH * NUMBERS_PER_S
    assert restored.request is None
    assert restored.request_number == restored.status.answered_request == EPOCH * NUMBERS_PER_S
    again = vm_of(made(items_of(core), epoch=EPOCH + 1), vm_id)
    assert again.status.generation - restored.status.generation == NUMBERS_PER_S


def test_a_vm_that_may_have_run_has_run() -> None:
    core = CoreWorld()
    ran, (never, _) = core.running(), core.create("web-2")
    restoration = made(items_of(core))
    assert vm_of(restoration, ran).status.has_run is True
    assert vm_of(restoration, never).status.has_run is False


def test_a_move_is_given_up_and_both_of_its_nodes_may_have_the_vm() -> None:
    core = CoreWorld()
    vm_id, two = core.running(), core.join("n2")
    core.apply(
        RequestMigration(
            vm_id=vm_id, destination=two, steps=("admit",), no_return=frozenset(), by=USER
        )
    )
    vm = core.vm(vm_id)
    assert vm.status.migration is not None
    claim: MigrationClaim = replace(
        vm.status.migration,
        stage=MigrationStage.TRANSFER,
        destination=two,
        generation=2,
    )
    left = Leftover(node="node-3", generation=1, disks=("root",))
    core.state.put(replace(vm, status=replace(vm.status, migration=claim, leftovers=(left,))), 1000)
    restored = vm_of(made(items_of(core)), vm_id).status
    assert (restored.migration, restored.leftovers) == (None, ())
    assert restored.unproven is not None
    assert set(restored.unproven.nodes) == {core.node_id, two, "node-3"}


def test_a_backup_is_given_up_and_the_next_one_reads_everything() -> None:
    core = CoreWorld()
    backed_up, replaced, (restored, _) = core.running(), core.running("db"), core.create("web-2")
    for vm_id, claim in (
        (backed_up, BackupClaim(operation="op-1")),
        (replaced, BackupClaim(operation="op-3", restores=True)),
        (restored, BackupClaim(operation="op-2", restores=True)),
    ):
        vm = core.vm(vm_id)
        core.state.put(replace(vm, status=replace(vm.status, backup=claim)), 1)
    series = BackupSeries(
        id=f"{backed_up}.t", vm=backed_up, vm_name="web-1", target="t", base="backup-1"
    )
    restoration = made(items_of(core, series))

    assert vm_of(restoration, backed_up).status.backup is None
    assert vm_of(restoration, replaced).status.backup is None, "it still has its own disks"
    # Its disks are not whole, so it must not start from them.
    assert vm_of(restoration, restored).status.backup == BackupClaim(operation="", restores=True)
    key = keys.record_key(series)
    found = next(put.value for put in restoration.puts if put.key == key)
    assert unpack(found, BackupSeries).base == ""


def test_deletion_of_a_vm_continues_after_a_restore() -> None:
    core = CoreWorld()
    vm_id = core.running()
    core.apply(DeleteVm(vm_id=vm_id, by=USER))
    left = Leftover(node="node-3", generation=1, disks=("root",))
    vm = core.vm(vm_id)
    core.state.put(replace(vm, status=replace(vm.status, leftovers=(left,))), 1000)
    restored = vm_of(made(items_of(core)), vm_id)
    assert restored.deleting
    assert restored.status.leftovers == (left,)


def test_restore_ends_open_operations_with_an_error() -> None:
    core = CoreWorld()
    vm_id = core.running()
    _, create = core.create("web-2")
    core.act(vm_id, VmAction.STOP)
    core.apply(
        RequestDrain(
            node_id=core.node_id,
            reason="",
            skip=(),
            steps=("cordon",),
            no_return=frozenset(),
            by=USER,
        )
    )
    restoration = made(items_of(core))
    assert not any(put.key.startswith(f"{keys.STATE}operations/") for put in restoration.puts)
    ended = {
        entry.operation.id: entry.operation
        for entry in history_of(restoration, core.state.last_seq)
        if isinstance(entry, FinishedOperation)
    }
    assert set(ended) == set(core.state.operations)
    assert restoration.ended == 3
    assert ended[create].state is OperationState.FAILED
    assert all(each.error and each.error.code == "restored" for each in ended.values())
    assert vm_of(restoration, vm_id).spec.power is Power.STOPPED


def test_history_goes_on_where_nothing_of_before_can_be() -> None:
    core = CoreWorld()
    core.running()
    restoration = made(items_of(core))
    before, new = core.state.last_seq, history_of(restoration, core.state.last_seq)
    assert [entry.seq for entry in new] == list(
        range(EPOCH * ENTRIES_PER_S + 1, EPOCH * ENTRIES_PER_S + 1 + len(new))
    )
    assert restoration.mark.seq == new[-1].seq
    kept = [put for put in restoration.puts if put.key.startswith(keys.HISTORY)]
    assert len(kept) == before + len(new)
    event = next(entry for entry in new if isinstance(entry, Event))
    assert event.kind == "cluster.restored"
    assert event.data["backup_revision"] == "1.500"
    assert any(getattr(entry, "action", "") == "cluster.restore" for entry in new)


def test_nodes_are_not_heard_and_have_to_tell() -> None:
    core = CoreWorld()
    core.state.put(replace(core.state.nodes[core.node_id].record, helpers=1), core.state.revision)
    restoration = made(items_of(core), also_awaited=("n7", "n1", "n7"))
    nodes = {
        node.name: node
        for node in (unpack(p.value, Node) for p in restoration.puts if "/nodes/" in p.key)
    }
    assert set(nodes) == {"n1", "n7"}
    assert restoration.nodes == ("n1", "n7")
    assert nodes["n1"].id == core.node_id
    for node in nodes.values():
        assert node.state is NodeState.SILENT
        assert node.recovery.told != EPOCH
        assert node.helpers == 0


@pytest.mark.parametrize(("level", "restored"), [(1, 2), (2, 2), (SCHEMA_LEVEL, SCHEMA_LEVEL)])
def test_the_cluster_is_of_the_new_epoch_and_nobody_leads_it_who_lacks_what_holds_vms_back(
    level: int, restored: int
) -> None:
    items = items_of(CoreWorld())
    items[0] = (keys.CLUSTER, pack(replace(CLUSTER, schema_level=level)))
    cluster = made(items).cluster
    assert (cluster.epoch, cluster.schema_level) == (EPOCH, restored)
    assert cluster.restored is not None
    assert (cluster.restored.backup_at, cluster.restored.recovering) == (BORN, True)
    assert cluster.restored.as_of == ((1, 500) if level == SCHEMA_LEVEL else None)


def test_restore_keeps_other_records_and_unknown_keys() -> None:
    kept = IdempotencyRecord(
        id="k1", principal="admin", fingerprint="f", result="op-1", created_at=BORN
    )
    foreign = (f"{keys.ROOT}of-a-later-release", b"\xff")
    items = [*items_of(CoreWorld(), kept), foreign]
    puts = {put.key: put.value for put in made(items).puts}
    assert puts[keys.record_key(kept)] == pack(kept)
    assert puts[foreign[0]] == foreign[1]


def test_restore_keeps_revoked_admissions_and_drops_other_credentials() -> None:
    """Nodes have renewed since the backup: what it says of their certificates is old."""
    admitted = Admission(
        id="n1", address="10.0.0.1", approved=True, serials=("a1",), created_at=BORN
    )
    revoked = replace(admitted, id="n2", approved=False, serials=(), revoked_at=BORN)
    token = JoinToken(
        id="join-1", sha256="00", created_at=BORN, created_by="admin", expires_at=BORN
    )
    session = Session(
        id="session-1", secret="00", created_at=BORN, renewed_at=BORN, expires_at=BORN
    )
    link = LoginLink(
        id="login-link-1", credential="key-1", secret="00", created_at=BORN, expires_at=BORN
    )
    items = items_of(CoreWorld(), admitted, revoked, token, session, link)
    puts = {put.key for put in made(items).puts}
    assert keys.record_key(revoked) in puts
    assert not {keys.record_key(each) for each in (admitted, token, session, link)} & puts


def test_restore_drops_the_leader_key_and_replica_registrations() -> None:
    items = [*items_of(CoreWorld()), (keys.LEADER, b"x"), (keys.replica_key("r1"), b"x")]
    assert not any(
        put.key == keys.LEADER or put.key.startswith(keys.REPLICAS) for put in made(items).puts
    )


def test_a_record_that_does_not_decode_is_left_out_and_told_of() -> None:
    """An unreadable record cannot mark its VM as held back."""
    core = CoreWorld()
    vm_id = core.running()
    key = keys.key_of(Vm, vm_id)
    items = [(each, b"\xc1" if each == key else value) for each, value in items_of(core)]
    restoration = made(items)
    assert restoration.left_out == (key,)
    assert key not in {put.key for put in restoration.puts}


def test_restoring_a_backup_without_a_cluster_record_is_refused() -> None:
    with pytest.raises(RecordUnreadable):
        made(items_of(CoreWorld())[1:])


def test_an_attempt_stays_as_the_backup_has_it_until_its_node_has_told() -> None:
    core = CoreWorld()
    vm_id, _ = core.create()
    core.bind(vm_id)
    core.permit(vm_id)
    attempt = vm_of(made(items_of(core)), vm_id).status.attempt
    assert attempt is not None
    assert attempt.state is AttemptState.PERMITTED


def test_the_chain_of_audit_records_begins_again_and_names_its_old_end() -> None:
    end = ChainEnd(seq=7, number=3, link=b"old")
    core = CoreWorld()
    items = [item for item in items_of(core) if item[0] not in (keys.COMMIT_MARKER, keys.CLUSTER)]
    mark = (keys.COMMIT_MARKER, pack(Applied(group="group-1", seq=7, audit=end)))
    for level, chained in ((SCHEMA_LEVEL, True), (3, False)):
        cluster = (keys.CLUSTER, pack(replace(CLUSTER, schema_level=level)))
        restoration = made([*items, cluster, mark])
        (audit,) = (
            entry for entry in history_of(restoration, after=7) if isinstance(entry, AuditRecord)
        )
        assert restoration.mark.audit == (end_at(audit) if chained else None)
        assert (audit.number, audit.previous, audit.earlier) == (
            (1, 7, b"old") if chained else (0, 0, b"")
        )
