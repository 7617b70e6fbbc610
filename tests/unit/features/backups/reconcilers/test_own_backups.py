"""The control plane's own backups in targets: daily, after changes, and what they may displace."""

from __future__ import annotations

import contextlib
from datetime import timedelta
from pathlib import Path

import pytest

from controlplane.cluster_backup.file import BackupFile
from controlplane.commands.guard.holds import Hold, HoldCause
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.backups.reconcilers.own_backups import KEEP_ALL, retention_of
from shared.errors import StoreUnavailable
from shared.messages.vault import FileRetention, VaultRequest
from shared.records.backups import BackupTarget
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.identity import ApiKey
from tests.worlds.api.world import BORN
from tests.worlds.features.backup_world import is_away
from tests.worlds.features.own_backups import OwnBackups

ENCRYPTED = b"the CAs' keys, encrypted"
DAILY, RECENT = "control-plane", "control-plane-recent"
DAY = timedelta(days=1)


@pytest.fixture
async def it() -> OwnBackups:
    backups = OwnBackups()
    await backups.plan("used")
    backups.elect()
    return backups


async def test_each_used_target_gets_one_a_day_that_can_be_restored(
    it: OwnBackups, tmp_path: Path
) -> None:
    (tmp_path / "keys.cms").write_bytes(ENCRYPTED)
    it.elect(tmp_path / "keys.cms")
    await it.run(2)
    records, keys = it.sent()
    assert (records.target, records.kind) == (it.target().id, DAILY)
    assert (keys.target, keys.kind, keys.data) == (it.target().id, "keys", ENCRYPTED)
    file = tmp_path / records.name
    file.write_bytes(records.data)
    assert BackupFile(file).check().header.made_at == it.target().control_plane_at

    it.change()
    await it.run(15)
    it.world.clock.at += DAY - timedelta(minutes=15)
    await it.run()
    assert it.kinds() == [DAILY, "keys", RECENT, "keys-recent", DAILY, "keys"]


async def test_an_idle_cluster_gets_only_the_daily_backup(it: OwnBackups) -> None:
    await it.run(25 * 60)
    assert it.kinds() == [DAILY, DAILY]


@pytest.mark.parametrize("quiet_min", [0, 5, 11, 12, 40])
@pytest.mark.parametrize("new_leader", [False, True])
@pytest.mark.parametrize("level", [REVIEW_LEVEL - 1, REVIEW_LEVEL])
async def test_a_change_is_backed_up_once_within_13_minutes(
    it: OwnBackups, quiet_min: int, new_leader: bool, level: int
) -> None:
    it.set_cluster(schema_level=level)
    await it.run(1 + quiet_min)
    it.change()
    if new_leader:
        it.elect()
    await it.run(13)
    assert it.kinds() == [DAILY, RECENT]
    await it.run(60)
    assert it.kinds() == [DAILY, RECENT]
    assert (it.target().control_plane_newest_at is not None) == (level == REVIEW_LEVEL)


def revoke_key(it: OwnBackups) -> None:
    it.world.state.put(it.world.key("key-stolen"), it.world.state.revision)
    it.world.state.remove(ApiKey, "key-stolen")


async def test_a_revocation_is_backed_up_at_the_next_pass(it: OwnBackups) -> None:
    await it.run()
    revoke_key(it)
    await it.run()
    assert it.kinds() == [DAILY, RECENT]
    it.change()
    await it.run(5)
    assert it.kinds() == [DAILY, RECENT]


async def test_endless_revocations_cause_three_backups_and_then_one_in_each_interval(
    it: OwnBackups,
) -> None:
    await it.run()
    minutes = []
    for minute in range(40):
        before = len(it.sent())
        revoke_key(it)
        await it.run()
        minutes += [minute] * (len(it.sent()) - before)
    assert minutes == [0, 1, 2, 12, 24, 36]


async def test_a_tenant_key_counts_as_backed_up_by_the_backup_that_begins_after_it(
    it: OwnBackups,
) -> None:
    at = it.world.clock.now()
    key = TenantKey(id="disk-key-1", tenant="default", created_at=at, updated_at=at, fingerprint="")

    def create_once(_: VaultRequest) -> None:
        if len(it.sent()) == 1:
            it.world.state.put(key, it.world.state.revision)

    it.vault.refuses = create_once
    for backed_up in (0, 1):
        await it.run()
        assert it.world.state.cluster().backed_up_keys == backed_up


async def test_a_change_during_a_backup_causes_another(it: OwnBackups) -> None:
    def change_once(_: VaultRequest) -> None:
        if len(it.sent()) == 1:
            it.change()

    it.vault.refuses = change_once
    await it.run(60)
    assert it.kinds() == [DAILY, RECENT]


@pytest.mark.parametrize(("takes_s", "interval_min"), [(0.1, 12), (5, 12), (12, 25), (36, 75)])
@pytest.mark.parametrize("new_leaders", [False, True])
async def test_backups_take_at_most_a_hundredth_of_the_leaders_time(
    it: OwnBackups, takes_s: float, interval_min: int, new_leaders: bool
) -> None:
    it.takes_s = takes_s
    for _ in range(300):
        it.change()
        if new_leaders:
            it.elect()
        await it.run()
    passed_s = (it.world.clock.at - BORN).total_seconds()
    assert (len(it.sent()) - 1) * takes_s <= passed_s / 100
    assert len(it.sent()) >= 300 // (interval_min + 1)
    seen = await it.world.call("GET cluster")
    assert round(seen["backup_interval_s"] / 60) == interval_min
    assert it.world.state.cluster().backed_up_at == it.target().control_plane_newest_at


@pytest.mark.parametrize("failing", ["target", "etcd"])
async def test_a_slow_failure_does_not_lengthen_the_interval(it: OwnBackups, failing: str) -> None:
    def time_out(request: VaultRequest) -> Exception | None:
        it.world.clock.at += timedelta(seconds=30)
        return is_away(request)

    if failing == "target":
        it.vault.refuses = time_out
    else:
        it.takes_s, it.failure = 30, StoreUnavailable("etcd does not respond")
    with contextlib.suppress(StoreUnavailable):
        await it.run()
    it.vault.refuses, it.takes_s, it.failure = lambda request: None, 0, None
    assert it.target().control_plane_newest_at is None

    await it.run(13)

    assert it.target().control_plane_newest_at is not None


async def test_a_target_that_fails_is_tried_again_and_the_other_is_not() -> None:
    it = OwnBackups()
    await it.plan("used", "away")
    it.elect()
    away = it.target("away").id
    it.vault.refuses = lambda request: is_away(request) if request.target == away else None
    await it.run(62)
    assert [file.kind for file in it.sent() if file.target != away] == [DAILY]
    assert [file.kind for file in it.sent() if file.target == away] == [DAILY, *[RECENT] * 4, DAILY]
    assert it.target("away").control_plane_newest_at is None


async def test_a_wrong_clock_makes_no_daily_backup_and_stops_none_later(it: OwnBackups) -> None:
    await it.run()
    it.doubts_clock = True
    it.world.clock.at += 40 * DAY
    it.change()
    await it.run()
    assert [(file.kind, file.keep) for file in it.sent()[1:]] == [(RECENT, KEEP_ALL)]

    it.doubts_clock = False
    await it.run()
    it.world.clock.at -= 38 * DAY
    it.elect()
    await it.run()
    assert it.kinds() == [DAILY, RECENT, DAILY, DAILY]
    assert it.world.state.cluster().backed_up_at < it.world.clock.at


async def test_without_the_file_of_keys_the_records_are_backed_up(
    it: OwnBackups, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    it.elect(tmp_path / "missing.cms")
    await it.run()
    assert it.kinds() == [DAILY]
    assert "missing.cms" in caplog.text


NOW = BORN.replace(year=2027, month=3, day=31, hour=12, minute=0, second=0)
RESTORED = Hold(HoldCause.RESTORE, NOW - 2 * DAY)
CLOCK = Hold(HoldCause.CLOCK, NOW)


@pytest.mark.parametrize(
    ("age_days", "holds", "is_daily", "keep", "retention"),
    [
        (30, [], True, 30, FileRetention(days=30)),
        (30, [], False, 1, FileRetention()),
        (29, [], True, KEEP_ALL, FileRetention(days=30, first_name="20270302T120000")),
        (29, [], False, KEEP_ALL, FileRetention(first_name="20270302T120000")),
        (90, [RESTORED], True, KEEP_ALL, FileRetention(days=30, first_name="20270329T120000")),
        (90, [RESTORED], False, KEEP_ALL, FileRetention(first_name="20270329T120000")),
        (10, [RESTORED], False, KEEP_ALL, FileRetention(first_name="20270329T120000")),
        (1, [RESTORED], False, KEEP_ALL, FileRetention(first_name="20270330T120000")),
        (90, [CLOCK], False, KEEP_ALL, None),
        (90, [RESTORED, CLOCK], True, KEEP_ALL, None),
    ],
)
def test_what_a_vault_is_told_to_retain(
    age_days: int, holds: list[Hold], is_daily: bool, keep: int, retention: FileRetention | None
) -> None:
    target = BackupTarget(id="t", name="t", created_at=NOW - age_days * DAY, vault="v", url="/b")
    assert retention_of(target, holds, NOW, is_daily=is_daily) == (keep, retention)
