"""The root file system of full nodes: a Debian that boots under systemd, built once per machine.

It is what an operator's fresh machine is after its packages were installed, with nothing of
NovaCron in it. Nodes mount it read-only below an overlay of their own. Its only mirror is a
directory with the packages of OVN, and ifupdown2.
"""

from __future__ import annotations

import platform
from pathlib import Path

from tests.lab.containers.bootstrap import INDEX_SCRIPT, MASK_HOOK, SERVER_PACKAGES, bootstrap
from tests.lab.layout import LabError

# With what the roles would install: nodes of a lab reach no mirror.
PACKAGES = (
    *SERVER_PACKAGES,
    *("python3", "python3-apt", "python3-venv", "nftables", "chrony", "openssl"),
    *("libvirt-daemon-system", "libvirt-clients", "qemu-system-x86", "qemu-utils"),
    *("ebtables", "dnsmasq-base", "ovmf", "swtpm", "swtpm-tools"),
    *("etcd-server", "etcd-client"),
    *("prometheus", "prometheus-alertmanager", "borgbackup", "openssh-client", "smartmontools"),
    *("ethtool", "ldap-utils", "squashfs-tools", "zstd", "e2fsprogs", "dmidecode", "rclone"),
)
# Debian 13 has these apart: disk leases need them.
LOCK_PACKAGES = ("libvirt-daemon-lock", "libvirt-daemon-plugin-lockd")
# Not installed: these packages start their units, and the roles must be prepared for that.
MIRRORED = ("openvswitch-switch", "ovn-host", "ovn-central", "ifupdown2")
MIRROR_HOOK = f"""\
set -e
mkdir -p "$1/srv/mirror/partial"
APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get install --yes --download-only \\
    -o Dir::Cache::Archives="$1/srv/mirror" {" ".join(MIRRORED)}
cd "$1/srv/mirror"
{INDEX_SCRIPT}
echo 'deb [trusted=yes] file:/srv/mirror ./' >"$1/etc/apt/sources.list"
"""
# Only the machine of a monitoring group runs these.
DISABLED = ("prometheus.service", "prometheus-alertmanager.service")


def ensure_root(suite: str = "") -> Path:
    """Return the root's directory, building it first where it is missing. Raises LabError.

    ``suite`` is a release of Debian, by default this machine's.
    """
    suite = suite or own_suite()
    packages = (*PACKAGES, *(() if suite == "bookworm" else LOCK_PACKAGES))
    disable = f"chroot $1 systemctl disable {' '.join(DISABLED)}"
    return bootstrap("full-root", suite, packages, MASK_HOOK, disable, MIRROR_HOOK)


def own_suite() -> str:
    """Return this machine's release of Debian, such as bookworm. Raises LabError."""
    release = platform.freedesktop_os_release()
    suite = release.get("VERSION_CODENAME", "")
    if release.get("ID") != "debian" or not suite:
        raise LabError("full nodes are built on Debian 12 or 13, for the same release")
    return suite
