"""Changes an ext4 disk as a guest does, and judges its backups through a real vault.

With ``-s``, this prints the figures of "Unusual backups" in ``docs/backup.md``. Each change starts
from the same disk, which has had six ordinary days.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from controlplane.features.backups.anomaly import judge
from shared.records.backups import Increment, Verdict
from tests.vault.disks import MIB, make_disk, mark_changes, qemu
from tests.vault.saving import order, save
from tests.vault.vault_process import VaultProcess

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="a loop mount needs root"),
]

# Up to 60 MiB of each: text, programs, translations and compressed files.
SOURCES = ("/usr/include", "/usr/lib/python3", "/usr/bin", "/usr/share/locale", "/usr/share/doc")
DISK_MIB, DAY_S = 1024, 86400
PACKAGES = Path("/var/cache/apt/archives")
Change = Callable[[Path], None]


def files_in(root: Path) -> list[Path]:
    return sorted(path for path in root.rglob("*") if path.is_file() and not path.is_symlink())


def install(root: Path) -> None:
    for source in SOURCES:
        left = 60 * MIB
        for path in files_in(Path(source)):
            if (size := path.stat().st_size) < min(left, 8 * MIB):
                copy = root / path.relative_to("/")
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, copy)
                left -= size


def log(root: Path, mib: int) -> None:
    with (root / "access.log").open("a") as file:
        start = file.tell()
        draw = random.Random(start).randrange
        file.writelines(
            f'192.0.2.{draw(255)} - - [{start + n}] "GET /items/{draw(10**6)} HTTP/1.1" 200 '
            f'{draw(10**5)} "Mozilla/5.0 (X11; Linux x86_64) Firefox/{draw(100, 140)}.0"\n'
            for n in range(mib * MIB // 115)
        )


def load(root: Path, rows: int) -> None:
    """Insert orders with a random key, which has an index, and a line of real text."""
    lines = Path("/usr/share/common-licenses/GPL-3").read_text().splitlines()
    # SQLite would resolve the link into the disk's mount namespace, so its pages are copied.
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        path = root / "shop.db"
        if path.exists():
            database.deserialize(path.read_bytes())
        database.execute("create table if not exists orders (key text primary key, price, note)")
        values = ((os.urandom(16).hex(), n % 9973, random.choice(lines)) for n in range(rows))
        database.executemany("insert into orders values (?, ?, ?)", values)
        database.commit()
        path.touch()
        with path.open("r+b") as file:
            file.write(database.serialize())


def ordinary_day(root: Path) -> None:
    log(root, 2)
    load(root, 3000)
    for path in random.sample(files_in(root / "usr/include"), 5):
        path.write_bytes(path.read_bytes() + b"\n")


def upgrade(root: Path, pattern: str, *, keeps_packages: bool = True) -> None:
    """Unpack up to 32 MiB of packages; ``apt-get`` also leaves them in its cache."""
    left = 32 * MIB
    for path in sorted(PACKAGES.glob(pattern)):
        if MIB < (size := path.stat().st_size) < left:
            left -= size
            if keeps_packages:
                shutil.copy(path, root)
            qemu("dpkg-deb", "-x", path, root / "upgraded")
    if left > 16 * MIB:
        pytest.skip(f"{PACKAGES} has too few packages {pattern}")


def encrypt(root: Path, part: float, *, renames: bool = False, step: int = 1) -> None:
    """Encrypt a part of the files with AES; of each one, every ``step``-th block of 4 KiB."""
    cipher = Cipher(algorithms.AES(os.urandom(32)), modes.CTR(bytes(16))).encryptor()
    files = files_in(root / "usr")
    for path in random.Random(1).sample(files, int(part * len(files))):
        data = bytearray(path.read_bytes())
        for at in range(0, len(data), 4096 * step):
            data[at : at + 4096] = cipher.update(data[at : at + 4096])
        if renames:
            path.with_name(f"{path.name}.locked").write_bytes(data)
            path.unlink()
        else:
            with path.open("r+b") as file:
                file.write(data)


def copy_videos(root: Path) -> None:
    """Write what a video is to a compressor: random bytes."""
    (root / "holiday.mp4").write_bytes(os.urandom(100 * MIB))


class Guest:
    """A raw disk that Linux writes to, and a qcow2 whose bitmap marks the clusters that differ."""

    def __init__(self, vault: VaultProcess, directory: Path) -> None:
        self.vault, self.root, self.count = vault, directory / "root", 0
        self.raw, self.disk = directory / "vda.raw", make_disk(directory / "vda.qcow2", DISK_MIB)
        self.root.mkdir()
        options = ("-b", "4096", "-i", "8192", "-E", "lazy_itable_init=0")
        qemu("mkfs.ext4", "-q", *options, self.raw, f"{DISK_MIB}M")
        self.base = ""
        self.history: list[Increment] = []
        for change in (install, *[ordinary_day] * 6):
            self.change(change)
            self.history.append(self.back_up())
            self.base = f"backup-{self.count}"
        print("\nfull, then ordinary days:", *map(figures, self.history), sep="\n  ")
        self.full_bytes = self.history.pop(0).read_bytes
        for path in (self.raw, self.disk):
            qemu("cp", "--sparse=always", path, f"{path}.before")

    def rewind(self) -> None:
        for path in (self.raw, self.disk):
            qemu("cp", "--sparse=always", f"{path}.before", path)

    def change(self, *changes: Change) -> None:
        # In a namespace of its own, or one that another test makes meanwhile would keep it mounted.
        script = 'mount -o loop "$0" "$1" && { echo; cat; umount "$1"; }'
        words = ("unshare", "--mount", "sh", "-c", script, self.raw, self.root)
        with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout is not None
            assert holder.stdout.readline(), "the disk cannot be mounted"
            for change in changes:
                change(Path(f"/proc/{holder.pid}/root{self.root}"))

    def back_up(self, *, is_full: bool = False) -> Increment:
        mark_changes(self.disk)
        changes = self.disk.with_name("changes.qcow2")
        qemu("qemu-img", "create", "-f", "qcow2", "-b", self.raw, "-F", "raw", changes)
        qemu("qemu-img", "rebase", "-b", self.disk, "-F", "qcow2", changes)
        qemu("qemu-img", "commit", changes)
        self.count += 1
        base = "" if is_full else self.base
        made = save(self.vault, order(f"backup-{self.count}", "vda", base=base), self.disk)
        return Increment(made.read_bytes, made.kept_bytes, DAY_S)

    def verdict(self, name: str, *, is_full: bool = False) -> Verdict:
        made = self.back_up(is_full=is_full)
        verdict = judge(made, self.history, self.full_bytes, is_full=is_full).verdict
        print(f"\n{name}: {figures(made)}: {verdict}")
        return verdict


def figures(made: Increment) -> str:
    read, kept = made.read_bytes / MIB, made.kept_bytes / MIB
    return f"read {read:.0f} MiB, added {kept:.0f} MiB ({kept / read:.0%})"


@pytest.fixture(scope="module")
def made_guest(vault: VaultProcess, directory: Path) -> Guest:
    return Guest(vault, directory)


@pytest.fixture
def guest(made_guest: Guest) -> Iterator[Guest]:
    yield made_guest
    made_guest.rewind()


NOTICED: dict[str, Change] = {
    "a third encrypted in place": partial(encrypt, part=1 / 3),
    "a third encrypted into new files": partial(encrypt, part=1 / 3, renames=True),
    "all encrypted": partial(encrypt, part=1),
    "false alarm: videos": copy_videos,
}
NOT_NOTICED: dict[str, Change] = {
    "upgrade of libraries": partial(upgrade, pattern="lib*.deb"),
    "upgrade of Python modules": partial(upgrade, pattern="python3-*.deb"),
    "upgrade of the kernel": partial(upgrade, pattern="linux-image-*.deb"),
    "upgrade without a cache": partial(upgrade, pattern="g*.deb", keeps_packages=False),
    "log growth": partial(log, mib=100),
    "database load": partial(load, rows=500_000),
    "missed: a fiftieth encrypted": partial(encrypt, part=0.02),
    "missed: a tenth encrypted": partial(encrypt, part=0.1),
    "missed: every tenth block of a third": partial(encrypt, part=1 / 3, step=10),
    "missed: every tenth block of all": partial(encrypt, part=1, step=10),
}


@pytest.mark.parametrize("name", [*NOTICED, *NOT_NOTICED])
def test_verdict_on_a_change(guest: Guest, name: str) -> None:
    guest.change(ordinary_day, (NOTICED | NOT_NOTICED)[name])
    assert guest.verdict(name) is (Verdict.UNUSUAL if name in NOTICED else Verdict.USUAL)


def test_full_backup_is_unusual_only_after_an_encryption(guest: Guest) -> None:
    guest.change(ordinary_day)
    assert guest.verdict("full, an ordinary day", is_full=True) is Verdict.USUAL
    guest.change(partial(encrypt, part=1 / 3))
    assert guest.verdict("full, a third encrypted", is_full=True) is Verdict.UNUSUAL


def test_resize_is_usual(guest: Guest) -> None:
    guest.change(ordinary_day)
    os.truncate(guest.raw, 4 * DISK_MIB * MIB)
    qemu("resize2fs", "-f", guest.raw)
    qemu("qemu-img", "resize", guest.disk, f"{4 * DISK_MIB}M")
    assert guest.verdict("resize") is Verdict.USUAL
