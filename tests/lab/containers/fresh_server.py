"""A fresh Debian server for the package: no Python, libvirt or compiler, and no route out.

apt resolves the package's dependencies from a mirror directory on the server.
"""

from __future__ import annotations

import contextlib
import json
import shlex
from collections.abc import Iterator
from pathlib import Path

from agent.containers.helper_initrd import PACKAGES
from tests.lab.commands import run
from tests.lab.containers.bootstrap import INDEX_SCRIPT, MASK_HOOK, SERVER_PACKAGES, bootstrap
from tests.lab.containers.builder import run_in
from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import FullNode
from tests.lab.containers.site import QEMU_SETTINGS
from tests.machine_cache import cached
from tests.release.package import DEPENDS, RECOMMENDS

USER = "alice"
HOME = Path("/home") / USER
# Serves what `publish_image` has put on the server, and makes it the catalog's mirror.
USE_CATALOG_MIRROR = """\
sudo systemd-run --quiet python3 -m http.server --bind 127.0.0.1 --directory /srv/images 8000
timeout 60 bash -c 'until : </dev/tcp/127.0.0.1/8000; do sleep 0.2; done' 2>/dev/null
novacron image catalog mirror http://127.0.0.1:8000 --internal
"""

_IMAGE = Path(
    "/srv/images/cloud.debian.org/images/cloud/trixie/latest/debian-13-generic-amd64.qcow2"
)
# With the recommended packages, as Debian's mirrors have them, and what `agent.containers` unpacks.
_DOWNLOAD = f"""\
mkdir /mnt/partial
apt-get update
apt-get install --yes --download-only --install-recommends -o Dir::Cache::Archives=/mnt \\
    {" ".join((*DEPENDS, *RECOMMENDS))}
apt-get install --yes --download-only --no-install-recommends -o Dir::Cache::Archives=/mnt \\
    linux-image-cloud-amd64 busybox-static {" ".join(PACKAGES)}
cd /mnt
# Also those that the server has installed.
apt-get -o APT::Sandbox::User=root download {" ".join(PACKAGES)}
{INDEX_SCRIPT}
"""
_FILES = {
    "/etc/apt/sources.list": "deb [trusted=yes] file:/srv/mirror ./",
    "/etc/apt/apt.conf.d/lab": 'APT::Get::Assume-Yes "true";',
    "/etc/sudoers.d/lab": f"{USER} ALL=(ALL) NOPASSWD: ALL",
    # libvirt needs these settings in a container. dpkg would ask about a file that is there first.
    "/etc/lab-qemu.conf": "\n".join(
        f"{key} = {json.dumps(value)}" for key, value in QEMU_SETTINGS.items()
    ),
    "/etc/systemd/system/libvirtd.service.d/lab.conf": (
        "[Service]\nExecStartPre=cp /etc/lab-qemu.conf /etc/libvirt/qemu.conf"
    ),
}


@contextlib.contextmanager
def fresh_server(suite: str, package: Path) -> Iterator[FullNode]:
    """Boot a server on which ``USER`` may use sudo, and has the package in the home directory."""
    with FullLab(1, roots={"n1": ensure_fresh_root(suite)}) as lab:
        (server,) = lab.nodes
        for name, text in _FILES.items():
            server.run(f"echo {shlex.quote(text)} | install -D -m 644 /dev/stdin {name}")
        server.run(f"useradd --create-home --shell /bin/bash {USER} && apt-get update")
        server.copy(package, HOME)
        yield server


def as_user(script: str) -> str:
    """Return a command that runs a script as ``USER``, up to its first error."""
    login = f"set -eo pipefail; export LC_ALL=C.UTF-8\n{script}"
    return shlex.join(("runuser", "--login", USER, "--command", login))


def publish_image(server: FullNode, image: Path) -> None:
    """Put a qcow2 file and its checksum where a mirror has the catalog's `debian-13`."""
    server.run(f"mkdir -p {_IMAGE.parent}")
    server.copy(image, _IMAGE)
    server.run(f"cd {_IMAGE.parent} && sha512sum {_IMAGE.name} >SHA512SUMS")


def ensure_fresh_root(suite: str) -> Path:
    """Return the server's root with its mirror, building it if it is missing. Raises LabError."""
    root = bootstrap("fresh-root", suite, SERVER_PACKAGES, MASK_HOOK)

    def add_mirror(entry: Path) -> None:
        run("cp", "--archive", "--link", f"{root}/.", str(entry))
        mirror = entry / "srv/mirror"
        mirror.mkdir()
        run_in(root, _DOWNLOAD, mirror)

    return cached("mirrored-root", (str(root), _DOWNLOAD), add_mirror)
