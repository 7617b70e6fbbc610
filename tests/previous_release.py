"""The previous release, unpacked from this repository, as a process of its own.

It runs with the packages of the present environment: a release's pins differ little from the next
one's, and what is tested is how both sides speak, not how pip resolves. Machines get it as it was
installed (`tests/release`).
"""

from __future__ import annotations

import stat
import zipfile
from pathlib import Path

VERSION = "0.7.0"
# Of what it stores in etcd.
SCHEMA_LEVEL = 6
ARCHIVE = Path(__file__).parent / "data" / "previous_release" / f"novacron-{VERSION}.zip"
# What builds its Debian package. Apart, because its package `tests` would hide the present one.
PACKAGING = ARCHIVE.with_stem(f"{ARCHIVE.stem}-packaging")
_MISSING_CALLS = Path(__file__).parent / "worlds" / "missing_calls.py"


def unpack_with_packaging(directory: Path) -> Path:
    """Return the root of a tree that builds the release's Debian package with its own code."""
    unpack_unchanged(directory, PACKAGING)
    return unpack_unchanged(directory)


def unpack(directory: Path) -> Path:
    """Unpack the release's source below ``directory``, to run with this Python; return its root."""
    root = unpack_unchanged(directory)
    with (root / "shared" / "__init__.py").open("a") as package:
        package.write(_MISSING_CALLS.read_text())
    return root


def unpack_unchanged(directory: Path, file: Path = ARCHIVE) -> Path:
    with zipfile.ZipFile(file) as archive:
        archive.extractall(directory)
        # Python writes links as files that have their targets as text.
        for member in archive.infolist():
            if stat.S_ISLNK(member.external_attr >> 16):
                link = directory / member.filename
                link.unlink()
                link.symlink_to(archive.read(member).decode())
    return directory / f"novacron-{VERSION}"


def environment(root: Path) -> dict[str, str]:
    """Return what a process of the release needs in its environment to find its own code first."""
    return {"PYTHONPATH": str(root), "PYTHONSAFEPATH": "1", "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
