"""Builds the root file system of a machine: Debian with its kernel and our dependencies.

It has nothing of NovaCron. The packages that only the Ansible roles install are in apt's cache,
because machines reach no mirror.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from tests.lab.containers.bootstrap import SUITES
from tests.lab.containers.full_root import LOCK_PACKAGES
from tests.lab.layout import LabError
from tests.machine_cache import cached
from tests.release.package import DEPENDS, RECOMMENDS

# A slow mirror and a busy machine; the usual is four minutes.
BUILD_LIMIT_S = 3_600.0

_SYSTEM_PACKAGES = (
    *("systemd-sysv", "dbus", "udev", "kmod", "linux-image-amd64", "initramfs-tools", "zstd"),
    *("apparmor", "openssh-server", "sudo", "iproute2", "procps", "pciutils", "ca-certificates"),
    *("nftables", "nfs-kernel-server", "e2fsprogs", "python3-apt"),
    *("lvm2", "thin-provisioning-tools"),
)
_ROLE_PACKAGES = (
    *("openvswitch-switch", "ovn-host", "ovn-central", "etcd-client"),
    *("qemu-block-extra", "python3-rbd", "ceph-common"),
)
_MASKED = (
    *("apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "man-db.timer"),
    *("logrotate.timer", "fstrim.timer", "e2scrub_all.timer", "e2scrub_reap.service"),
    *("systemd-timesyncd", "systemd-networkd-wait-online", "systemd-firstboot"),
)

# Only the working directory stays writable, so no mistake can install anything on the builder.
_CONFINE = """\
mount --bind "$PWD" "$PWD"
cd "$PWD"
mount -o remount,bind,ro /
for directory in /usr /etc /var/lib/dpkg; do
    [ ! -w $directory ] || { echo "$directory is still writable" >&2; exit 1; }
done
mkdir tmp
export TMPDIR="$PWD/tmp"
"""
# Defines `inside`, which runs a command in ./root, where apt reaches the builder's mirrors.
ENTER_ROOT = """\
mount -t proc proc root/proc
cp --remove-destination /etc/resolv.conf /etc/hosts root/etc
inside() {
    chroot root env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "$@"
}
"""
_BUILD = """\
mmdebstrap --mode=root --variant=apt --include={system} --dpkgopt=force-unsafe-io \\
    --essential-hook='cd "$1"
        mkdir -p etc/initramfs-tools/conf.d usr/share/initramfs-tools/modules.d
        printf "MODULES=list\\nFSTYPE=ext4\\nRESUME=none\\n" >etc/initramfs-tools/conf.d/small
        printf "virtio_pci\\nvirtio_blk\\next4\\n" >usr/share/initramfs-tools/modules.d/disk' \\
    {suite} root
{enter}
printf '#!/bin/sh\\nexit 101\\n' >root/usr/sbin/policy-rc.d
chmod 755 root/usr/sbin/policy-rc.d
inside apt-get update
# With the recommended packages, as users get them, except for sound and video.
inside apt-get install --yes --install-recommends {dependencies} \\
    qemu-system-gui- gstreamer1.0-libav- gstreamer1.0-plugins-good-
inside apt-get clean
inside apt-get install --yes --download-only --install-recommends {roles}
inside systemctl mask {masked}
inside systemctl disable etcd nfs-server
rm root/usr/sbin/policy-rc.d
: >root/etc/machine-id
cp root/boot/vmlinuz-* vmlinuz
cp root/boot/initrd.img-* initrd.img
"""


def ensure_debian(release: int) -> Path:
    """Return a directory with ``root``, ``vmlinuz`` and ``initrd.img``. Raises LabError."""
    script = _BUILD.format(
        suite=SUITES[release],
        system=",".join(_SYSTEM_PACKAGES),
        enter=ENTER_ROOT,
        dependencies=" ".join((*DEPENDS, *RECOMMENDS)),
        roles=" ".join((*_ROLE_PACKAGES, *(LOCK_PACKAGES if release >= 13 else ()))),
        masked=" ".join(_MASKED),
    )
    return cached("machine-root", [script], lambda entry: run_confined(script, entry))


def suite_of(debian: Path) -> str:
    """Return the release of a directory from ``ensure_debian``, such as bookworm."""
    return SUITES[int((debian / "root/etc/debian_version").read_text().split(".")[0])]


def run_confined(script: str, directory: Path) -> None:
    """Run a shell script in a directory, the only one that it can write to. Raises LabError."""
    outcome = subprocess.run(
        (
            # Whatever ends the builder ends its processes and removes its mounts.
            *("setpriv", "--pdeathsig=KILL"),
            *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
            *("sh", "-ec", _CONFINE + script),
        ),
        cwd=directory,
        check=False,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=BUILD_LIMIT_S,
    )
    if outcome.returncode != 0:
        raise LabError(f"the build in {directory} failed: {outcome.stdout[-3_000:]}")
    shutil.rmtree(directory / "tmp")
