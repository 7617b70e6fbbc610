"""Runs commands in a disposable Debian that has apt and its package lists, but no network."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.machine_cache import cached
from tests.release.package import DEPENDS

SUITES = {"12": "bookworm", "13": "trixie"}
_UNSHARE = ("setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child")
_ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive"}
# Prints its process ID on the host, and holds the namespaces until its input is closed.
_HOLDER = """
read -r pid _ </proc/self/stat
mount -t tmpfs tmpfs "$2"
cd "$2"
mkdir upper work root
mount -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work" root
mount -t proc proc root/proc
mount --bind -o ro "$3" root/mnt
exec chroot root sh -c "echo $pid; cat"
"""


class Chroot:
    """A Debian system of the release ``debian``; background processes end with it."""

    def __init__(self, debian: str, pid: int) -> None:
        self.debian = debian
        self._pid = pid

    def run(self, script: str, fails: bool = False) -> str:
        """Run a shell script, check whether it fails, and return its output."""
        enter = ("nsenter", f"--target={self._pid}", "--mount", "--pid", "--net", "--root", "--wd")
        done = subprocess.run(
            (*enter, "bash", "-ec", script),
            env=_ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        )
        assert (done.returncode != 0) == fails, f"{script}: {done.returncode}\n{done.stdout}"
        return done.stdout.strip()


@contextlib.contextmanager
def debian_chroot(debian: str, scratch: Path, shared: Path) -> Iterator[Chroot]:
    """Yield a system that has the package's dependencies, and the directory ``shared`` as /mnt."""
    command = (
        *("mmdebstrap", "--quiet", "--mode=root", "--variant=apt", "--dpkgopt=force-unsafe-io"),
        f"--include={','.join(DEPENDS)},systemd,adduser,debconf",
        *("--skip=check/empty", "--skip=cleanup/apt"),
        SUITES[debian],
    )
    download = "apt-get update -qq && apt-get install -qq --download-only etcd-server"

    def build(entry: Path) -> None:
        words = (*_UNSHARE, "--mount-proc", *command, str(entry))
        subprocess.run(words, check=True, stdin=subprocess.DEVNULL)
        subprocess.run(("chroot", entry, "sh", "-c", download), check=True)

    base = cached("apt-root", (*command, download), build)
    holder = (*_UNSHARE, "--net", "sh", "-ec", _HOLDER, "sh", base, scratch, shared)
    with subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield Chroot(debian, int(process.stdout.readline()))
