"""Opens whole what released versions stored: etcd, backups, and the files of each process."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
import random
import re
import shutil
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest

from agent.append_log import FileLog
from agent.fence import Fence
from agent.kvm.state import probe_file, read_finding
from agent.storage.image_state import DownloadStateFiles
from controlplane.admin.cell_files import CellFiles
from controlplane.cli.core.context import load_config
from controlplane.cluster_backup.file import BackupFile
from controlplane.cluster_backup.restoration import make_restoration, new_epoch
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.ledger.day_file import decoded
from controlplane.features.ledger.files import LedgerFolder
from controlplane.images.files import ImageFolder
from controlplane.services.schemas.cluster_views import ClusterView
from controlplane.state.record_kinds import RESOURCES
from controlplane.store import keys
from controlplane.store.audit_archive import AuditArchive
from controlplane.store.history import History
from controlplane.telemetry.cpu_week import WeekFiles
from controlplane.telemetry.point_files import PointFolder
from controlplane.telemetry.quarter_hours import cpus_in, keys_of
from shared.model import SCHEMA_LEVEL, Vm
from shared.records.admission import JoinToken
from shared.records.backups import BackupSeries
from shared.records.identity import Preferences, Share
from shared.records.ledger import LEDGER, LedgerHead
from shared.records.standbys import StandbySeries
from shared.runtime.clock import SystemClock
from shared.runtime.codec import unpack
from shared.runtime.executor import inline
from shared.runtime.ids import IdSource, new_cell
from standalone.cell import read_record
from tests import previous_release
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.feature_samples import DECLARED
from tests.integration.file_samples import FINDING, LOGINS, QUARTER, layout_in, mounts_in
from tests.integration.replica_api import BASE, Api, until
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.integration.store_release import IMAGE, PASSWORD, replica_settings
from tests.integration.world import LONG_LEASE
from tests.sim.previous import load
from tests.stored_releases import (
    MEMBER_PORT,
    RECEIVER_PORT,
    VAULT_PORT,
    refusing,
    releases_since,
    unpack_stored,
)
from tests.worlds.cli.terraform import Instance, Run
from tests.worlds.core.metrics_history import NOON, Recorded
from tests.worlds.integration.stored_records import fill, items
from tests.worlds.integration.terraform import environment
from tests.worlds.shared.released_samples import is_part_of, plain

# By release: the schema level, and the names of the VMs that were there.
LEVELS = {"0.3.0": 2, "0.4.0": 3, "0.5.0": 4, "0.6.0": 5, "0.7.0": 6}
VMS = {
    "0.3.0": {"web-1", "web-2"},
    "0.4.0": {"web-1", "web-2", "seeded"},
    "0.5.0": {"web-1", "web-2"},
    "0.6.0": {"web-1", "web-2"},
    "0.7.0": {"web-1", "web-2", "locked", "declared", "workers"},
}
# The names of each release's objects, by their path in the API.
_OF_0_6 = {
    "networks": {"lan", "app"},
    "images": {"empty", "tiny"},
    "volumes": {"orders"},
    "flavors": {"small"},
    "templates": {"web"},
    "ssh-keys": {"ops"},
    "tenants": {"default", "shop"},
    "users": {"ada"},
    "service-accounts": {"ci"},
    "placement-rules": {"small"},
    "alert-routes": {"chat"},
    "vaults": {"v1"},
    "backup-targets": {"nightly"},
    "backup-plans": {"gold"},
    "price-lists": {"later"},
    "identity-providers": {"company"},
    "webhooks": {"cmdb"},
    "event-sinks": {"logs"},
    "standbys": {"web"},
    "import-sources": {"old"},
    "imports": {"shop"},
}
_OF_0_7 = _OF_0_6 | {
    "networks": {"lan", "app", "public"},
    "images": {"empty", "tiny", "shop"},
    "templates": {"web", "worker"},
    "security-groups": {"default", "web"},
    "routers": {"edge"},
    "floating-ips": {"203.0.113.21"},
    "load-balancers": {"front"},
    "vm-groups": {"workers"},
    "schedules": {"office"},
    "pools": {"default", "fast"},
    "cells": {"berlin", "rome"},
    "clouds": {"amazon"},
    "admission-rules": {"small"},
    "event-rules": {"rescue"},
}
NAMES = {"0.6.0": _OF_0_6, "0.7.0": _OF_0_7}
# The stored cluster has none of these kinds; ``tests/data/samples`` has them.
ONLY_IN_SAMPLES = {"Admission", "Alert", "DeadLetters", "Dismissals", "Guesses", "LogOut"}
since_0_6 = pytest.mark.parametrize("release", releases_since("0.6.0"))


@pytest.fixture(params=releases_since("0.3.0"))
def release(request):
    return request.param


@pytest.fixture
def stored(release, tmp_path):
    return unpack_stored(release, tmp_path)


def every_item(stored):
    """Return the records of the cluster, and those of its member cell."""
    member = stored / "member"
    return items(stored) + (items(member) + items(member, "invited") if member.exists() else [])


def names_of(vms):
    """Return the names of VMs; that of a group's member ends with random letters."""
    return {re.sub("^workers-.*", "workers", vm.name) for vm in vms}


def vms_of(records):
    return [
        unpack(value, Vm)
        for key, value in records
        if keys.holds_record(key) and keys.record_kind(key) is Vm
    ]


@pytest.mark.etcd
async def test_a_replica_leads_what_etcd_of_an_older_release_has(stored, release) -> None:
    with (
        refusing(VAULT_PORT, RECEIVER_PORT, MEMBER_PORT),
        EtcdCluster() as etcd,
        Cell(etcd.endpoints, found=stored / "cell") as cell,
    ):
        await fill(etcd.endpoints, items(stored), revision_seen(stored))
        replica = ReplicaProcess(cell, "r2", LONG_LEASE | replica_settings())
        replica.data_dir.mkdir()
        shutil.copy(stored / "history.sqlite", replica.data_dir)
        for folder in ("ledger", "images", "ovn"):
            if (stored / folder).exists():
                shutil.copytree(stored / folder, replica.data_dir / folder)
        with replica:
            async with Api(replica.api_url, cell, cell.token) as api:
                cluster = await api.get(ClusterView, "/cluster")
                level = LEVELS[release]
                assert cluster.schema_level == level
                assert cluster.upgrade_pending == (level < SCHEMA_LEVEL)
                assert names_of(await api.vms()) == VMS[release]
                assert {node.name for node in await api.nodes()} == {"n1", "n2"}
                events = await api.send("GET", f"{BASE}/events", kind="vm.deleted")
                assert len(events.json()["items"]) == 1
                await (check_objects if level >= STORAGE_LEVEL else check_library)(api, release)
                if (stored / "ovn").exists():
                    await check_ovn(replica)
                if (stored / "terraform").exists():
                    login = environment(cell.files.ca_file, cell.token, replica.api_url)
                    await asyncio.to_thread(check_terraform, stored / "terraform", login)
        assert " aside" not in replica.log_text()
        assert "Traceback" not in replica.log_text()


async def check_library(api, release) -> None:
    for kind in ("networks", "volumes", "flavors", "templates", "ssh-keys", "images"):
        found = await api.send("GET", f"{BASE}/{kind}")
        assert len(found.json()["items"]) == (release != "0.3.0"), kind


async def check_objects(api, release) -> None:
    for kind, names in NAMES[release].items():
        found = (await api.send("GET", f"{BASE}/{kind}")).json()
        assert {item["name"] for item in found["items"]} == names, (release, kind)
    # The password's hash is still understood.
    login = await api.send("POST", f"{BASE}/sessions", {"user": "ada", "password": PASSWORD})
    assert login.is_success, login.text


def revision_seen(stored) -> int:
    """Return a revision that is no older than those in Terraform's state."""
    has_state = (stored / "terraform").exists()
    return BackupFile(stored / "cell.backup").check().header.revision if has_state else 0


def check_terraform(directory, login) -> None:
    """Check that the provider plans no change for the stored state."""
    run = Run(login | {"HOME": str(directory), "TF_DATA_DIR": str(directory)})
    resources = json.loads((directory / "cluster.json").read_text())["resources"]
    assert len(resources) == len(DECLARED)
    for resource in resources:
        kind, (saved,) = resource["type"].removeprefix("novacron_"), resource["instances"]
        config = {name.removeprefix(f"{kind}_"): value for name, value in DECLARED[kind].items()}
        instance = Instance(run, kind, **config)
        instance.state = instance.type.upgraded(json.dumps(saved["attributes"]).encode())
        instance.private = base64.b64decode(saved["private"])
        assert instance.is_unchanged(), kind
    run.provider.cluster.transport.close()


async def check_ovn(replica) -> None:
    """Check that the leader serves overlay networks from the stored south database."""

    async def serves() -> bool:
        return "OVN's databases: serving" in replica.log_text()

    await until(serves, "OVN's databases")
    assert "southbound database starts empty" not in replica.log_text()


def test_a_backup_is_read_and_restored_whole(stored, release) -> None:
    backup = BackupFile(stored / "cell.backup")
    summary = backup.check()
    now = datetime.now(UTC)
    ids = IdSource(new_cell(random.Random(1)), SystemClock(), random.Random(1))
    restoration = make_restoration(summary.header, backup.keys(), new_epoch((1,), now), now, ids)
    assert restoration.left_out == ()
    assert (restoration.vms, len(restoration.nodes)) == (len(VMS[release]), 2)
    written = vms_of((put.key, put.value) for put in restoration.puts)
    assert names_of(written) == VMS[release]
    assert sum(map(len, backup.history())) > 20


async def test_a_replicas_history_has_every_entry(stored) -> None:
    path = stored / "history.sqlite"
    with closing(sqlite3.connect(path)) as database:
        bodies = database.execute("SELECT body FROM history").fetchall()
    assert len(bodies) > 20
    history = History(path, inline)
    try:
        reach = await history.reach()
        assert (reach.first, reach.last) == (1, len(bodies))
        assert len(await history.segment(0, reach.last, 1000)) == len(bodies)
    finally:
        await history.close()


def test_an_agent_remembers_what_it_has_used_up(stored) -> None:
    with closing(FileLog(stored / "agent" / "fence")) as log:
        fence = Fence(log, inline)
    assert fence.term.epoch == 1
    used = {vm.name: fence.facts(vm.id).used_generation for vm in vms_of(items(stored))}
    # The node's agent has started the first, and was the source or destination of its migration.
    assert used["web-1"] >= 1


def test_a_cells_directory_is_gone_on_with(stored) -> None:
    before = {p: p.read_bytes() for p in (stored / "cell").rglob("*") if p.is_file()}
    files = CellFiles(stored / "cell", SystemClock(), random.SystemRandom())
    cell = msgspec.json.decode(before[stored / "cell" / "cluster.json"])["cell"]
    assert files.ensure_cell().cell == cell
    files.add_replica("r2", "127.0.0.1")
    files.add_node("n3", "127.0.0.1")
    assert {p: p.read_bytes() for p in before} == before


def test_the_archive_of_audit_records_is_whole(stored, release) -> None:
    archive = AuditArchive(stored / "audit")
    if release in ("0.3.0", "0.4.0"):
        assert archive.last_seq() == 0
        return
    page = archive.page(0)
    assert page.faults == ()
    assert "vm.delete" in {record.action for record in page.records}


def test_no_field_of_a_stored_record_is_lost(stored) -> None:
    records = [(key, value) for key, value in every_item(stored) if keys.holds_record(key)]
    assert len(records) > 5
    for key, value in records:
        read = unpack(value, keys.record_kind(key))
        assert is_part_of(msgspec.msgpack.decode(value), plain(read)), key


@since_0_6
def test_the_archive_has_a_record_of_every_resource_kind(stored, release) -> None:
    kinds = {keys.record_kind(key) for key, _ in items(stored) if keys.holds_record(key)}
    words = {f"{RESOURCES[kind]}s" for kind in kinds & RESOURCES.keys()}
    assert words == {*NAMES[release], "silences"}
    assert kinds >= {StandbySeries, BackupSeries, LedgerHead, JoinToken, Preferences, Share}


def test_the_newest_archive_has_a_record_of_every_kind_that_its_release_knows(tmp_path) -> None:
    found = every_item(unpack_stored(previous_release.VERSION, tmp_path))
    stored = {keys.record_kind(key).__name__ for key, _ in found if keys.holds_record(key)}
    known = load("controlplane.record_kinds")
    assert {kind.__name__ for kind in (*known.OTHERS, *known.RESOURCES)} - stored <= ONLY_IN_SAMPLES


@since_0_6
def test_the_ledger_in_files_and_in_the_backup_ends_at_the_recorded_digest(stored) -> None:
    head = unpack(dict(items(stored))[keys.key_of(LedgerHead, LEDGER)], LedgerHead)
    files = chained_days(stored / "ledger")
    assert len(files) >= 2
    assert (files[-1].day, files[-1].digest) == (head.day, head.digest)
    in_backup = BackupFile(stored / "cell.backup").ledger_files()
    assert [decoded(day, data) for day, data in in_backup] == files


@since_0_6
def test_the_ledger_has_the_seconds_of_a_vm(stored) -> None:
    days = [file.replayed_day().day for file in chained_days(stored / "ledger-days")]
    lines = [line for day in days for line in day.lines]
    assert {(line.holding.name, *line.holding.disk_gib.items()) for line in lines} == {
        ("web-1", ("default", 10))
    }
    hours = [
        (sum(x.held_s for x in day.lines) / 3600, sum(x.run_s for x in day.lines) / 3600)
        for day in days
    ]
    assert hours == [(11, 10), (24, 3)]
    assert all(day.room and not day.gaps for day in days)


def chained_days(path):
    """Return a folder's files; each matches its digest and names that of the day before."""
    folder, files = LedgerFolder(path), []
    for day in sorted(folder.days()):
        file = decoded(day, folder.read(day))
        assert file.replayed_day().day.day == day
        assert file.previous == (files[-1].digest if files else b"")
        files.append(file)
    return files


@since_0_6
async def test_usage_history_has_its_minutes_and_quarter_hours(stored) -> None:
    recorded = Recorded(PointFolder(stored / "metrics"), NOON + timedelta(days=2, hours=1))
    assert await recorded.cpu(NOON, 15) == {"01 12:00": 20.0, "01 12:15": 56.9, "03 12:00": 90.0}
    minutes = await recorded.cpu(NOON + timedelta(days=2), 1)
    assert minutes == {f"03 12:0{minute}": 90.0 for minute in range(4)}


@since_0_6
async def test_the_week_of_cpu_use_has_its_quarter_hour(stored) -> None:
    files = WeekFiles(PointFolder(stored / "cpu-week"), inline)
    assert await files.totals(QUARTER.quarter + 1) == (QUARTER,)
    rows = await files.rows(QUARTER.quarter)
    assert cpus_in(keys_of(("vm-1", "vm-2")), [rows]).tolist() == [0.25, 1.25]


@since_0_6
def test_replica_and_agent_know_the_content_of_an_image(stored) -> None:
    folder = ImageFolder(stored / "images")
    (image_id,) = (
        stored_id for stored_id in folder.ids() if folder.read(stored_id, 0, 256) == IMAGE[:256]
    )
    assert folder.read(image_id, 0, 2 * len(IMAGE)) == IMAGE
    assert folder.digests(image_id) == hashlib.sha256(IMAGE).digest()
    (state,) = DownloadStateFiles(stored / "agent" / "images").read()
    assert (state.image, state.size_bytes, state.missing()) == (image_id, len(IMAGE), None)
    assert state.digests == folder.digests(image_id)


@since_0_6
def test_an_agent_remembers_its_kvm_probe_and_mounted_pools(stored) -> None:
    assert read_finding(probe_file(stored / "agent"), "boot-1") == FINDING
    # A further pool makes the agent write all that it has read.
    mounts_in(stored / "agent").check(None, "fast", Path("/usr"))
    written = msgspec.json.decode((stored / "agent" / "pools.json").read_bytes())
    assert written == {"default": "/var/lib", "fast": "/usr"}


@since_0_6
def test_the_command_reads_its_logins_and_the_record_of_up(stored, release) -> None:
    assert load_config(stored / "cli" / "config.toml") == LOGINS
    record = read_record(layout_in(stored / "up"))
    assert (record.version, record.name, record.url) == (release, "n1", "https://127.0.0.1:9443")
