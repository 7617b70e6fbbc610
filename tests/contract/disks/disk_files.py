"""Compares disk files with qemu-img, by the content that a guest would see."""

from __future__ import annotations

import fcntl
import subprocess
import tempfile
from pathlib import Path

from tests.lab.ceph import shared_ceph


def qemu_img(*arguments: str | Path) -> None:
    subprocess.run(["qemu-img", *arguments], stdout=subprocess.DEVNULL, check=True)


def shows(disk: Path, data: bytes) -> bool:
    """Return whether a qcow2 disk shows exactly this data, followed by zeros."""
    with tempfile.NamedTemporaryFile() as expected:
        expected.write(data)
        expected.flush()
        return shows_the_same(disk, Path(expected.name), other_format="raw")


def shows_the_same(disk: Path, other: Path, other_format: str = "qcow2") -> bool:
    """Return whether a guest reads the same from both; trailing zeros do not count."""
    command = ("qemu-img", "compare", "-U", "-f", "qcow2", "-F", other_format, disk, other)
    compared = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    assert compared.returncode in (0, 1), compared.stdout
    return compared.returncode == 0


def rbd_copy(volume: str, directory: Path) -> Path:
    """Check a volume of the Ceph pool, and return a qcow2 file with all that it shows."""
    ceph, copy = shared_ceph(), directory / "rbd-copy.qcow2"
    command, name = (
        (*ceph.inside, "env", f"CEPH_CONF={ceph.config}", "qemu-img"),
        ceph.qemu_name(volume),
    )
    subprocess.run([*command, "check", "-q", "-f", "qcow2", name], check=True)
    subprocess.run([*command, "convert", "-f", "qcow2", "-O", "qcow2", name, copy], check=True)
    return copy


# virtlockd locks a file's first byte, and QEMU others.
LEASE_BYTES = 1


def is_leased(path: Path) -> bool:
    with path.open("r+b") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, LEASE_BYTES)
        except BlockingIOError:
            return True
    return False
