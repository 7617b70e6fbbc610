"""Builds a release for Debian 12 or 13 on a machine with either, in a root that has a compiler."""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.lab.containers.bootstrap import bootstrap, run_build
from tests.lab.layout import REPOSITORY
from tests.machine_cache import MACHINE_CACHE

BUILD_PACKAGES = (
    *("python3-pip", "python3-venv", "python3-dev"),
    *("gcc", "libc6-dev", "pkg-config", "libvirt-dev"),
)
# apt and pip reach their mirrors as they do from this machine.
_ENTER = """\
cd "$1"
mkdir upper work root
mount -t overlay overlay -o "lowerdir=$2,upperdir=upper,workdir=work" root
mount --bind -o ro "$3" root/media
mount --bind "$4" root/mnt
mkdir -p "$5" root/cache
mount --bind "$5" root/cache
for file in /etc/hosts /etc/resolv.conf /etc/pip.conf /etc/ssl/certs/ca-certificates.crt; do
    [ ! -e $file ] || cp --remove-destination $file root$file
done
exec chroot root env -i PATH=/usr/sbin:/usr/bin XDG_CACHE_HOME=/cache LC_ALL=C.UTF-8 sh -ec "$6"
"""
_BUILD = """\
export PYTHONPATH=/media:/cache/tools
[ -e /cache/tools/msgspec ] || python3 -m pip install --target /cache/tools msgspec
mkdir -p /cache/built
ln -s /cache/built {cache}
python3 -B -c "from tests.release import kept; kept.{function}(kept.Path('/mnt'))"
"""


def build_archives(suite: str, dist: Path) -> None:
    """Put this tree's archives for a release of Debian into ``dist``. Raises LabError."""
    _build("put_archives", suite, dist, REPOSITORY)


def build_package(suite: str, dist: Path, source: Path = REPOSITORY) -> Path:
    """Put a tree's package into the new directory ``dist``, and return it. Raises LabError."""
    dist.mkdir(parents=True)
    _build("put_package", suite, dist, source)
    (package,) = dist.iterdir()
    return package


def _build(function: str, suite: str, dist: Path, source: Path) -> None:
    script = _BUILD.format(function=function, cache=MACHINE_CACHE)
    run_in(bootstrap("build-root", suite, BUILD_PACKAGES), script, dist, source)


def run_in(root: Path, script: str, target: Path, source: Path = REPOSITORY) -> None:
    """Run a script in a throwaway overlay of a root. Raises LabError.

    The script reads ``source`` in /media, and writes to ``target`` in /mnt.
    """
    # Outlasts the overlay: the wheels that pip has compiled, and finished builds.
    cache = MACHINE_CACHE / "root-caches" / root.name
    with tempfile.TemporaryDirectory() as scratch:
        arguments = (scratch, root, source, target, cache, script)
        run_build(str(target), "sh", "-ec", _ENTER, "-", *arguments)
