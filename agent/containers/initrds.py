"""Collects the files of an initrd from Debian's packages and from the node, and packs them."""

from __future__ import annotations

import lzma
import os
import re
import stat
import subprocess
from collections.abc import Iterable
from pathlib import Path

_TIMEOUT_S = 600
_APT_OPTIONS = (
    # apt's own user cannot write to a private directory.
    "-oAPT::Sandbox::User=root",
    # A node without a mirror must learn that soon.
    *("-oAcquire::Retries=0", "-oAcquire::http::Timeout=15", "-oAcquire::https::Timeout=15"),
)

# A file's mode and content, by its path.
Files = dict[str, tuple[int, bytes]]
FILE, PROGRAM, LINK = stat.S_IFREG | 0o644, stat.S_IFREG | 0o755, stat.S_IFLNK | 0o777


class BuildFailed(Exception):
    pass


def unpack(packages: Iterable[str], root: Path) -> None:
    """Download packages, and unpack them without installing them."""
    run("apt-get", "-qq", *_APT_OPTIONS, "download", *packages, cwd=root)
    for archive in root.glob("*.deb"):
        run("dpkg", "-x", str(archive), str(root))
        archive.unlink()


def libraries(*programs: str, **variables: str) -> list[str]:
    """Return the paths of the shared libraries that programs need."""
    needed = run("ldd", *programs, cwd=None, **variables)
    if missing := re.search(r"(\S+) => not found", needed):
        raise BuildFailed(f"{missing[1]} is missing")
    return sorted(set(re.findall(r"(/\S+) \(0x", needed)))


def busybox(root: Path) -> Files:
    program = next(root.glob("**/bin/busybox"))
    links = {f"bin/{name}": (LINK, b"busybox") for name in run(str(program), "--list").split()}
    return {**links, "bin/busybox": (PROGRAM, program.read_bytes())}


def modules(root: Path, names: Iterable[str], order: str = "order") -> Files:
    """Return the modules with those that they need, and the list in which to load them.

    One that the package lacks is built into its kernel.
    """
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

    for name in names:
        add(name)
    ordered[order] = "".join(f"{name}\n" for name in ordered).encode()
    return {f"modules/{name}": (FILE, data) for name, data in ordered.items()}


def cpio(files: Files) -> bytes:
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


def run(*command: str, cwd: Path | None = None, **variables: str) -> str:
    environment = {**os.environ, "LC_ALL": "C", **variables}
    try:
        done = subprocess.run(
            command, cwd=cwd, env=environment, capture_output=True, timeout=_TIMEOUT_S, check=True
        )
    except subprocess.CalledProcessError as error:
        raise BuildFailed(f"{command[0]} failed: {error.stderr.decode().strip()}") from error
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BuildFailed(f"{command[0]} failed: {error}") from error
    return done.stdout.decode()
