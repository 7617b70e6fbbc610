"""Builds OpenZFS for the machines' kernel from Debian's zfs-dkms, and loads it on a machine."""

from __future__ import annotations

import base64
from pathlib import Path

from tests.machine_cache import cached
from tests.machines.debian_root import ENTER_ROOT, run_confined
from tests.machines.emulator import Machine

_BUILD = """\
mkdir root upper work
mount -t overlay overlay -o lowerdir={debian}/root,upperdir=upper,workdir=work root
{enter}
sed -i 's/ main$/ main contrib/' root/etc/apt/sources.list
printf '#!/bin/sh\\nexit 101\\n' >root/usr/sbin/policy-rc.d
chmod 755 root/usr/sbin/policy-rc.d
inside apt-get update
inside apt-get install --yes --no-install-recommends zfsutils-linux
(cd upper; tar -cf ../zfs.tar usr/*bin/zfs usr/*bin/zpool usr/lib/x86_64-linux-gnu)
kernel=$(ls root/usr/lib/modules)
inside apt-get install --yes --no-install-recommends linux-headers-$kernel zfs-dkms
tar -rf zfs.tar -C upper usr/lib/modules/$kernel/updates
umount root/proc root
rm -r root upper work
"""
_LOAD = """\
set -e
base64 -d | tar -x --keep-directory-symlink -C /
cd /usr/lib/modules/*/updates/dkms
test -e /sys/module/zfs || { insmod spl.ko* && insmod zfs.ko*; }
"""


def ensure_zfs(debian: Path) -> Path:
    """Return an archive with the kernel modules and the commands. Raises LabError."""
    script = _BUILD.format(debian=debian, enter=ENTER_ROOT)
    return cached("machine-zfs", [script], lambda entry: run_confined(script, entry)) / "zfs.tar"


def load_zfs(machine: Machine, archive: Path) -> None:
    machine.run(_LOAD, stdin=base64.b64encode(archive.read_bytes()).decode())
