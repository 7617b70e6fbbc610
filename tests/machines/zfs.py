"""Starts ZFS on a machine, with Debian's zfs-fuse: the kernel module would have to be compiled."""

from __future__ import annotations

import base64
from pathlib import Path

from tests.machine_cache import cached
from tests.machines.debian_root import ENTER_ROOT, run_confined
from tests.machines.emulator import Machine, wait_for

_DOWNLOAD = """\
mkdir root upper work files
mount -t overlay overlay -o lowerdir={debian}/root,upperdir=upper,workdir=work root
{enter}
inside apt-get install --yes --download-only --no-install-recommends zfs-fuse
for package in upper/var/cache/apt/archives/*.deb; do dpkg-deb --extract $package files; done
tar -czf zfs.tar.gz -C files .
umount root/proc root
rm -r root upper work files
"""
_START = """\
set -e
base64 -d | tar -xz --keep-directory-symlink --skip-old-files -C /
systemd-run zfs-fuse --no-daemon --no-kstat-mount
"""


def ensure_zfs(debian: Path) -> Path:
    """Return an archive with the programs. Raises LabError."""
    script = _DOWNLOAD.format(debian=debian, enter=ENTER_ROOT)
    return cached("machine-zfs", [script], lambda entry: run_confined(script, entry)) / "zfs.tar.gz"


def start_zfs(machine: Machine, archive: Path) -> None:
    machine.run(_START, stdin=base64.b64encode(archive.read_bytes()).decode())
    wait_for(lambda: machine.attempt("zpool list").returncode == 0, "zfs-fuse")
