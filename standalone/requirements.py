"""Checks whether this machine can run a cluster, and reports all problems at once.

It changes nothing. Packages have their Debian names.
"""

from __future__ import annotations

import errno
import getpass
import os
import shutil
import socket
import stat
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import psutil

from shared.derived.findings import Finding, failed, warning
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import MIB
from standalone.ports import in_use

LIBVIRT_GROUP = "libvirt"
LIBVIRT_SOCKET = Path("/run/libvirt/libvirt-sock")
# Includes the sbin directories, which a user's PATH often lacks.
SYSTEM_PATH = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin"
# Debian packages and a program of each; without the useful ones some VMs cannot be created.
PACKAGES = {
    "libvirt-daemon-system": "libvirtd",
    "qemu-system-x86": "qemu-system-x86_64",
    "qemu-utils": "qemu-img",
    "etcd-server": "etcd",
}
USEFUL_PACKAGES = {
    "dnsmasq-base": ("dnsmasq", "networks that assign addresses"),
    "e2fsprogs": ("mke2fs", "container VMs"),
    "ebtables": ("ebtables", "networks"),
    "openssh-client": ("ssh", "imports"),
    "ovmf": ("/usr/share/OVMF/OVMF_CODE_4M.fd", "VMs that boot with UEFI"),
    "squashfs-tools": ("sqfstar", "container images"),
    "swtpm-tools": ("swtpm_setup", "VMs with a TPM"),  # depends on swtpm
    "zstd": ("zstd", "container images with zstd layers"),
}
# An apt pattern that leaves out what QEMU recommends for a desktop, and removes nothing.
NO_DESKTOP = """'?not(~i)~n"qemu-system-gui|gstreamer1.0-(libav|plugins-good)"-'"""
# Proxmox VE brings its own QEMU, and Debian's package replaces that.
PROXMOX_PACKAGES = ("proxmox-ve", "pve-qemu-kvm")
_REMOVED = ("not-installed", "config-files")
# etcd preallocates 64 MB for its log, twice; the rest is for history and images.
FREE_SPACE_MIB = 1024
CONNECT_LIMIT_S = 5.0 * TIMEOUT_FACTOR


def proxmox(search_path: str) -> Iterator[Finding]:
    """Report Proxmox VE, which the packages that a cluster needs would remove."""
    query = ("dpkg-query", "--show", "--showformat", "${db:Status-Status} ${Package}\\n")
    try:
        done = subprocess.run(
            (*query, *PROXMOX_PACKAGES),
            env={"PATH": search_path},
            capture_output=True,
            text=True,
            check=False,
        )
    except OSError:
        return  # another distribution
    lines = (line.split() for line in done.stdout.splitlines())
    if found := [name for status, name in lines if status not in _REMOVED]:
        yield failed(
            "proxmox",
            f"this machine has Proxmox VE ({', '.join(found)}): the QEMU that NovaCron needs would "
            "remove it",
            "use a machine without Proxmox VE, and do not install NovaCron's packages here",
        )


def packages(search_path: str) -> Iterator[Finding]:
    """Report missing packages, with one command that installs them all."""
    missing = [name for name, program in PACKAGES.items() if not _has(program, search_path)]
    useful = {
        name: use
        for name, (program, use) in USEFUL_PACKAGES.items()
        if not _has(program, search_path)
    }
    remedy = f"sudo apt install {' '.join([*missing, *useful])}"
    if "qemu-system-x86" in missing:
        remedy += f" {NO_DESKTOP}"
    if missing:
        yield failed("packages", f"{', '.join(missing)}: not installed", remedy)
    elif useful:
        lacks = "; ".join(f"no {use} without {name}" for name, use in useful.items())
        yield warning("packages", lacks, remedy)


def libvirt(path: Path) -> Iterator[Finding]:
    """Report why libvirt cannot be used."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(CONNECT_LIMIT_S)
            probe.connect(os.fspath(path))
    except OSError as error:
        if error.errno in (errno.EACCES, errno.EPERM):
            user = getpass.getuser()
            yield failed(
                "libvirt",
                f"{user} has no access to {path}",
                f"sudo usermod --append --groups libvirt {user}, and log in again; or use sudo",
            )
            return
        yield failed(
            "libvirt",
            f"cannot connect to {path}: {error.strerror or error}",
            "sudo systemctl enable --now libvirtd.socket libvirtd.service",
        )
        return
    status = path.stat()
    if os.geteuid() == 0 and not status.st_mode & stat.S_IWOTH and path.group() != LIBVIRT_GROUP:
        yield failed(
            "libvirt",
            f"the group {LIBVIRT_GROUP}, which NovaCron's agent is in, has no access to {path}",
            f'set unix_sock_group = "{LIBVIRT_GROUP}" in /etc/libvirt/libvirtd.conf, and then: '
            "sudo systemctl restart libvirtd (VMs keep running)",
        )


def ports(wanted: Mapping[str, int]) -> Iterator[Finding]:
    """Report ports that other programs use; ``wanted`` maps a port's purpose to its number."""
    busy = set(in_use(wanted.values()))
    for use, port in wanted.items():
        if port in busy:
            yield failed("port", f"{port} ({use}) is in use{_by(port)}", _remedy(use))


def free_space(directories: Iterable[Path]) -> Iterator[Finding]:
    """Report file systems without enough free space."""
    for directory in dict.fromkeys(map(_existing, directories)):
        free_mib = shutil.disk_usage(directory).free // MIB
        if free_mib < FREE_SPACE_MIB:
            detail = f"{directory} has {free_mib} MiB of free space and needs {FREE_SPACE_MIB} MiB"
            yield failed(
                "disk",
                detail,
                f"free some space (du -xh {directory} | sort -h | tail shows large directories)",
            )


def _remedy(use: str) -> str:
    if use == "API":
        return "stop that program, or choose another port: novacron up --api-port 9443"
    return "stop that program"


def _by(port: int) -> str:
    """Return the process that listens on a port, if this user may see it."""
    for connection in psutil.net_connections("tcp"):
        if (
            connection.status == psutil.CONN_LISTEN
            and connection.laddr[1:] == (port,)
            and connection.pid
        ):
            try:
                return f" by {psutil.Process(connection.pid).name()} (process {connection.pid})"
            except psutil.Error:
                break
    return ""


def _has(program: str, search_path: str) -> bool:
    return shutil.which(program, os.F_OK, search_path) is not None


def _existing(directory: Path) -> Path:
    """Return the nearest existing parent directory."""
    while not directory.exists():
        directory = directory.parent
    return directory
