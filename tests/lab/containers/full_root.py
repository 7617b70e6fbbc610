"""The root file system of full nodes: a Debian that boots under systemd, built once per machine.

It is what an operator's fresh machine is after its packages were installed, with nothing of
NovaCron in it. Nodes mount it read-only below an overlay of their own. It is of the same release of
Debian as this machine, since a release's wheels fit the Python that they were built with; a root of
another release can build its own. Its only mirror is a directory with the packages of OVN.
"""

from __future__ import annotations

import platform
import subprocess
import tempfile
from pathlib import Path

from tests.lab.layout import REPOSITORY, LabError
from tests.machine_cache import cached

# What every machine with ssh has, and what the roles would install: nodes of a lab reach no mirror.
PACKAGES = (
    *("systemd-sysv", "dbus", "openssh-server", "sudo", "iproute2", "iputils-ping", "procps"),
    *("ca-certificates", "python3", "python3-apt", "python3-venv", "nftables", "chrony", "openssl"),
    *("libvirt-daemon-system", "libvirt-clients", "qemu-system-x86", "qemu-utils"),
    *("ebtables", "dnsmasq-base", "ovmf"),
    *("etcd-server", "etcd-client"),
    *("prometheus", "prometheus-alertmanager", "borgbackup", "openssh-client"),
    *("ethtool", "ldap-utils"),
)
# Debian 13 has these apart: disk leases need them.
LOCK_PACKAGES = ("libvirt-daemon-lock", "libvirt-daemon-plugin-lockd")
BUILD_PACKAGES = ("python3-pip", "python3-dev", "gcc", "libc6-dev", "pkg-config", "libvirt-dev")
# Not installed: these packages start their units, and the roles must be prepared for that.
MIRRORED = ("openvswitch-switch", "ovn-host", "ovn-central")
MIRROR_HOOK = f"""\
set -e
mkdir -p "$1/srv/mirror/partial"
APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get install --yes --download-only \\
    -o Dir::Cache::Archives="$1/srv/mirror" {" ".join(MIRRORED)}
cd "$1/srv/mirror"
for deb in *.deb; do
    dpkg-deb --field "$deb"
    echo "Filename: ./$deb"
    echo "Size: $(stat --format=%s "$deb")"
    echo "SHA256: $(sha256sum <"$deb" | cut -d ' ' -f 1)"
    echo
done >Packages
echo 'deb [trusted=yes] file:/srv/mirror ./' >"$1/etc/apt/sources.list"
"""
# Takes the root, the tree and the target. pip reaches its index as it does from this machine.
_BUILD_SCRIPT = """\
mkdir upper work root
mount -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work" root
mount --bind -o ro "$2" root/media
mount --bind "$3" root/mnt
for file in /etc/hosts /etc/resolv.conf /etc/pip.conf /etc/ssl/certs/ca-certificates.crt; do
    [ ! -e $file ] || cp --remove-destination $file root$file
done
inside="chroot root env -i PATH=/usr/bin PYTHONPATH=/media:/tools python3 -B"
$inside -m pip install --quiet --target /tools msgspec
$inside -c "from tests.release.build import Path, build; build(print, Path('/mnt'))"
"""
# A slow mirror and a slow disk; the usual is a minute.
BUILD_LIMIT_S = 1_200.0
# Only the machine of a monitoring group runs these.
DISABLED = ("prometheus.service", "prometheus-alertmanager.service")
# A wait for what does not come would hold up each start of a node.
MASKED = ("systemd-networkd-wait-online.service", "apt-daily.timer", "apt-daily-upgrade.timer")


def ensure_root(suite: str = "") -> Path:
    """Return the root's directory, building it first where it is missing. Raises LabError.

    ``suite`` is a release of Debian, by default this machine's.
    """
    suite = suite or own_suite()
    packages = (
        *PACKAGES,
        *(() if suite == "bookworm" else LOCK_PACKAGES),
        *(() if suite == own_suite() else BUILD_PACKAGES),
    )
    recipe = (Path(__file__), suite, *packages)
    return cached("full-root", recipe, lambda root: _build(suite, packages, root))


def build_archives_in(root: Path, dist: Path) -> None:
    """Put this tree's archives for the Python of another root into ``dist``. Raises LabError."""
    with tempfile.TemporaryDirectory() as scratch:
        outcome = subprocess.run(
            ("unshare", "--mount", "sh", "-ec", _BUILD_SCRIPT, "-", root, REPOSITORY, dist),
            cwd=scratch,
            check=False,
            capture_output=True,
            text=True,
            timeout=BUILD_LIMIT_S,
            stdin=subprocess.DEVNULL,
        )
    if outcome.returncode != 0:
        raise LabError(f"the archives were not built in {root}: {outcome.stderr[-2_000:]}")


def own_suite() -> str:
    """Return this machine's release of Debian, such as bookworm. Raises LabError."""
    release = platform.freedesktop_os_release()
    suite = release.get("VERSION_CODENAME", "")
    if release.get("ID") != "debian" or not suite:
        raise LabError("full nodes are built on Debian 12 or 13, for the same release")
    return suite


def _build(suite: str, packages: tuple[str, ...], root: Path) -> None:
    outcome = subprocess.run(
        (
            # Whatever ends the builder ends its processes and removes its mounts.
            *("setpriv", "--pdeathsig=KILL"),
            *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
            "mmdebstrap",
            "--variant=minbase",
            # Its directory is in a cache; nobody else's files are in it.
            "--skip=check/empty",
            f"--include={','.join(packages)}",
            f"--customize-hook=chroot $1 systemctl mask {' '.join(MASKED)}",
            f"--customize-hook=chroot $1 systemctl disable {' '.join(DISABLED)}",
            f"--customize-hook={MIRROR_HOOK}",
            suite,
            str(root),
        ),
        check=False,
        capture_output=True,
        text=True,
        timeout=BUILD_LIMIT_S,
        stdin=subprocess.DEVNULL,
    )
    if outcome.returncode != 0:
        raise LabError(f"the root of full nodes was not built: {outcome.stderr[-2_000:]}")
