"""A real vault, borg, rclone and radosgw with the manual's policy: what is off-site comes back."""

from __future__ import annotations

import contextlib
import fcntl
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest

from shared.errors import NovacronError
from shared.messages.buckets import FetchCopy
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    BackupsDeleted,
    DeleteBackups,
    EndJob,
    KeepFile,
    OfferDisks,
    Stage,
    TargetAdopted,
    VaultJobState,
)
from tests.lab.link import wait_until
from tests.lab.processes import is_alive, key_of
from tests.lab.radosgw import ENDPOINT, VAULT_KEY, Gateway, shared_gateway
from tests.source_tree import ROOT
from tests.vault.copied_vault import KEY, CopiedVault, copied_vault
from tests.vault.disks import MIB, make_disk, mark_changes, qemu, write
from tests.vault.saving import DISK_MIB, TARGET, VM, order, restored, save
from vault.bucket.client import Refused
from vault.bucket.download import PARTIAL
from vault.bucket.manifest import MANIFEST, OWNER, sha256_of

pytestmark = pytest.mark.lab


class Story:
    """One disk and its backups; ``sums`` has the disk's SHA-256 at each."""

    def __init__(self, site: CopiedVault, gateway: Gateway) -> None:
        self.site, self.vault, self.directory = site, site.vault, site.directory
        self.url = gateway.create_bucket()
        self.bucket = gateway.bucket(self.url)
        self.disk = make_disk(self.directory / "vda.qcow2", DISK_MIB)
        self.sums: dict[str, str] = {}
        (self.directory / "key").write_text("\n".join(VAULT_KEY))
        (self.directory / "words").write_text(site.passphrase)

    def back_up(self, *places_mib: tuple[int, int]) -> None:
        """Fill places of the disk, each an offset and a length, with new data, and back it up."""
        base, name = next(reversed(self.sums), ""), f"backup-{len(self.sums) + 1}"
        piece, rng = self.directory / "piece", random.Random(name)
        for at, length in places_mib:
            piece.write_bytes(rng.randbytes(length * MIB))
            write(self.disk, (0, at * 1024, length * 1024), source=piece)
        save(self.vault, order(name, "vda", base=base), self.disk)
        mark_changes(self.disk)
        self.sums[name] = self.sum_of(self.disk)

    def sum_of(self, disk: Path) -> str:
        qemu("qemu-img", "convert", "-O", "raw", disk, self.directory / "raw")
        return sha256_of(self.directory / "raw")

    def kill_vault(self) -> list[str]:
        """Kill only the vault's own process; return the names of those that ended with it."""
        children = {
            key: child.name()
            for child in psutil.Process(self.vault.pid).children(recursive=True)
            if (key := key_of(child.pid))
        }
        self.vault.stop(signal.SIGKILL)
        wait_until(lambda: not any(map(is_alive, children)), f"the end of {children}", limit_s=3)
        return list(children.values())

    def fetch(self, *words: str) -> Path:
        """Run `novacron-vault fetch`, and return the new directory."""
        to = Path(tempfile.mkdtemp(dir=self.directory))
        access = "--endpoint", ENDPOINT, "--key-file", "key", "--passphrase-file", "words"
        self.run(sys.executable, "-m", "vault", "fetch", self.url, "--to", to, *access, *words)
        return to

    def assert_has(self, target: Path, *backups: str) -> None:
        """Check with borg alone that a directory has exactly these backups, each as it was made."""
        self.run("borg", "check", target / VM)
        assert tuple(self.run("borg", "list", "--short", target / VM).split()) == backups
        for backup in backups:
            self.run("borg", "extract", "--sparse", f"{target / VM}::{backup}")
            assert sha256_of(self.directory / "vda.raw") == self.sums[backup]

    def run(self, *words: str | Path, **variables: str) -> str:
        """Run a command as on a machine that knows only the passphrase."""
        environment = variables | {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT),
            "HOME": tempfile.mkdtemp(dir=self.directory),
            "BORG_PASSPHRASE": self.site.passphrase,
        }
        done = subprocess.run(
            words, cwd=self.directory, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def segments(self) -> list[Path]:
        """Return the files that have the disk's data, the oldest first."""
        found = (self.site.target / VM).glob("data/*/*")
        return sorted((f for f in found if f.stat().st_size > MIB), key=lambda f: int(f.name))

    def keys(self) -> set[str]:
        return {stored.key for stored in self.bucket.objects()}


@pytest.fixture
def story() -> Iterator[Story]:
    with (
        shared_gateway().entered(),
        tempfile.TemporaryDirectory(prefix="ncv") as name,
        copied_vault(Path(name)) as site,
    ):
        yield Story(site, shared_gateway())


@contextlib.contextmanager
def blocking(path: Path) -> Iterator[Callable[[], bool]]:
    """Stall whoever opens a file, by a lease; yield a function that tells if somebody waits."""
    with path.open("rb") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # It is ignored, unlike SIGIO.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield lambda: fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK


def test_a_vault_is_killed_during_an_upload(story: Story) -> None:
    site = story.site
    story.back_up((0, 2))
    assert {check.verdict for check in site.copy_to(story.url, 1).protection} == {"passed"}
    site.until_off_site("backup-1")
    before = story.keys()
    story.back_up((8, 32))
    wait_until(lambda: story.keys() != before, "the small files to overtake the large one")
    assert site.off_site() == ("backup-1",)
    assert (site.state().pending_bytes or 0) > 8 * MIB

    assert "rclone" in story.kill_vault()
    story.assert_has(story.fetch(), "backup-1")

    story.vault.start()
    assert site.off_site() == ("backup-1",)
    site.copy_to(story.url)
    site.until_off_site("backup-1", "backup-2")
    story.assert_has(story.fetch(), "backup-1", "backup-2")
    uploads = Counter(stored.key for stored in story.bucket.versions())
    assert {key for key, count in uploads.items() if count > 1} == {MANIFEST, OWNER}
    assert (site.state().problems, site.state().findings) == ((), ())


def test_a_vault_is_killed_during_a_compaction(story: Story) -> None:
    site, vault = story.site, story.vault
    story.back_up((0, 8))
    story.back_up((16, 8))
    story.back_up((0, 4), (16, 4))
    site.copy_to(story.url)
    site.until_off_site("backup-1", "backup-2", "backup-3")
    first, second, _ = before = story.segments()
    # A restore postpones the compaction until the next deletion.
    offer = OfferDisks(target=TARGET, vm=VM, backup="backup-3", work="restore-1", disks=("vda",))
    vault.until(offer, Stage.WAITING)
    deletion = DeleteBackups(target=TARGET, vm=VM, backups=("backup-1", "backup-2"))
    vault.call(deletion, BackupsDeleted)
    site.until_off_site("backup-3")
    vault.call(EndJob(work=offer.work), Accepted)

    with blocking(second) as is_waiting:
        vault.call(deletion, BackupsDeleted)
        wait_until(is_waiting, "the compaction to reach the second segment")
        assert set(story.segments()) > set(before), "it has copied the rest of the first"
        story.kill_vault()
    story.assert_has(story.fetch(), "backup-3")

    vault.start()
    story.back_up((32, 1))
    site.until_off_site("backup-3", "backup-4")
    vault.call(deletion, BackupsDeleted)
    gone = {str(path.relative_to(site.target)) for path in (first, second)}
    wait_until(lambda: not gone & story.keys(), "the compacted segments to leave the bucket")
    story.assert_has(story.fetch(), "backup-3", "backup-4")
    assert (site.state().problems, site.state().findings) == ((), ())


def test_a_new_vault_is_killed_during_a_download(story: Story) -> None:
    story.back_up((0, 4))
    story.back_up((2, 4))
    story.site.copy_to(story.url)
    story.site.until_off_site("backup-1", "backup-2")
    first, second = (path.relative_to(story.site.target) for path in story.segments())
    story.vault.stop()
    story.vault.state_dir.rename(story.directory / "lost")
    story.vault.start()
    versions, vault, to = list(story.bucket.versions()), story.vault, story.directory / "new"
    passphrase = story.site.passphrase
    fetch = FetchCopy(
        work="op-1", place=story.site.place, key=KEY, passphrase=passphrase, to=str(to)
    )
    adoption = AdoptTarget(target=TARGET, url=str(to), passphrase=passphrase)
    whole, stalled = to / PARTIAL / first, to / PARTIAL / second
    stalled.parent.mkdir(parents=True)
    stalled.touch()

    with blocking(stalled) as is_waiting:
        vault.call(fetch, VaultJobState)
        wait_until(is_waiting, "rclone to reach the second segment")
        original = (story.site.target / first).read_bytes()
        wait_until(lambda: whole.exists() and whole.read_bytes() == original, "the first segment")
        assert "rclone" in story.kill_vault()

    vault.start()
    with pytest.raises(NovacronError, match="no backup target"):
        vault.call(adoption, TargetAdopted)
    assert vault.until(fetch, Stage.DONE, Stage.FAILED).problem is None
    (series,) = vault.call(adoption, TargetAdopted).series
    found = {b.id: story.sum_of(restored(vault, story.directory, b.id)) for b in series.backups}
    assert found == story.sums
    # A drill goes on to make backups.
    story.back_up((8, 1))
    story.assert_has(to, *story.sums)
    assert list(story.bucket.versions()) == versions


def test_the_vaults_own_key_destroys_nothing(story: Story) -> None:
    bucket = story.bucket
    story.vault.call(KeepFile(target=TARGET, kind="cell", name="records", data=b"all"), Accepted)
    story.back_up((0, 2))
    story.back_up((1, 2))
    story.site.copy_to(story.url)
    story.site.until_off_site("backup-1", "backup-2")
    story.vault.stop()
    time.sleep(1)  # Times have whole seconds.
    at = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    time.sleep(1)

    for stored in list(bucket.versions()):
        bucket.write(stored.key, bytes(stored.size))
        with pytest.raises(Refused) as refused:
            bucket.client.send("DELETE", stored.key, {"versionId": stored.version})
        assert refused.value.reason == "AccessDenied"
    bucket.delete(story.keys())
    assert not story.keys()

    story.assert_has(story.fetch("--at", at), "backup-1", "backup-2")
    first = story.fetch("--at", at, "--only", "novacron")
    assert [path.name for path in first.iterdir()] == ["novacron"]
    kept = f"{first}/novacron::file.cell.records"
    assert story.run("borg", "extract", "--stdout", kept) == "all"
    by_hand = with_rclone(story, f":s3,version_at='{at}':")
    story.assert_has(by_hand, "backup-1", "backup-2")

    # The vault notices the damage, and repairs it.
    story.vault.start()
    wait_until(lambda: "uploaded again" in str(story.site.state().findings), "the repair")
    story.assert_has(with_rclone(story, ":s3:"), "backup-1", "backup-2")


def with_rclone(story: Story, remote: str) -> Path:
    """Run the manual's commands for a recovery without NovaCron, and return the directory."""
    manual = (ROOT / "docs/disaster-recovery.md").read_text()
    (script,) = re.findall(r"^FROM=\S+\n(.*?)^```", manual, re.DOTALL | re.MULTILINE)
    place = Path(tempfile.mkdtemp(dir=story.directory))
    story.run(
        *("bash", "-e", "-o", "pipefail", "-c", f"cd {place}\n{script}"),
        FROM=story.url.replace("s3://", remote),
        RCLONE_S3_PROVIDER="Other",
        RCLONE_S3_ENDPOINT=ENDPOINT,
        RCLONE_S3_ENV_AUTH="false",
        RCLONE_S3_ACCESS_KEY_ID=KEY.access_key_id,
        RCLONE_S3_SECRET_ACCESS_KEY=KEY.secret_access_key,
    )
    return place / "main"
