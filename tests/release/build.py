"""Builds a release: for each part one archive that is installed without any network, and one wheel
with everything, which `novacron up` is installed from.

    dist/novacron-agent-0.5.0-py311-x86_64.tar
        requirements.txt        every wheel's exact version and SHA-256
        wheels/                 the part's own, and all that it needs
        extras/NAME/            the same two for each optional extra of the part
        systemd/                its units, users and directories
        watchdog/               the watchdog daemon and its unit; only the control plane has them

The wheels fit the machine that builds them, and its Debian's Python: build on the release of Debian
that the nodes run.
"""

from __future__ import annotations

import functools
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from shared.version import VERSION
from tests.release.parts import (
    CLIENT_PACKAGE,
    CONTROLPLANE,
    KUBERNETES_PACKAGE,
    REPOSITORY,
    SOURCE_DATE_EPOCH,
    Part,
    parts_of,
    version_of,
    write_client_project,
    write_kubernetes_project,
    write_projects,
)

DIST_DIR = REPOSITORY / "dist"
# What the wheel of the whole project is made of.
WHOLE = ("agent", "controlplane", "novacron_watchdog", "sdk", "shared", "standalone", "vault")
HELPER_UNITS = {
    "novacron-agent": (
        "novacron-bridge-firewall",
        "novacron-files",
        "novacron-files@",
        "novacron-flush-guard",
        "novacron-hardware",
        "novacron-start-guard",
    )
}


class Python(NamedTuple):
    path: str
    version: str


@functools.cache
def node_python() -> Python:
    """Return Debian's Python, which nodes run; on another system, the one that runs this."""
    is_debian = platform.freedesktop_os_release()["ID"] == "debian"
    path = "/usr/bin/python3" if is_debian else sys.executable
    program = "import sysconfig; print(sysconfig.get_python_version())"
    return Python(path, subprocess.check_output((path, "-c", program), text=True).strip())


def archive_name(part: Part, version: str = VERSION) -> str:
    """Return the name of a part's archive, which says what it can be installed on."""
    python = "py" + node_python().version.replace(".", "")
    return f"{part.distribution}-{version}-{python}-{platform.machine()}.tar"


def build(
    say: Callable[[str], None], dist: Path = DIST_DIR, source: Path = REPOSITORY
) -> tuple[Path, ...]:
    """Build every part's archive in ``dist`` and return them; raises CalledProcessError.

    ``source`` may be the tree of another release.
    """
    dist.mkdir(exist_ok=True)
    version = version_of(source)
    with tempfile.TemporaryDirectory() as scratch:
        projects = Path(scratch) / "projects"
        own = Path(scratch) / "own"
        written = write_projects(projects, source)
        _build_wheels(written, own, Path(scratch) / "tools")
        archives = []
        for part in parts_of(source):
            root = Path(scratch) / part.distribution
            _gather(part, version, own, root, source / "systemd")
            _gather_optional(part, root, source)
            if part is CONTROLPLANE:
                _gather_watchdog(root / "watchdog", source)
            archives.append(_archive(root, dist / archive_name(part, version)))
            say(f"{archives[-1]}: {archives[-1].stat().st_size / 2**20:.1f} MiB")
    return tuple(archives)


def build_whole(dist: Path, source: Path = REPOSITORY) -> Path:
    """Build the wheel of the whole project in ``dist`` and return it."""
    dist.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        # What a build leaves in its tree would be in the next one, too.
        tree = Path(scratch) / "novacron"
        tree.mkdir()
        for name in ("pyproject.toml", "README.md"):
            shutil.copy(source / name, tree / name)
        for package in filter(Path.is_dir, (source / name for name in WHOLE)):
            shutil.copytree(
                package, tree / package.name, ignore=shutil.ignore_patterns("__pycache__")
            )
        pip("wheel", "--no-deps", "--wheel-dir", str(dist), str(tree))
    return dist / f"novacron-{version_of(source)}-py3-none-any.whl"


def build_client(dist: Path, source: Path = REPOSITORY) -> Path:
    """Build the wheel of the Python SDK in ``dist`` and return it."""
    with tempfile.TemporaryDirectory() as scratch:
        project = write_client_project(Path(scratch), source)
        pip("wheel", "--no-deps", "--wheel-dir", str(dist), str(project))
    return dist / f"{CLIENT_PACKAGE}-{version_of(source)}-py3-none-any.whl"


def build_kubernetes(dist: Path, source: Path = REPOSITORY) -> Path:
    """Build the wheel of the controller for Kubernetes in ``dist`` and return it."""
    with tempfile.TemporaryDirectory() as scratch:
        project = write_kubernetes_project(Path(scratch), source)
        pip("wheel", "--no-deps", "--wheel-dir", str(dist), str(project))
    return dist / f"{KUBERNETES_PACKAGE}-{version_of(source)}-py3-none-any.whl"


def _build_wheels(projects: tuple[Path, ...], own: Path, tools: Path) -> None:
    """Build the wheel of each project; all have the same build system, installed here once."""
    needed = tomllib.loads((projects[0] / "pyproject.toml").read_text())["build-system"]["requires"]
    pip("install", "--target", str(tools), *needed)
    words = ("wheel", "--no-build-isolation", "--no-deps", "--wheel-dir", str(own))
    pip(*words, *map(str, projects), PYTHONPATH=str(tools))


def _gather(part: Part, version: str, own: Path, root: Path, unit_dir: Path) -> None:
    """Put everything that a part is installed from under ``root``."""
    wheels = root / "wheels"
    requirement = f"{part.distribution}=={version}"
    node_pip("wheel", "--find-links", str(own), "--wheel-dir", str(wheels), requirement)
    (root / "requirements.txt").write_text("".join(map(pinned, sorted(wheels.iterdir()))))
    units = root / "systemd"
    units.mkdir()
    for unit in (part.distribution, *HELPER_UNITS.get(part.distribution, ())):
        for file in unit_dir.glob(f"{unit}.*"):
            shutil.copy(file, units / file.name)


def _gather_watchdog(directory: Path, source: Path) -> None:
    """Add what the playbooks copy to nodes and arbiters; older releases have no daemon."""
    for file in (*source.glob("novacron_watchdog/*.py"), *source.glob("systemd/*-watchdog.*")):
        directory.mkdir(exist_ok=True)
        shutil.copy(file, directory)


def _gather_optional(part: Part, root: Path, source: Path) -> None:
    """Add the wheels of the extras that are installed on request; older releases have none."""
    project = tomllib.loads((source / "pyproject.toml").read_text())["project"]
    for name, needs in project["optional-dependencies"].items():
        if name in part.optional:
            wheels = root / "extras" / name / "wheels"
            node_pip("wheel", "--wheel-dir", str(wheels), *needs)
            requirements = "".join(map(pinned, sorted(wheels.iterdir())))
            wheels.with_name("requirements.txt").write_text(requirements)


def pinned(wheel: Path) -> str:
    name, version, *_ = wheel.name.split("-")
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    return f"{name}=={version} --hash=sha256:{digest}\n"


def _archive(root: Path, path: Path) -> Path:
    """Pack ``root``; nothing of this machine, its users or the present time gets into it."""
    draft = path.with_suffix(".draft")
    with tarfile.open(draft, "w") as archive:
        for file in sorted(root.rglob("*")):
            archive.add(file, file.relative_to(root), recursive=False, filter=_nobodys)
    return draft.rename(path)


def _nobodys(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = "root"
    entry.mode = 0o755 if entry.isdir() else 0o644
    entry.mtime = int(SOURCE_DATE_EPOCH)
    return entry


def node_pip(*words: str) -> None:
    """Run pip for the wheels of other projects, which depend on the Python."""
    pip("--python", node_python().path, *words)


def pip(*words: str, **environment: str) -> None:
    subprocess.run(
        [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", *words],
        check=True,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        # What it says besides is of use only where it fails.
        stderr=subprocess.STDOUT,
        env=os.environ | {"SOURCE_DATE_EPOCH": SOURCE_DATE_EPOCH} | environment,
    )
