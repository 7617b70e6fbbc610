"""Boots the installed nodes once, and caches snapshots of them, which resume in seconds."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.lab.commands import run
from tests.machine_cache import cached
from tests.machines import emulator
from tests.machines.emulator import M1, NODES
from tests.machines.slot import Slot

SNAPSHOT = "booted"
NFS_SERVER = M1
# A file system of its own, so that a story can fill it.
EXPORT = "/srv/shared"

_SERVE_NFS = f"""\
set -e
mkdir {EXPORT}
truncate --size=16G {EXPORT}.img
mkfs.ext4 -q -m 0 -E lazy_itable_init=0 -N 4096 {EXPORT}.img
mount -o loop {EXPORT}.img {EXPORT}
rmdir {EXPORT}/lost+found
echo '{EXPORT} {emulator.SUBNET}.0/24(rw,no_root_squash,no_subtree_check)' >/etc/exports
systemctl start nfs-server
"""
# libvirt's first probe of QEMU takes a minute. The agent's probe of KVM is repeated if it failed.
_SETTLE = """\
set -e
virsh capabilities
systemctl stop novacron-agent
cd /var/lib/novacron/agent
grep -qs '"virtualization":"kvm"' virtualization.json || rm -f virtualization.json
modprobe nfsv4
"""


def ensure_snapshots(debian: Path, disks: Path) -> Path:
    """Return a directory with a qcow2 file of each node, whose agent is stopped."""
    version = run("qemu-system-x86_64", "--version")
    recipe = (str(disks), Path(__file__), Path(emulator.__file__), version)
    return cached("machine-snapshots", recipe, lambda entry: _boot(debian, disks, entry))


def _boot(debian: Path, disks: Path, entry: Path) -> None:
    slot = Slot()
    slot.create(disks / "key")
    try:
        with slot.entered():
            for machine in NODES:
                machine.create_disk(disks / f"{machine.name}.raw")
                machine.power_on(slot.link, debian)
            for machine in NODES:
                machine.wait_for_boot(slot.link)
            NFS_SERVER.run(_SERVE_NFS)
            for machine in NODES:
                machine.run(_SETTLE)
                machine.save_snapshot(SNAPSHOT)
                slot.link.stop(machine.name)
                shutil.move(machine.disk, entry)
    finally:
        slot.clear()
