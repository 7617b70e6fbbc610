"""A machine of the tests' own for `novacron up`: libvirt, network, files and users of its own.

It is a private libvirtd (``libvirt_process``) whose namespaces have more that is their own: what is
written to the machine's /etc, /var, /opt and /srv lies in memory over what is there.
"""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.contract.libvirt_process import LibvirtProcess, libvirt_process

# libvirt's own directories are mounts below them, and come back over the new ones.
_COVER = """
set -e
mkdir -p "$1/over"
mount -t tmpfs tmpfs "$1/over"
for directory in etc var opt srv; do
    mkdir -p "$1/over/$directory" "$1/over/work-$directory"
    mount -t overlay overlay "/$directory" \
        -o "lowerdir=/$directory,upperdir=$1/over/$directory,workdir=$1/over/work-$directory"
done
for directory in etc/libvirt var/lib/libvirt var/log/libvirt var/cache/libvirt; do
    mount --bind "$1/$directory" "/$directory"
done
"""


@contextlib.contextmanager
def own_machine() -> Iterator[LibvirtProcess]:
    """Run it for the length of the block; commands run there behind ``inside``."""
    with libvirt_process(name="tower", disk_leases=False) as process:
        process.kill()
        with (process.root / "etc/libvirt/libvirtd.conf").open("a") as settings:
            settings.write('unix_sock_group = "libvirt"\n')  # as Debian has it
        inside(process, "sh", "-c", _COVER, "sh", str(process.root))
        process.start()
        yield process


def inside(machine: LibvirtProcess, *command: str | Path) -> str:
    """Run a command on the machine and return what it printed. Raises CalledProcessError."""
    done = subprocess.run(
        [*machine.inside, *command], check=True, capture_output=True, text=True, cwd="/"
    )
    return done.stdout
