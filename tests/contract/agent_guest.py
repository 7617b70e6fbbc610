"""The tiny guest with Debian's own qemu-guest-agent in it.

Its initrd is the tiny guest's with a second archive behind it, as Linux takes them. The kernel has
to be told ``rdinit=/agent-init``. More switches on its command line:

    nova.mount       mounts its first disk, which has to have a file system, at /mnt
    nova.deaf        ignores its power button
    nova.freeze=S    needs S seconds to bring its file systems to rest, the first two times
"""

from __future__ import annotations

import gzip
import re
import shutil
import subprocess
from pathlib import Path

from tests.lab.guests.guest_image import INITRD_NAME, KERNEL_NAME, ensure_guest_artefacts
from tests.machine_cache import cached

AGENT_CMDLINE = "rdinit=/agent-init nova.agent"
PACKAGE = "qemu-guest-agent"
LIMIT_S = 600

_HOOK = """#!/bin/sh
for word in $(cat /proc/cmdline); do
    case "$1 $word" in
        "freeze nova.freeze="*)
            [ "$(cat /freezes)" = 11 ] || sleep "${word#nova.freeze=}"
            printf 1 >>/freezes
            ;;
    esac
done
"""

# What the agent calls.
_SHUTDOWN = """#!/bin/sh
case "$*" in
    *-r*) reboot -f ;;
    *) poweroff -f ;;
esac
"""

_INIT = """#!/bin/sh
export PATH=/bin
start_agent() {
    until port=$(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name 2>/dev/null); do
        usleep 100000
    done
    port="${port%/name}"
    mkdir -p /run /var/run /etc
    echo inside >/proc/sys/kernel/hostname
    exec qemu-ga -m virtio-serial -F/hook -p "/dev/${port##*/}" >/dev/null 2>&1
}
mount_disk() {
    # Read once: /proc comes, goes, and comes again.
    until words=$(grep nova. /proc/cmdline 2>/dev/null); do usleep 100000; done
    case "$words" in *nova.mount*) ;; *) exit ;; esac
    mkdir /mnt
    until mount -t ext4 /dev/vda /mnt 2>/dev/null; do usleep 100000; done
}
# What runs beside the shell begins with /dev/null.
mount -t devtmpfs dev /dev
start_agent &
mount_disk &
mount -t proc proc /proc
grep -q nova.deaf /proc/cmdline && rm -r /etc/acpi
umount /proc
exec /init
"""


def ensure_agent_guest(directory: Path) -> Path:
    """Make the guest's artefacts in a directory, under the tiny guest's names."""
    tiny = ensure_guest_artefacts()
    shutil.copy(tiny / KERNEL_NAME, directory)
    root = directory / "root"
    (root / "bin").mkdir(parents=True)
    (root / "sbin").symlink_to("bin")
    _fill(root, directory)
    for name, text in (("agent-init", _INIT), ("hook", _HOOK), ("bin/shutdown", _SHUTDOWN)):
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    names = sorted(str(path.relative_to(root)) for path in root.rglob("*"))
    archive = _run(
        "cpio",
        "--create",
        "--format=newc",
        "--quiet",
        "--owner=0:0",
        cwd=root,
        stdin="".join(f"{name}\n" for name in names).encode(),
    )
    initrd = (tiny / INITRD_NAME).read_bytes()
    # Each archive begins at a multiple of four bytes.
    padded = initrd + bytes(-len(initrd) % 4)
    (directory / INITRD_NAME).write_bytes(padded + gzip.compress(archive, mtime=0))
    shutil.rmtree(root)
    return directory


def download_agent_guest() -> Path:
    """Cache all that the guest is made of, so that it can be made without a network."""

    def download(entry: Path) -> None:
        _run("apt-get", "-q", "-o", "APT::Sandbox::User=root", "download", PACKAGE, cwd=entry)

    ensure_guest_artefacts()
    (package,) = cached("guest-agent", [PACKAGE], download).glob(f"{PACKAGE}_*.deb")
    return package


def _fill(root: Path, scratch: Path) -> None:
    package = download_agent_guest()
    _run("dpkg", "-x", str(package), str(scratch / "package"), cwd=scratch)
    program = scratch / "package/usr/sbin/qemu-ga"
    shutil.copy(program, root / "bin")
    # QEMU needs the same libraries, so that they are on every machine that runs these tests.
    for library in re.findall(r"(/\S+) \(0x", _run("ldd", str(program), cwd=scratch).decode()):
        target = root / library.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, target)
    shutil.rmtree(scratch / "package")


def _run(*command: str, cwd: Path, stdin: bytes = b"") -> bytes:
    return subprocess.run(
        command, cwd=cwd, input=stdin, capture_output=True, timeout=LIMIT_S, check=True
    ).stdout
