"""Builds the kernel and the initrd of container VMs: ``python -m agent.containers DIRECTORY``.

Debian's cloud kernel and busybox are downloaded with apt, and only unpacked: installing the kernel
would change how the node boots. Prints ``changed`` or ``unchanged``. Running guests are unaffected.
"""

from __future__ import annotations

import hashlib
import lzma
import os
import re
import signal
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from shared.parts.containers import INITRD, KERNEL
from shared.runtime.durable_files import replace

_GUEST = Path(__file__).with_name("guest")
_KERNEL_PACKAGE = "linux-image-cloud-amd64"
# The node's own, from packages that every Debian has.
_PROGRAMS = ("/sbin/mke2fs", "/sbin/resize2fs", "/usr/bin/cmp", "/usr/bin/setpriv")
# One that the package lacks is built into its kernel.
_MODULES = (
    *("virtio_pci", "virtio_blk", "virtio_net", "virtio_balloon", "virtio-rng", "pvpanic-mmio"),
    *("evdev", "button", "crc32c_generic", "ext4", "squashfs", "overlay"),
)
_STAMP = ".container-guest"
_TIMEOUT_S = 600
_APT_OPTIONS = (
    # apt's own user cannot write to a private directory.
    "-oAPT::Sandbox::User=root",
    # A node without a mirror must learn that soon.
    *("-oAcquire::Retries=0", "-oAcquire::http::Timeout=15", "-oAcquire::https::Timeout=15"),
)

# A file's mode and content, by its path.
Files = dict[str, tuple[int, bytes]]
_PROGRAM, _LINK = stat.S_IFREG | 0o755, stat.S_IFLNK | 0o777


class BuildFailed(Exception):
    pass


def build(directory: Path) -> bool:
    """Write both artefacts unless they are current; return whether it has. Raises BuildFailed."""
    own = dict(_own_files())
    found = re.search(r"Depends: (linux-image-\S+)", _run("apt-cache", "depends", _KERNEL_PACKAGE))
    if found is None:
        raise BuildFailed(f"apt does not know {_KERNEL_PACKAGE}: run apt-get update")
    packages = (found[1], "busybox-static")
    versions = _run("apt-cache", "show", "--no-all-versions", *packages)
    stamp = hashlib.sha256(repr((own, versions, _MODULES)).encode()).hexdigest().encode()
    paths = [directory / name for name in (KERNEL, INITRD, _STAMP)]
    if all(path.exists() for path in paths) and paths[-1].read_bytes() == stamp:
        return False
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch)
        _run("apt-get", "-qq", *_APT_OPTIONS, "download", *packages, cwd=root)
        for archive in root.glob("*.deb"):
            _run("dpkg", "-x", str(archive), scratch)
        kernel = next((root / "boot").glob("vmlinuz-*")).read_bytes()
        # Not compressed, which would save 4 MiB once, and cost time at every boot.
        initrd = _cpio(own | _busybox(root) | _modules(root))
    directory.mkdir(parents=True, exist_ok=True)
    for path, content in zip(paths, (kernel, initrd, stamp), strict=True):
        replace(path, content, 0o644)
    return True


def _own_files() -> Iterator[tuple[str, tuple[int, bytes]]]:
    for script in sorted(_GUEST.iterdir()):
        name = "etc/acpi/PWRF/00000080" if script.name == "power_button" else script.name
        yield name, (_PROGRAM, script.read_bytes())
    libraries = re.findall(r"(/\S+) \(0x", _run("ldd", *_PROGRAMS))
    for path in (*_PROGRAMS, *sorted(set(libraries))):
        yield path[1:], (_PROGRAM, Path(path).read_bytes())


def _busybox(root: Path) -> Files:
    busybox = next(root.glob("**/bin/busybox"))
    links = {f"bin/{name}": (_LINK, b"busybox") for name in _run(str(busybox), "--list").split()}
    return {**links, "bin/busybox": (_PROGRAM, busybox.read_bytes())}


def _modules(root: Path) -> Files:
    """Return the modules with those that they need, and the list in which to load them."""
    paths = {path.name.partition(".")[0].replace("-", "_"): path for path in root.rglob("*.ko*")}
    ordered: dict[str, bytes] = {}

    def add(name: str) -> None:
        path = paths.pop(name.replace("-", "_"), None)
        if path is None:
            return
        content = lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes()
        for needed in re.findall(rb"\0depends=([\w,-]*)", content)[0].decode().split(","):
            add(needed)
        ordered[f"{name}.ko"] = content

    for name in _MODULES:
        add(name)
    ordered["order"] = "".join(f"{name}\n" for name in ordered).encode()
    return {f"modules/{name}": (stat.S_IFREG | 0o644, data) for name, data in ordered.items()}


def _cpio(files: Files) -> bytes:
    """Return an archive in the kernel's format, newc."""
    parents = {str(parent) for name in files for parent in Path(name).parents} - {"."}
    directories = dict.fromkeys((*parents, "dev", "proc", "sys"), (stat.S_IFDIR | 0o755, b""))
    entries = (*sorted((directories | files).items()), ("TRAILER!!!", (0, b"")))
    archive = bytearray()
    for inode, (name, (mode, content)) in enumerate(entries, 1):
        numbers = (inode, mode, 0, 0, 1, 0, len(content), 0, 0, 0, 0, len(name) + 1, 0)
        head = "070701" + "".join(f"{number:08x}" for number in numbers) + f"{name}\0"
        for part in (head.encode(), content):
            archive += part
            archive += bytes(-len(archive) % 4)
    return bytes(archive)


def _run(*command: str, cwd: Path | None = None) -> str:
    environment = {**os.environ, "LC_ALL": "C"}
    try:
        done = subprocess.run(
            command, cwd=cwd, env=environment, capture_output=True, timeout=_TIMEOUT_S, check=True
        )
    except subprocess.CalledProcessError as error:
        raise BuildFailed(f"{command[0]} failed: {error.stderr.decode().strip()}") from error
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BuildFailed(f"{command[0]} failed: {error}") from error
    return done.stdout.decode()


if __name__ == "__main__":
    # So that the downloads are deleted.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    # QEMU must be able to enter a new directory.
    os.umask(0o022)
    try:
        (target,) = sys.argv[1:]
        sys.stdout.write("changed\n" if build(Path(target)) else "unchanged\n")
    except (BuildFailed, OSError) as failure:
        sys.exit(f"cannot build the kernel and initrd of container VMs: {failure}")
