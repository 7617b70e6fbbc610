"""Gives the lab's unprivileged programs access to Python and to NovaCron's code.

A checkout or an interpreter may lie in a directory that only its owner may enter (`/root`), while
agents and replicas run under ids of their own. So the lab copies NovaCron's packages, and shows the
interpreter's and the libraries' directories to each program in the program's own mount namespace.
Agents and replicas may also run the previous release's code.
"""

from __future__ import annotations

import compileall
import enum
import shlex
import shutil
import sys
import sysconfig
import tempfile
from collections.abc import Iterable
from pathlib import Path

from tests import previous_release
from tests.lab.layout import MARK, REPOSITORY, SLOT, SLOT_VARIABLE, STATE_DIR

RUNTIME_DIR = STATE_DIR / "runtime"
PACKAGES_DIR = RUNTIME_DIR / "packages"
PYTHON_DIR = RUNTIME_DIR / "python"

PACKAGES = ("agent", "controlplane", "novacron_watchdog", "sdk", "shared", "standalone", "vault")
# As in the agent's unit.
AGENT_TUNING = {
    "GLIBC_TUNABLES": (
        "glibc.malloc.tcache_count=0:glibc.malloc.mxfast=0:glibc.pthread.stack_cache_size=0"
    ),
}


class Release(enum.Enum):
    """The release that an agent or replica runs; each has its directory below the runtime's."""

    PRESENT = "present"
    PREVIOUS = "previous"

    @property
    def source_dir(self) -> Path:
        return RUNTIME_DIR / self.value


def prepare(repository: Path = REPOSITORY) -> None:
    """Copy NovaCron's packages, readable to everybody, and make the mount points."""
    for directory in (RUNTIME_DIR, PACKAGES_DIR, PYTHON_DIR):
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)
    _copy_packages(repository, Release.PRESENT)


def prepare_previous() -> None:
    """Copy the previous release's packages, too."""
    with tempfile.TemporaryDirectory() as directory:
        _copy_packages(previous_release.unpack(Path(directory)), Release.PREVIOUS)


def mounts(target: Path = RUNTIME_DIR) -> list[str]:
    """Return shell commands that show interpreter and libraries under ``target``."""
    shown = {Path(sysconfig.get_path("purelib")): PACKAGES_DIR}
    if not _is_system_python():
        shown[Path(sys.base_prefix)] = PYTHON_DIR
    return [
        f"mount --bind {shlex.quote(str(source))} {target / place.relative_to(RUNTIME_DIR)}"
        for source, place in shown.items()
    ]


def python() -> str:
    """Return the interpreter's path as the program sees it."""
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    prefix = Path(sys.base_prefix) if _is_system_python() else PYTHON_DIR
    return str(prefix / "bin" / version)


def environment(home: Path, release: Release = Release.PRESENT) -> dict[str, str]:
    """Return the whole environment of a Python program of the lab."""
    name, _, value = MARK.partition("=")
    chosen = {
        name: value,
        SLOT_VARIABLE: str(SLOT),
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "LANG": "C.UTF-8",
        "HOME": str(home),
        "PYTHONPATH": f"{release.source_dir}:{PACKAGES_DIR}",
        "PYTHONDONTWRITEBYTECODE": "1",
        # As in the units.
        "MALLOC_ARENA_MAX": "1",
        "PYTHONNODEBUGRANGES": "1",
    }
    # Other programs inherit this, so it is only for an interpreter that has to find its libpython.
    if not _is_system_python() and sysconfig.get_config_var("Py_ENABLE_SHARED"):
        chosen["LD_LIBRARY_PATH"] = str(PYTHON_DIR / "lib")
    return chosen


def unprivileged(uid: int, *groups: int) -> tuple[str, ...]:
    """Return the words before a command that runs it under a bare id, without any capability."""
    supplementary = ("--groups", ",".join(map(str, groups))) if groups else ("--clear-groups",)
    return (
        "setpriv",
        f"--reuid={uid}",
        f"--regid={uid}",
        *supplementary,
        "--inh-caps=-all",
        "--bounding-set=-all",
        "--no-new-privs",
        "--",
    )


def confined(
    name: str, uid: int, command: Iterable[str], more: Iterable[str] = ()
) -> tuple[str, ...]:
    """Return a command that runs under a bare id, with interpreter and libraries in its sight.

    ``more`` are further shell commands that mount something for it.
    """
    script = "\n".join(("set -e", *mounts(), *more, 'exec "$@"'))
    return ("unshare", "--mount", "/bin/sh", "-c", script, name, *unprivileged(uid), *command)


def _copy_packages(repository: Path, release: Release) -> None:
    source = release.source_dir
    source.mkdir()
    source.chmod(0o755)
    for package in PACKAGES:
        if not (repository / package).is_dir():
            continue  # earlier releases have fewer
        # As pip leaves an installed release: no process has to compile its modules.
        compileall.compile_dir(repository / package, quiet=1)
        # Another process may be writing compiled modules there: they have such names until done.
        unfinished = shutil.ignore_patterns("*.pyc.*")
        shutil.copytree(repository / package, source / package, ignore=unfinished)
    for path in source.rglob("*"):
        path.chmod(0o755 if path.is_dir() else 0o644)


def _is_system_python() -> bool:
    return sys.base_prefix == "/usr"
