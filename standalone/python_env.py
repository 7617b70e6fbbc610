"""Provides a Python environment that the users of the cluster's programs can read.

An environment in a home directory is readable only by its owner. It is copied to the directory
that the Ansible roles use, and copied again after each change of its packages.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
import sys
import sysconfig
from pathlib import Path

import standalone
from controlplane.cli.core.errors import CliError
from shared.runtime.durable_files import sync_directory
from shared.version import VERSION

PLACE = Path("/opt/novacron") / VERSION / "up"
# Their first lines contain the path of their environment.
SCRIPTS = ("novacron", "novacron-agent", "novacron-controlplane", "novacron-vault")


def readable_environment() -> Path:
    """Return an environment with this version that all users can read. Raises CliError."""
    packages, prefix = Path(standalone.__file__).parent, Path(sys.prefix)
    if all(map(_is_open, (packages, prefix, Path(sys.base_prefix)))):
        return prefix
    return own_environment()


def own_environment() -> Path:
    """Return a copy of this environment that belongs only to the cluster. Raises CliError."""
    packages, prefix = Path(standalone.__file__).parent, Path(sys.prefix)
    if prefix == Path(sys.base_prefix) or not packages.is_relative_to(prefix):
        raise CliError(
            f"NovaCron is installed in {packages}, outside a virtual environment",
            "use the Debian package (see docs/install.md), or a virtual environment",
        )
    if not _is_open(Path(sys.base_prefix).resolve()):
        raise CliError(
            f"other users cannot run the Python in {sys.base_prefix}",
            "create the virtual environment with the system Python: "
            "/usr/bin/python3 -m venv DIRECTORY",
        )
    mark, version = PLACE / "copied-from", _digest()
    is_current = mark.exists() and mark.read_text() == version
    if prefix.resolve() != PLACE.resolve() and not is_current:
        _copy(prefix, mark.name, version)
    return PLACE


def _copy(prefix: Path, mark: str, version: str) -> None:
    draft = PLACE.with_name("up.draft")
    shutil.rmtree(draft, ignore_errors=True)
    shutil.copytree(prefix, draft, symlinks=True)
    for path in (draft, *draft.rglob("*")):
        if not path.is_symlink():
            mode = path.stat().st_mode
            runs = stat.S_IXGRP | stat.S_IXOTH if mode & stat.S_IXUSR else 0
            path.chmod(mode | stat.S_IRGRP | stat.S_IROTH | runs)
    for script in (draft / "bin" / name for name in SCRIPTS):
        script.write_text(script.read_text().replace(str(prefix), str(PLACE)))
    _resolve_interpreter(draft)
    (draft / mark).write_text(version)
    os.sync()  # After a power loss, empty modules would pass for a complete copy.
    for directory in (PLACE.parent, PLACE.parent.parent):
        directory.chmod(0o755)
    shutil.rmtree(PLACE, ignore_errors=True)
    draft.rename(PLACE)
    sync_directory(PLACE.parent)


def _resolve_interpreter(environment: Path) -> None:
    """Bypass a link to the interpreter, such as pyenv's, which other users may not reach."""
    base = Path(sys.base_prefix)
    settings = environment / "pyvenv.cfg"
    settings.write_text(settings.read_text().replace(f"= {base}/", f"= {base.resolve()}/"))
    for link in filter(Path.is_symlink, list(environment.glob("bin/python*"))):
        if (target := link.readlink()).is_relative_to(base):
            link.unlink()
            link.symlink_to(base.resolve() / target.relative_to(base))


def _digest() -> str:
    """Return a digest that changes with any package of this environment."""
    records = sorted(Path(sysconfig.get_path("purelib")).glob("*.dist-info/RECORD"))
    contents = b"".join(record.read_bytes() for record in records)
    return hashlib.sha256(contents).hexdigest()


def _is_open(path: Path) -> bool:
    """Return whether all users may enter a directory and all its parents."""
    found = path.resolve()
    directories = (found, *found.parents, *path.parents)
    return all(directory.stat().st_mode & stat.S_IXOTH for directory in directories)
