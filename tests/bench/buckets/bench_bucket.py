"""The gates of off-site copies: a real vault uploads to radosgw, on the same machine.

``upload``: from the request for a copy until the vault reports the backup as off-site, compared
with `rclone copy` of the same directory with rclone's defaults. Each gets an empty bucket.

``backup``: a full backup of another VM to the same target while that upload runs, compared with one
without it. The same during the bare `rclone copy` shows what the server's own work costs.

``sent``: by how much the bucket grows, with all versions, after 5 % of the disk have changed;
``growth`` is that of the repository itself.
"""

from __future__ import annotations

import contextlib
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psutil

from shared.messages.buckets import StopCopy
from shared.messages.vault import Accepted, BackupsDeleted, DeleteBackups, SaveDisks
from shared.text.units import MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.bench.rigs.changed_disk import (
    EXPORT,
    RUN_BYTES,
    SCATTERED_BYTES,
    SIZE_BYTES,
    ChangedDisk,
)
from tests.lab.link import wait_until
from tests.lab.radosgw import ENDPOINT, Gateway, shared_gateway
from tests.vault.copied_vault import KEY, CopiedVault, copied_vault
from tests.vault.saving import TARGET, VM, save

REPEATS = 3
SENT_PERCENT_MAX, UPLOAD_RATIO_MAX, BACKUP_RATIO_MAX = 15.0, 1.5, 1.2
PIECES = {"runs": RUN_BYTES, "scattered": SCATTERED_BYTES}
LIMIT_S = 600.0
# A call to the vault takes a TLS handshake, which would slow down what is measured.
POLL_S = 0.2
FIRST, OTHER_VM = "backup-first", "vm-other"


def run() -> list[BenchResult]:
    """Measure all, and hold it against the gates."""
    gateway = shared_gateway()
    with (
        tempfile.TemporaryDirectory(prefix="ncb", dir="/var/tmp") as folder,
        gateway.entered(),
        copied_vault(Path(folder)) as site,
    ):
        rig = _Rig(site, gateway, ChangedDisk(Path(folder)))
        rig.back_up(FIRST)
        size = figure("bucket.repository", rig.repository_bytes() / MIB, "MiB")
        return [size, *_uploads(rig), *_backups(rig), *_increments(rig)]


def _uploads(rig: _Rig) -> Iterator[BenchResult]:
    pairs, vault_s, server_s = [], [], []
    for _ in range(REPEATS):
        before_s = _cpu_s(rig.site.vault.pid), _cpu_s(rig.gateway.ceph.pid)
        own_s = rig.upload_s()
        vault_s.append(_cpu_s(rig.site.vault.pid) - before_s[0])
        server_s.append(_cpu_s(rig.gateway.ceph.pid) - before_s[1])
        pairs.append((own_s, rig.bare_upload_s()))
    yield figure("bucket.upload.cpu.vault", statistics.median(vault_s), "s")
    yield figure("bucket.upload.cpu.server", statistics.median(server_s), "s")
    yield figure("bucket.upload", statistics.median(own for own, _ in pairs), "s")
    yield figure("bucket.upload.rclone", statistics.median(bare for _, bare in pairs), "s")
    ratio = statistics.median(own / bare for own, bare in pairs)
    yield at_most("bucket.upload.ratio", ratio, "x rclone", UPLOAD_RATIO_MAX)


def _backups(rig: _Rig) -> Iterator[BenchResult]:
    alone, during, during_bare = list[float](), list[float](), list[float]()
    for _ in range(REPEATS):
        alone.append(rig.backup_s())
        rig.drop_other_vm()
        with rig.uploading():
            during.append(rig.backup_s())
            rig.outlasted += FIRST in rig.site.off_site()
        rig.drop_other_vm()
        with rig.bare_upload() as rclone:
            during_bare.append(rig.backup_s())
            rclone.kill()
        rig.drop_other_vm()

    def ratio(times: list[float]) -> float:
        return statistics.median(one / other for one, other in zip(times, alone, strict=True))

    yield figure("bucket.backup.alone", statistics.median(alone), "s")
    yield figure("bucket.backup.during_upload", statistics.median(during), "s")
    yield at_most("bucket.backup.ratio", ratio(during), "x alone", BACKUP_RATIO_MAX)
    yield figure("bucket.backup.outlasted_upload", rig.outlasted, f"of {REPEATS}")
    yield figure("bucket.backup.during_rclone.ratio", ratio(during_bare), "x alone")


def _increments(rig: _Rig) -> Iterator[BenchResult]:
    site, backups = rig.site, [FIRST]
    bucket = rig.gateway.bucket(rig.gateway.create_bucket())
    site.copy_to(bucket.url)
    site.until_off_site(FIRST, limit_s=LIMIT_S)
    for name, piece_bytes in PIECES.items():
        stored, size = bucket.stored_bytes(), rig.repository_bytes()
        rig.disk.change(piece_bytes)
        rig.back_up(f"backup-{name}", base=backups[-1])
        backups.append(f"backup-{name}")
        site.until_off_site(*backups, limit_s=LIMIT_S)
        percent = 100 * (bucket.stored_bytes() - stored) / size
        yield at_most(f"bucket.sent.{name}", percent, "%", SENT_PERCENT_MAX)
        yield figure(f"bucket.growth.{name}", 100 * (rig.repository_bytes() / size - 1), "%")
    stored, size = bucket.stored_bytes(), rig.repository_bytes()
    site.vault.call(DeleteBackups(target=TARGET, vm=VM, backups=(*backups[:-1],)), BackupsDeleted)
    rig.until_idle()
    rig.back_up("backup-unchanged", base=backups[-1])  # Its round follows the compaction.
    site.until_off_site(backups[-1], "backup-unchanged", limit_s=LIMIT_S)
    yield figure("bucket.sent.after_deletion", 100 * (bucket.stored_bytes() - stored) / size, "%")


def _cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants, also of those that have ended."""
    root = psutil.Process(pid)
    return float(sum(sum(it.cpu_times()[:4]) for it in (root, *root.children(recursive=True))))


class _Rig:
    def __init__(self, site: CopiedVault, gateway: Gateway, disk: ChangedDisk) -> None:
        self.site, self.gateway, self.disk = site, gateway, disk
        self.outlasted = self._others = 0

    def repository_bytes(self) -> int:
        files = (self.site.target / VM).rglob("*")
        return sum(path.stat().st_size for path in files if path.is_file())

    def back_up(self, backup: str, base: str = "", vm: str = VM) -> None:
        sizes = {EXPORT: SIZE_BYTES}
        asked = SaveDisks(target=TARGET, vm=vm, backup=backup, base=base, sizes_bytes=sizes)
        save(self.site.vault, asked, self.disk.image)

    def backup_s(self) -> float:
        self._others += 1
        began_s = time.monotonic()
        self.back_up(f"backup-{self._others}", vm=OTHER_VM)
        return time.monotonic() - began_s

    def drop_other_vm(self) -> None:
        asked = DeleteBackups(target=TARGET, vm=OTHER_VM, backups=(f"backup-{self._others}",))
        self.site.vault.call(asked, BackupsDeleted)
        self.until_idle()
        os.sync()

    def upload_s(self) -> float:
        url, began_s = self.gateway.create_bucket(), time.monotonic()
        self.site.copy_to(url)
        while not self.site.off_site():
            assert time.monotonic() < began_s + LIMIT_S, self.site.state()
            time.sleep(POLL_S)
        took_s = time.monotonic() - began_s
        self.site.vault.call(StopCopy(target=TARGET), Accepted)
        self.until_idle()
        return took_s

    def bare_upload_s(self) -> float:
        with self.bare_upload() as rclone:
            began_s = time.monotonic()
            assert rclone.wait(LIMIT_S) == 0, "rclone has failed"
            return time.monotonic() - began_s

    @contextlib.contextmanager
    def uploading(self) -> Iterator[None]:
        self.site.copy_to(self.gateway.create_bucket())
        wait_until(lambda: "rclone" in (it.name() for it in self._processes()), "the upload")
        yield
        self.site.vault.call(StopCopy(target=TARGET), Accepted)

    def bare_upload(self) -> subprocess.Popen[bytes]:
        to = self.gateway.create_bucket().replace("s3://", ":s3:")
        environment = {
            "RCLONE_CONFIG": os.devnull,
            "RCLONE_S3_PROVIDER": "Other",
            "RCLONE_S3_ENDPOINT": ENDPOINT,
            "RCLONE_S3_ENV_AUTH": "false",
            "RCLONE_S3_NO_CHECK_BUCKET": "true",
            "RCLONE_S3_ACCESS_KEY_ID": KEY.access_key_id,
            "RCLONE_S3_SECRET_ACCESS_KEY": KEY.secret_access_key,
        }
        # Not the target's reserve of free space.
        only = "--include", f"/{VM}/**", "--include", "/novacron/**"
        return subprocess.Popen(("rclone", "copy", self.site.target, to, *only), env=environment)

    def until_idle(self) -> None:
        wait_until(lambda: not self._processes(), "the vault's workers to end", limit_s=LIMIT_S)

    def _processes(self) -> list[psutil.Process]:
        return psutil.Process(self.site.vault.pid).children(recursive=True)
