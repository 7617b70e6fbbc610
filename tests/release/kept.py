"""Builds the archives and the package of a tree once, for all tests that install them."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from tests.machine_cache import cached
from tests.release import build, package, parts, wheel_licences
from tests.release.parts import REPOSITORY


def put_archives(dist: Path, source: Path = REPOSITORY) -> None:
    """Put the archives of a tree into ``dist``. Safe to call from many processes."""
    built = cached("dist", _recipe(source), lambda entry: build.build(_ignore, entry, source))
    shutil.copytree(built, dist, dirs_exist_ok=True)


def put_package(dist: Path, source: Path = REPOSITORY) -> Path:
    """Put the Debian package of a tree into ``dist`` and return it."""

    def fill(entry: Path) -> None:
        put_archives(entry, source)
        package.build_package(entry, source)

    more = _files(source, ("standalone", "ansible", "packaging"))
    builders = (Path(package.__file__), Path(wheel_licences.__file__))
    built = cached("package", (*_recipe(source), *builders, *more), fill)
    dist.mkdir(exist_ok=True)
    return Path(shutil.copy(next(built.glob("*.deb")), dist))


def _ignore(line: str) -> None:
    pass


def _recipe(source: Path) -> Iterator[str | Path]:
    """Yield all that decides how the archives of a tree turn out."""
    yield from (*build.node_python(), Path(build.__file__), Path(parts.__file__))
    yield source / "pyproject.toml"
    packages = [part.name for part in parts.parts_of(source)]
    yield from _files(source, (*packages, "novacron_watchdog", "sdk", "shared", "systemd"))


def _files(source: Path, directories: tuple[str, ...]) -> Iterator[str | Path]:
    for directory in directories:
        # The console's manual is a link to docs/.
        walk = os.walk(source / directory, followlinks=True)
        for path in sorted(Path(folder, name) for folder, _, names in walk for name in names):
            if path.suffix != ".pyc":
                yield from (str(path.relative_to(source)), path)
