"""The ledger's files outlast lost leaders, damaged and full disks, and restores."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from controlplane.cluster_backup.file import BackupFile
from controlplane.cluster_backup.format import BackupWriter, Header
from controlplane.commands.transaction import Transaction
from controlplane.features.backups.reconcilers import archived_files
from controlplane.features.backups.reconcilers.archived_files import BackUpLedger
from controlplane.features.backups.reconcilers.own_backups import KEEP_ALL
from controlplane.features.ledger.checks import check_ledger
from controlplane.features.ledger.files import LedgerFolder, OwnFiles
from controlplane.ports.ledger import LedgerReader
from controlplane.reconcilers.cluster.history import ForgetHistory
from shared.errors import NotFound, Unavailable
from shared.messages.vault import ReadFile
from shared.parts.cluster.settings import LedgerSettings
from shared.parts.restores import Restored
from shared.records.history_entries import Event
from shared.records.ledger import moment_of
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import BORN
from tests.worlds.features.ledger_world import HOUR, LedgerWorld, Replica, at, day
from tests.worlds.features.own_backups import OwnBackups


@pytest.fixture
async def world():
    """A VM runs, and the leader ``a`` has closed three days."""
    world = LedgerWorld()
    await world.lead(world.a)
    world.vm_id = world.running()
    world.first_head = world.a.ledger.head()
    world.go_to(66)
    await world.lead(world.a)
    await world.copy_and_trim()
    assert list(world.a.files.files) == [day(0), day(1), day(2)]
    return world


def findings(replica):
    context = SimpleNamespace(
        state=replica.world.state, ports={LedgerReader: replica.ledger}, replica="a"
    )
    return [issue.code for issue in check_ledger(context, replica.world.clock.now())]


async def test_the_others_make_the_files_of_a_leader_that_is_lost_with_its_disk(world):
    lost = world.a.files.files
    world.lose_disk("a")
    await world.b.keep.reconcile()

    assert world.b.files.files == lost


async def test_a_replica_without_history_takes_missing_and_damaged_files_from_a_peer(world):
    for name in "bc":
        world.lose_disk(name)
    await world.a.history.forget(moment_of(at(100)), below=world.state.last_seq)
    await world.b.keep.reconcile()
    assert world.b.files.files == world.a.files.files

    world.b.files.files[day(1)] = world.b.files.files[day(1)][:-1] + b"?"
    world.b.files.files[day(0)] = world.b.files.files[day(2)]
    world.go_to(66 + 24.1)
    await world.b.keep.reconcile()

    assert world.b.files.files == world.a.files.files


async def test_a_day_is_missing_only_if_every_replica_has_said_that_it_lacks_it(world):
    for name in "bc":
        world.lose_disk(name)
    await world.a.history.forget(moment_of(at(100)), below=world.a.ledger.head().seq + 1)
    kept = world.a.files.files.pop(day(0))
    world.c.answers = False
    with pytest.raises(Unavailable, match="cannot be read now") as refusal:
        await world.a.days()
    assert "c does not answer" not in str(refusal.value)
    assert findings(world.a) == []

    world.c.answers = True
    assert [each.is_missing for each in await world.a.days()] == [True, False, False, False]
    assert await world.a.gaps() == [(at(0), at(12))]
    assert findings(world.a) == ["ledger_days_missing"]

    world.c.files.files[day(0)] = kept
    await world.a.keep.reconcile()
    assert (await world.a.gaps(), findings(world.a)) == ([], [])


async def test_a_full_disk_leaves_no_gap_and_history_waits_for_the_files(world):
    for each in (world.b, world.c):
        each.is_up = False
    world.a.files.is_full = True
    world.stop(world.vm_id)
    stopped = world.state.last_seq
    world.go_to(66 + 31 * 24)
    await world.lead(world.a)
    await world.copy_and_trim()
    forget = ForgetHistory(world.state, world.a.history, world.clock, world.a.keep.filed_seq)
    await forget.reconcile()
    assert (world.closed(), len(world.a.files.files)) == (day(33), 3)
    assert (await world.a.history.reach()).first < stopped
    assert findings(world.a) == ["ledger_unwritten"]

    world.a.restart()
    world.a.files.is_full = False
    await ForgetHistory(
        world.state, world.a.history, world.clock, world.a.keep.filed_seq
    ).reconcile()

    assert len(world.a.files.files) == 34
    assert (await world.a.history.reach()).first > stopped
    assert await world.a.seconds(world.vm_id) == ((66 + 31 * 24) * HOUR, 66 * HOUR, 0)


async def test_history_that_only_an_absent_replica_has_is_waited_for(world):
    await world.b.keep.reconcile()
    world.b.is_up = world.c.is_up = False
    world.go_to(70)
    world.stop(world.vm_id)
    world.create("other")
    await world.copy_and_trim()
    world.a.is_up, world.b.is_up = False, True
    world.go_to(100)
    await world.lead(world.b)
    assert world.closed() == day(2)
    assert (await world.b.gaps())[0][0] == at(66)

    world.a.is_up = True
    await world.lead(world.b)

    assert (world.closed(), await world.b.gaps()) == (day(3), [])
    assert await world.b.seconds(world.vm_id) == (100 * HOUR, 70 * HOUR, 0)


async def test_the_ledger_goes_on_when_all_replicas_have_lost_their_disks(world):
    for name in "abc":
        world.lose_disk(name)
    world.go_to(70)
    await world.lead(world.a)
    world.go_to(70 + 9 * 24)
    assert "ledger_behind" in findings(world.a)
    await world.lead(world.a)

    assert world.closed() == day(11)
    assert (await world.b.gaps())[-1] == (at(60), at(70))
    assert await world.b.seconds(world.vm_id) == (9 * 24 * HOUR, 9 * 24 * HOUR, 0)


def restore(world, backup_hours):
    """Go back to the ledger's first record, as ``cluster restore`` does."""
    state, backup_at, now = world.state, moment_of(at(backup_hours)), world.clock.now()
    restored = Restored(backup_at=backup_at, at=now, recovering=False)
    state.put(replace(state.cluster(), epoch=2, restored=restored), state.revision)
    state.put(world.first_head, state.revision)
    data = {"backup_at": backup_at.isoformat()}
    state.put_history(
        Event(seq=10**9, id="e", kind="cluster.restored", object="c", at=now, by="x", data=data)
    )
    for replica in world.replicas.values():
        replica.restart()


async def test_a_day_that_was_closed_again_is_replaced_only_on_all_replicas_at_once(world):
    originals = dict(world.a.files.files)
    for name in "abc":
        world.lose_disk(name)
    world.go_to(70)
    restore(world, backup_hours=1)
    for hours in (70, 70 + 7 * 24):
        world.go_to(hours)
        await world.lead(world.a)
    await world.copy_and_trim()
    again = dict(world.a.files.files)
    assert all(again[closed] != data for closed, data in originals.items())

    async def copy_to(*replicas):
        for replica in replicas:
            replica.files.files |= originals
            replica.restart()
        for replica in replicas:
            await replica.keep.reconcile()

    await world.b.keep.reconcile()
    await copy_to(world.a)
    assert world.a.files.files == again

    await copy_to(*world.replicas.values())
    assert world.a.files.files == again | originals
    assert [closed.gaps for closed in (await world.a.days())[:3]] == [(), (), ()]
    assert world.a.ledger.faults().missing == (day(2),)


async def test_days_that_were_closed_after_the_backup_stay_as_they_are(world):
    before = dict(world.a.files.files)
    world.go_to(80)
    restore(world, backup_hours=1)
    await world.lead(world.b)
    world.go_to(90)
    await world.lead(world.b)

    assert {each: world.b.files.files[each] for each in before} == before
    assert (world.closed(), await world.c.gaps()) == (day(3), [(at(66), at(80))])


async def test_a_file_that_a_restored_cluster_has_closed_again_is_set_aside(world, tmp_path):
    away = Replica(world, "a", LedgerFolder(tmp_path))
    await away.keep.reconcile()
    backup = await world.a.history.segment(0, world.a.ledger.head().seq, 1000)
    for name in "abc":
        world.lose_disk(name)
    await world.b.history.append([entry for entry in backup if not is_late(entry)])
    world.state.history.clear()
    world.go_to(80)
    restore(world, backup_hours=1)
    await world.lead(world.b)
    world.go_to(86)
    await world.lead(world.b)
    assert await world.b.gaps() == [
        (at(h), at(e)) for h, e in ((1, 12), (12, 36), (36, 60), (60, 80))
    ]

    away.restart()
    await away.keep.reconcile()

    assert len(list(tmp_path.glob("*.replaced"))) == 3
    assert {each: away.files.read(each) for each in away.files.days()} == world.b.files.files


async def test_a_file_that_cannot_be_read_is_not_overwritten(world, tmp_path, monkeypatch):
    first = min(world.a.files.files)
    (folder := LedgerFolder(tmp_path)).write(first, b"original")
    monkeypatch.setattr(folder, "read", Mock(side_effect=PermissionError()))

    OwnFiles(folder).put(OwnFiles(world.a.files).get(first))

    assert [path.read_bytes() for path in tmp_path.glob("*.replaced")] == [b"original"]
    assert LedgerFolder(tmp_path).read(first) == world.a.files.read(first)


def is_late(entry):
    return getattr(entry, "at", BORN) > moment_of(at(1))


async def test_old_files_go_by_the_newest_closed_day(world):
    kept = replace(world.state.cluster(), ledger=LedgerSettings(keep_days=62))
    world.state.put(kept, world.state.revision)
    world.go_to(66 + 70 * 24)
    await world.a.keep.reconcile()
    assert day(0) in world.a.files.files

    await world.lead(world.a)
    await world.a.keep.reconcile()

    assert (min(world.a.files.files), max(world.a.files.files)) == (day(11), day(72))
    assert (world.a.ledger.begun_at().date(), await world.a.gaps()) == (day(11), [])


async def test_a_backup_has_files_of_any_size_beside_the_keys(tmp_path):
    writing, files = BackupWriter(), [(day(0), bytes(range(256)) * 20_000), (day(1), b"small")]
    header = Header(
        cluster="c", cell="c", epoch=1, revision=1, schema_level=5, release="0.6.0", made_at=BORN
    )
    pieces = [writing.header(header), writing.key("/novacron/x", b"y")]
    pieces += [writing.ledger_file(*each) for each in files]
    (tmp_path / "backup").write_bytes(b"".join([*pieces, writing.end()]))
    backup = BackupFile(tmp_path / "backup")

    assert (backup.keys(), list(backup.ledger_files())) == ([("/novacron/x", b"y")], files)


async def test_a_refused_command_leaves_nothing_in_the_note(world):
    transaction = Transaction(world.state, world.ids, world.clock.now())
    savepoint = transaction.savepoint()
    transaction.order_note(begins=True)
    transaction.rollback(savepoint)

    assert not transaction.prepare(world.state.last_seq)


async def with_a_target():
    """Return backups whose vault has what was sent to it, and the parts of a term."""
    backups = OwnBackups()
    await backups.plan("used")

    def lacks(request):
        is_missing = isinstance(request, ReadFile) and request.kind not in backups.kinds()
        return NotFound(request.name) if is_missing else None

    backups.vault.refuses = lacks
    return backups, term_parts(state=backups.world.state, vaults=backups.vault)


async def test_each_day_reaches_a_target_once_and_none_is_passed_over(world):
    backups, term = await with_a_target()

    async def sent_by(replica):
        await BackUpLedger(term, replica.ledger).reconcile()
        return [(request.name, request.data) for request in backups.sent()]

    for name in "bc":
        world.lose_disk(name)
    world.b.files.files[day(2)] = world.a.files.files[day(2)]
    world.a.answers = False
    assert await sent_by(world.b) == []

    world.a.answers = True
    days = [(f"{closed}.ledger", data) for closed, data in world.a.files.files.items()]
    assert await sent_by(world.b) == days
    assert await sent_by(world.a) == days


@pytest.mark.parametrize("is_new_term", [False, True])
async def test_a_day_that_only_an_absent_replica_had_is_sent_later(world, monkeypatch, is_new_term):
    monkeypatch.setattr(archived_files, "CHECKS_PER_PASS", 1)
    backups, term = await with_a_target()
    for name in "bc":
        world.lose_disk(name)
    world.b.files.files |= {day(number): world.a.files.files[day(number)] for number in (1, 2)}
    world.a.is_up = False
    loop = BackUpLedger(term, world.b.ledger)
    await loop.reconcile()
    assert len(backups.sent()) == 2

    world.a.is_up = True
    await world.b.keep.reconcile()
    if is_new_term:
        loop = BackUpLedger(term, world.a.ledger)
        await loop.reconcile()
        assert len(backups.sent()) == 2
    await loop.reconcile()
    assert [file.name for file in backups.sent()] == [f"{day(n)}.ledger" for n in (1, 2, 0)]
    assert backups.sent()[-1].keep == KEEP_ALL

    asked = len(backups.vault.asked)
    await loop.reconcile()
    assert len(backups.vault.asked) == asked + 1
