"""Samples of the records of backups, as ``samples.py`` has them of all others."""

from __future__ import annotations

from msgspec import Struct

from shared.parts import schedules
from shared.parts.cluster import buckets
from shared.records import backups
from tests.worlds.samples.library import AT

BACKUP = backups.Backup(
    id="backup-1",
    at=AT,
    mode=backups.BackupMode.INCREMENTAL,
    why_full="the checkpoint was lost",
    disks=("root",),
    size_gib=20,
    quiesced=True,
    read_bytes=7,
    kept_bytes=5,
    took_s=3.5,
    plan="backup-plan-1",
    off_site=True,
    many_moments=True,
    judgement=backups.Judgement(
        verdict=backups.Verdict.UNUSUAL,
        reason="a disk was read in full",
        usual_read_bytes=2,
        usual_kept_bytes=1,
        holds=("backup-0",),
        until=AT,
        accepted=True,
    ),
    missing_disks=("vdx (extra.qcow2)",),
    verification=backups.Verification(
        at=AT, booted=True, problem="no console output", screenshot="backup-1.png"
    ),
)
BACKUPS: tuple[Struct, ...] = (
    backups.BackupSeries(
        id="vm-1.backup-target-1",
        vm="vm-1",
        vm_name="web-1",
        tenant="acme",
        target="backup-target-1",
        backups=(BACKUP,),
        base="backup-1",
        base_change=4,
        failure=backups.BackupFailure(at=AT, code="target_full", detail="it is full", count=2),
        expired=True,
        history=(backups.Increment(2, 1, 86400),),
        full_bytes=9,
    ),
    backups.Vault(
        id="vault-1",
        name="cellar",
        created_at=AT,
        address="10.0.0.9:8446",
        serial="1f",
        expires_at=AT,
        version="0.5.0",
        problem="it does not answer",
    ),
    backups.BackupTarget(
        id="backup-target-1",
        name="nightly",
        created_at=AT,
        vault="vault-1",
        url="/backup",
        free_bytes=9,
        problem="it is full",
        control_plane_at=AT,
        control_plane_newest_at=AT,
        control_plane_interval_s=720,
        disks=("sda",),
        copy=buckets.CopyState(
            place=buckets.BucketPlace(
                url="s3://acme/main", endpoint="https://s3.example.com", region="eu"
            ),
            since=AT,
            mib_per_s=20,
            allow_unprotected=True,
            revision="7",
            manifest_at=AT,
            pending_bytes=3,
            stored_bytes=11,
            compared_at=AT,
            protection=(
                buckets.Protection(
                    check="versioning", verdict=buckets.CheckResult.FAILED, detail="it is off"
                ),
            ),
            problems=("the key is refused",),
            findings=(buckets.CopyFinding(at=AT, detail="1 object was missing"),),
        ),
    ),
    backups.BackupPlan(
        id="backup-plan-1",
        name="gold",
        created_at=AT,
        description="all that matters",
        labels={"tier": "gold"},
        tenants=("acme",),
        targets=("backup-target-1",),
        schedule=schedules.Schedule(
            at=("02:30",),
            days=(schedules.Weekday.SUNDAY,),
            timezone="Europe/Berlin",
            window_min=60,
        ),
        keep=backups.Keep(last=1, daily=2, weekly=3, monthly=4),
        alarm_h=30,
        verify_days=7,
        boot=True,
        paused=True,
    ),
)
