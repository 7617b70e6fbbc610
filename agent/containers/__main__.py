"""Builds the kernel and the initrd of container VMs: ``python -m agent.containers DIRECTORY``.

Debian's cloud kernel and busybox are downloaded with apt, and only unpacked: installing the kernel
would change how the node boots. A second initrd makes the helper that reads files from backups.
Prints ``changed`` or ``unchanged``. Running guests are unaffected.
"""

from __future__ import annotations

import hashlib
import os
import re
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from agent.containers import helper_initrd
from agent.containers.initrds import (
    PROGRAM,
    BuildFailed,
    busybox,
    cpio,
    libraries,
    modules,
    run,
    unpack,
)
from shared.parts.containers import HELPER_INITRD, INITRD, KERNEL
from shared.runtime.durable_files import replace

_GUEST = Path(__file__).with_name("guest")
_KERNEL_PACKAGE = "linux-image-cloud-amd64"
# The node's own, from packages that every Debian has.
_PROGRAMS = ("/sbin/mke2fs", "/sbin/resize2fs", "/usr/bin/cmp", "/usr/bin/setpriv")
_MODULES = (
    *("virtio_pci", "virtio_blk", "virtio_net", "virtio_balloon", "virtio-rng", "pvpanic-mmio"),
    *("evdev", "button", "crc32c_generic", "ext4", "squashfs", "overlay"),
)
_STAMP = ".container-guest"


def build(directory: Path) -> bool:
    """Write all artefacts unless they are current; return whether it has. Raises BuildFailed."""
    own, helper_files = dict(_own_files()), helper_initrd.own_files()
    found = re.search(r"Depends: (linux-image-\S+)", run("apt-cache", "depends", _KERNEL_PACKAGE))
    if found is None:
        raise BuildFailed(f"apt does not know {_KERNEL_PACKAGE}: run apt-get update")
    packages = (found[1], "busybox-static")
    versions = run("apt-cache", "show", "--no-all-versions", *packages, *helper_initrd.PACKAGES)
    inputs = (own, helper_files, versions, _MODULES, helper_initrd.MODULES)
    stamp = hashlib.sha256(repr(inputs).encode()).hexdigest().encode()
    paths = [directory / name for name in (KERNEL, INITRD, HELPER_INITRD, _STAMP)]
    if all(path.exists() for path in paths) and paths[-1].read_bytes() == stamp:
        return False
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch)
        unpack(packages, root)
        kernel = next((root / "boot").glob("vmlinuz-*")).read_bytes()
        # Not compressed, which would save 4 MiB once, and cost time at every boot.
        initrd = cpio(own | busybox(root) | modules(root, _MODULES))
        directory.mkdir(parents=True, exist_ok=True)
        paths[3].unlink(missing_ok=True)
        if not paths[0].exists() or paths[0].read_bytes() != kernel:
            paths[2].unlink(missing_ok=True)  # Its modules are those of the other kernel.
        replace(paths[0], kernel, 0o644)
        replace(paths[1], initrd, 0o644)
        # Last, since container VMs run without it.
        replace(paths[2], cpio(helper_files | helper_initrd.packaged_files(root)), 0o644)
    replace(paths[3], stamp, 0o644)
    return True


def _own_files() -> Iterator[tuple[str, tuple[int, bytes]]]:
    for script in sorted(_GUEST.iterdir()):
        name = "etc/acpi/PWRF/00000080" if script.name == "power_button" else script.name
        yield name, (PROGRAM, script.read_bytes())
    for path in (*_PROGRAMS, *libraries(*_PROGRAMS)):
        yield path[1:], (PROGRAM, Path(path).read_bytes())


if __name__ == "__main__":
    # So that the downloads are deleted.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    # QEMU must be able to enter a new directory.
    os.umask(0o022)
    try:
        (target,) = sys.argv[1:]
        sys.stdout.write("changed\n" if build(Path(target)) else "unchanged\n")
    except (BuildFailed, OSError) as failure:
        sys.exit(f"cannot build all artefacts: {failure}")
