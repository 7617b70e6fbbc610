"""A vault copies a target to a bucket beside its other work, and fetches it from there."""

from __future__ import annotations

import fcntl
import itertools
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from shared.errors import NotFound, NovacronError, Unavailable, ValidationFailed
from shared.messages.buckets import (
    AdoptFetched,
    BucketKey,
    CopiedBackups,
    CopyChecked,
    FetchCopy,
    FetchPlan,
    PollFetch,
    ReadCopy,
    SetCopy,
    StopCopy,
)
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    BackupsDeleted,
    DeleteBackups,
    EndJob,
    ForgetTarget,
    KeepFile,
    MakeTarget,
    ReadStatus,
    Stage,
    TargetAdopted,
    TargetMade,
    VaultJobState,
    VaultStatus,
)
from shared.parts.cluster.buckets import CopyState
from tests.source_tree import ROOT
from tests.vault.disks import MIB, are_equal, make_disk, opened, throttled, write
from tests.vault.saving import DISK_MIB, VM, order, restored, save
from tests.vault.vault_process import WORK_LIMIT_S, VaultProcess
from tests.worlds.vault.bucket_server import BucketServer, bucket_server
from vault.bucket.manifest import STAGING
from vault.engines import PYTHON

KEY = BucketKey(access_key_id="the-id", secret_access_key="the/secret+key")
NUMBERS = itertools.count(100)


class Site:
    """A new target, and an empty bucket."""

    def __init__(self, vault: VaultProcess, server: BucketServer, path: Path) -> None:
        self.vault, self.server, self.path = vault, server, path
        self.target = f"target-{next(NUMBERS)}"
        made = vault.call(MakeTarget(target=self.target, url=str(path)), TargetMade)
        self.passphrase, self.disk = made.passphrase, path.with_suffix(".qcow2")

    def copy(self, **options: Any) -> CopyChecked:
        request = SetCopy(target=self.target, vault="v1", place=self.server.place, key=KEY)
        return self.vault.call(replace(request, **options), CopyChecked)

    def back_up(self, backup: str, mib: int = 2) -> None:
        noise = self.path.with_suffix(".noise")
        noise.write_bytes(random.Random(backup).randbytes(mib * MIB))
        write(make_disk(self.disk, DISK_MIB), (0, 0, mib * 1024), source=noise)
        save(self.vault, order(backup, "vda", target=self.target), self.disk)

    def delete(self, backup: str) -> None:
        request = DeleteBackups(target=self.target, vm=VM, backups=(backup,))
        assert self.vault.call(request, BackupsDeleted).deleted == (backup,)

    def find(self) -> CopyState | None:
        states = self.vault.call(ReadStatus(), VaultStatus).targets
        return next(state.copy for state in states if state.target == self.target)

    def until(self, holds: Callable[[CopyState], object]) -> CopyState:
        deadline_s = time.monotonic() + WORK_LIMIT_S
        while (state := self.find()) is None or not holds(state):
            assert time.monotonic() < deadline_s, state
            time.sleep(0.05)
        return state

    def off_site(self) -> tuple[str, ...]:
        return self.vault.call(ReadCopy(target=self.target), CopiedBackups).backups.get(VM, ())

    def until_off_site(self, *backups: str) -> CopyState:
        self.until(lambda it: it.revision and it.pending_bytes == 0 and self.off_site() == backups)
        return self.until(bool)  # The round may have ended between the two calls.

    def fetch(self, to: Path) -> FetchCopy:
        place, work = self.server.place, f"fetch-{self.target}"
        return FetchCopy(work=work, place=place, key=KEY, passphrase=self.passphrase, to=str(to))

    def has_key(self) -> bool:
        files = (it for it in self.vault.state_dir.rglob(f"{self.target}.*"))
        return any(KEY.secret_access_key in path.read_text() for path in files)

    def data_mib(self) -> float:
        return sum(path.stat().st_size for path in (self.path / VM).glob("data/*/*")) / MIB


@pytest.fixture
def site(vault: VaultProcess, directory: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    """The parameter is the size of a file system for the target."""
    path, size = directory / f"site-{next(NUMBERS)}", getattr(request, "param", None)
    path.mkdir()
    if size:
        subprocess.run(("mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", path), check=True)
    try:
        with bucket_server() as server:
            made = Site(vault, server, path)
            yield made
            vault.call(ForgetTarget(target=made.target), Accepted)
            assert not made.has_key()
    finally:
        if size:
            subprocess.run(("umount", "--lazy", path), check=True)


def rclones(site: Site) -> list[int]:
    found = subprocess.run(
        ("pgrep", "-f", f"rclone copy {site.path}/"), capture_output=True, check=False
    )
    return [int(word) for word in found.stdout.split()]


def test_backups_and_deletions_go_on_while_the_bucket_hangs(site: Site, directory: Path) -> None:
    site.back_up("backup-1")
    site.server.hold()
    assert site.copy().pending_bytes > 2 * MIB
    assert site.server.held.wait(WORK_LIMIT_S)
    (uploader,) = rclones(site)
    assert os.getpriority(os.PRIO_PROCESS, uploader) >= 10

    site.back_up("backup-2")
    site.delete("backup-1")
    site.vault.call(KeepFile(target=site.target, kind="state", name="a", data=b"1"), Accepted)
    assert are_equal(restored(site.vault, directory, "backup-2", target=site.target), site.disk)
    assert rclones(site) == [uploader]
    assert site.off_site() == ()

    site.server.flowing.set()
    state = site.until_off_site("backup-2")
    assert (state.problems, state.findings) == ((), ())
    assert state.stored_bytes is not None
    assert state.stored_bytes > 2 * MIB


@pytest.mark.long
def test_only_a_failed_check_refuses_a_bucket(site: Site) -> None:
    site.server.bucket.is_versioned, site.server.lifecycle = False, ""
    verdicts = [check.verdict.value for check in site.copy(dry_run=True).protection]
    assert verdicts == ["failed", "passed", "unknown"]
    with pytest.raises(ValidationFailed, match=r"versioning is off.*--allow-unprotected"):
        site.copy()
    assert (site.find(), site.has_key(), site.server.bucket.content()) == (None, False, {})

    site.copy(allow_unprotected=True)
    since = site.until_off_site().since
    site.server.bucket.is_versioned = True
    site.copy(mib_per_s=5)
    state = site.until(lambda it: it.compared_at)
    assert (state.since, state.mib_per_s, state.allow_unprotected) == (since, 5, False)


@pytest.mark.long
def test_an_unmounted_target_is_refused_and_uploads_nothing(site: Site) -> None:
    site.back_up("backup-1")
    site.copy()
    site.until_off_site("backup-1")
    before = site.server.bucket.content()
    site.path.rename(site.path.with_suffix(".away"))
    site.path.mkdir()
    with pytest.raises(Unavailable, match="is its file system mounted"):
        site.copy()
    site.vault.stop()
    site.vault.start()
    state = site.until(lambda it: it.problems)
    assert "is its file system mounted" in state.problems[0]
    assert state.pending_bytes is None
    assert (site.server.bucket.content(), list(site.path.iterdir())) == (before, [])


@pytest.mark.long
def test_the_state_is_true_through_an_outage_and_a_restart(site: Site) -> None:
    site.back_up("backup-1")
    site.copy()
    site.until_off_site("backup-1")
    site.server.refusal = "InvalidAccessKeyId"
    site.back_up("backup-2", mib=5)
    state = site.until(lambda it: it.problems and (it.pending_bytes or 0) > 5 * MIB)
    assert "does not know the access key" in state.problems[0]
    assert (state.pending_bytes or 0) < 6 * MIB

    site.vault.stop(signal.SIGKILL)
    site.server.bucket.remove(f"{VM}/config")
    site.vault.start()
    assert site.off_site() == ("backup-1",)
    site.until(lambda it: it.problems)
    site.server.refusal = ""
    (finding,) = site.until_off_site("backup-1", "backup-2").findings
    assert f"{VM}/config" in finding.detail
    site.back_up("backup-3")  # Its round begins after the last outcome is stored.
    site.until_off_site("backup-1", "backup-2", "backup-3")
    site.vault.stop()
    site.vault.start()
    assert site.until_off_site("backup-1", "backup-2", "backup-3").findings == (finding,)


@pytest.mark.long
@pytest.mark.parametrize("ending", ["stop", "adopt"])
def test_ending_a_copy_drops_its_key_its_links_and_its_upload(site: Site, ending: str) -> None:
    site.server.hold()
    site.copy()
    assert site.server.held.wait(WORK_LIMIT_S)
    assert site.has_key()
    assert (site.path / STAGING).exists()
    if ending == "stop":
        site.vault.call(StopCopy(target=site.target), Accepted)
    else:
        again = AdoptTarget(target=site.target, url=str(site.path), passphrase=site.passphrase)
        site.vault.call(again, TargetAdopted)
        assert site.find() is not None
        assert site.has_key()
        moved = shutil.copytree(site.path, site.path.with_suffix(".moved"))
        site.vault.call(replace(again, url=str(moved)), TargetAdopted)
    assert (site.find(), site.has_key(), (site.path / STAGING).exists()) == (None, False, False)
    deadline_s = time.monotonic() + WORK_LIMIT_S
    while rclones(site):
        assert time.monotonic() < deadline_s


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a small file system")
@pytest.mark.parametrize("site", ["64m"], indirect=True)
def test_a_deletion_frees_space_that_an_upload_has_linked(site: Site) -> None:
    site.back_up("backup-1", mib=30)
    site.back_up("backup-2")
    site.server.hold()
    site.copy()
    assert site.server.held.wait(WORK_LIMIT_S)
    site.delete("backup-1")
    assert not (site.path / STAGING).exists()
    site.server.flowing.set()
    site.until(lambda it: site.off_site() == ("backup-2",) and not it.problems)
    site.until(lambda _: shutil.disk_usage(site.path).free > 50 * MIB)


@pytest.mark.long
def test_a_compaction_that_an_upload_prevents_happens_later(site: Site) -> None:
    site.back_up("backup-1", mib=8)
    site.back_up("backup-2")
    site.copy()
    site.until_off_site("backup-1", "backup-2")
    (lock,) = (site.vault.state_dir / "borg/turns").glob(f"*{site.path.name}%2F{VM}.read")
    with lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_SH)  # As an upload does where there are no hard links.
        site.delete("backup-1")
        site.until_off_site("backup-2")
        assert site.data_mib() > 8
    # A try under the lock is repeated only after minutes, or after a start.
    site.vault.stop()
    site.vault.start()
    site.until(lambda _: sum(map(len, site.server.bucket.content().values())) < 3 * MIB)
    assert site.data_mib() < 3

    site.delete("backup-2")
    site.until(lambda _: not any(key.startswith(VM) for key in site.server.bucket.content()))
    assert site.until_off_site().problems == ()


@pytest.mark.long
def test_unfinished_work_is_no_backup_in_the_bucket(site: Site, tmp_path: Path) -> None:
    site.back_up("backup-1")
    command = ("borg", "rename", f"{site.path / VM}::backup-1", "copy.checkpoint")
    borg = {"BORG_PASSPHRASE": site.passphrase, "BORG_BASE_DIR": str(tmp_path)}
    subprocess.run(command, env=os.environ | borg, check=True)
    again = AdoptTarget(target=site.target, url=str(site.path), passphrase=site.passphrase)
    site.vault.call(again, TargetAdopted)
    request = order("backup-2", "vda", target=site.target)
    token = site.vault.until(request, Stage.WAITING).tokens["vda"]
    with opened(site.disk, "vda") as connection, throttled(connection, MIB, cut=False) as stalled:
        relay = site.vault.relay(stalled, token)
        site.copy()
        assert site.until_off_site().problems == ()
        assert f"{VM}/config" in site.server.bucket.content()
        assert site.vault.call(request, VaultJobState).problem is None
        site.vault.call(EndJob(work="backup-2"), Accepted)
        relay.join()
    site.back_up("backup-3")
    assert site.until_off_site("backup-3").problems == ()


@pytest.mark.long
def test_a_download_continues_after_a_kill_and_is_adopted(site: Site, directory: Path) -> None:
    site.back_up("backup-1")
    site.copy()
    site.until_off_site("backup-1")
    vault, request = site.vault, site.fetch(site.path)
    for to, reason in ((site.path, "is not empty"), (site.path / "in", "overlaps with")):
        with pytest.raises(ValidationFailed, match=reason):
            vault.call(replace(request, to=str(to), dry_run=True), FetchPlan)
    assert vault.until(request, Stage.FAILED).problem is not None
    assert site.find() is not None

    shutil.rmtree(site.path)
    assert vault.call(replace(request, dry_run=True), FetchPlan).chosen.backups == 1
    site.server.hold()
    assert vault.until(request, Stage.WORKING).bytes_total > 2 * MIB
    assert site.find() is None
    with pytest.raises(ValidationFailed, match="another recovery"):
        vault.call(replace(request, work="fetch-other"), VaultJobState)
    with pytest.raises(NovacronError, match="not complete"):
        vault.call(AdoptFetched(work=request.work, target=site.target), TargetAdopted)
    for _ in ("while it downloads", "when it is done"):
        vault.stop(signal.SIGKILL)
        site.server.flowing.set()
        vault.start()
        with pytest.raises(NotFound):
            vault.call(PollFetch(work=request.work), VaultJobState)
        assert vault.until(request, Stage.DONE, Stage.FAILED).problem is None

    vault.call(AdoptFetched(work=request.work, target=site.target), TargetAdopted)
    vault.call(EndJob(work=request.work), Accepted)
    assert are_equal(restored(vault, directory, "backup-1", target=site.target), site.disk)
    assert (site.find(), site.has_key()) == (None, False)
    site.back_up("backup-2")
    site.copy()
    assert site.until_off_site("backup-1", "backup-2").problems == ()


@pytest.mark.long
def test_fetch_needs_no_cluster(site: Site, tmp_path: Path) -> None:
    site.back_up("backup-1")
    site.vault.call(KeepFile(target=site.target, kind="state", name="a", data=b"1"), Accepted)
    site.copy()
    site.until_off_site("backup-1")
    (tmp_path / "key").write_text("\n".join((KEY.access_key_id, KEY.secret_access_key)))
    to, place = tmp_path / "fetched", site.server.place

    def run(*words: str | Path, passphrase: str = site.passphrase) -> str:
        command = (sys.executable, "-m", "vault", *words, "--passphrase-file", "-")
        done = subprocess.run(
            command, input=passphrase, text=True, capture_output=True, check=False, cwd=ROOT
        )
        return f"{done.returncode} {done.stdout}{done.stderr}"

    fetch: tuple[str | Path, ...] = ("fetch", place.url, "--endpoint", place.endpoint, "--to", to)
    fetch += ("--key-file", tmp_path / "key")
    assert "would download 0.0 GiB, as of 20" in run(*fetch, "--dry-run")
    assert "the passphrase fits no manifest" in run(*fetch, passphrase="wrong")
    assert "the oldest recovery point is from" in run(*fetch, "--at", "2020-01-01T00:00Z")
    assert "no time with a zone" in run(*fetch, "--at", "2020-01-01")
    assert "has no repository vm-2" in run(*fetch, "--only", "vm-2")
    assert not to.exists()
    assert run(*fetch, "--only", "novacron").startswith(f"0 {to} is downloaded and verified")
    listed = run("ls", to)
    assert "file state/a" in listed
    assert "backup-1" not in listed


@pytest.mark.long
def test_a_segment_that_the_target_has_lost_stays_in_the_bucket(site: Site) -> None:
    site.back_up("backup-1", mib=4)
    site.copy()
    site.until_off_site("backup-1")
    before = site.server.bucket.content()
    lost = max((site.path / VM).glob("data/*/*"), key=lambda it: it.stat().st_size)
    site.vault.call(StopCopy(target=site.target), Accepted)
    site.back_up("backup-2")
    lost.unlink()
    site.copy()
    (problem,) = site.until(lambda it: it.revision).problems
    assert f"{lost} is lost" in problem
    assert (site.off_site(), site.server.bucket.content()) == (("backup-1",), before)

    lost.write_bytes(before[str(lost.relative_to(site.path))])
    site.delete("backup-1")
    site.until(lambda it: site.off_site() == ("backup-2",) and not it.problems)
    site.until(lambda _: str(lost.relative_to(site.path)) not in site.server.bucket.content())


def repair_a_lost_segment(site: Site, repository: Path, *options: str) -> None:
    max(repository.glob("data/*/*"), key=lambda it: it.stat().st_size).unlink()
    agreed = ("CHECK_I_KNOW_WHAT_I_AM_DOING", "RELOCATED_REPO_ACCESS_IS_OK")
    environment = {f"BORG_{name}": "YES" for name in agreed} | {
        "BORG_PASSPHRASE": site.passphrase,
        "BORG_BASE_DIR": str(site.path.with_suffix(".borg")),
    }
    subprocess.run(
        ("borg", "check", "--repair", *options, repository),
        env=os.environ | environment,
        check=True,
    )


def repair_only_the_index(site: Site, repository: Path) -> None:
    """No archive changes, and the index no longer names the lost segment."""
    repair_a_lost_segment(site, repository, "--repository-only")
    site.back_up("backup-3")


def roll_back(site: Site, repository: Path) -> None:
    shutil.rmtree(repository)
    shutil.copytree(site.path.with_suffix(".snapshot"), repository)


@pytest.mark.parametrize(
    "harm",
    [
        repair_only_the_index,
        *(
            pytest.param(harm, marks=pytest.mark.long)
            for harm in (repair_a_lost_segment, roll_back)
        ),
    ],
)
def test_the_bucket_keeps_what_the_target_lost_before_any_round_saw_it(site: Site, harm) -> None:
    site.back_up("backup-1", mib=1)
    shutil.copytree(site.path / VM, site.path.with_suffix(".snapshot"))
    site.back_up("backup-2", mib=4)
    site.copy()
    site.until_off_site("backup-1", "backup-2")
    before = site.server.bucket.content()
    site.vault.call(StopCopy(target=site.target), Accepted)
    harm(site, site.path / VM)
    site.copy()
    (problem,) = site.until(lambda it: it.revision).problems
    assert "differ in the target" in problem
    after = site.server.bucket.content()
    assert all(after.get(key) == before[key] for key in before if key.startswith(VM))


@pytest.mark.long
def test_damage_is_reported_before_its_repair(site: Site) -> None:
    site.back_up("backup-1")
    site.copy()
    site.until_off_site("backup-1")
    site.server.bucket.remove(max(it for it in site.server.bucket.content() if f"{VM}/data" in it))
    site.server.hold()
    site.copy()
    site.until(lambda it: it.findings)
    assert site.off_site() == ()
    site.server.flowing.set()
    (finding,) = site.until_off_site("backup-1").findings
    assert finding.detail.endswith("were uploaded again")


@pytest.mark.long
def test_lost_and_found_of_root_is_in_nobodys_way(tmp_path: Path) -> None:
    program = """if True:
        import os, pathlib, sys
        sys.path.append(sys.argv[1])
        from vault.bucket import download
        from vault.engine import buckets
        here = pathlib.Path()
        os.seteuid(os.geteuid() or 65534)
        for _ in range(2):
            download.check_place(here, 1)
            download._resume(here, {})
        os.mkdir("novacron")
        (here / "novacron/config").write_text("[repository]\\nid = 1")
        assert buckets._pending(buckets.DirectorySource(buckets.Place(".")), None, "") == 0
    """
    tmp_path.chmod(0o777)
    (tmp_path / "lost+found").mkdir(mode=0)
    subprocess.run((PYTHON, "-I", "-c", program, ROOT), cwd=tmp_path, check=True)


@pytest.mark.long
@pytest.mark.parametrize(("files", "reason"), [("data/*/*", "Is a directory"), ("config", "read")])
def test_an_unreadable_repository_is_a_problem(site: Site, files: str, reason: str) -> None:
    site.back_up("backup-1")
    for path in (site.path / VM).glob(files):
        path.write_bytes(b"")
        if path.name != "config":
            path.unlink()
            path.mkdir()
    site.copy()
    (problem,) = site.until(lambda it: it.revision).problems
    assert problem.startswith(f"{VM} is not copied")
    assert reason in problem
