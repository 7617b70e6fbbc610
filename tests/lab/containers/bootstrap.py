"""Builds root file systems of Debian, and caches them."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.lab.layout import LabError
from tests.machine_cache import cached

SUITES = {12: "bookworm", 13: "trixie"}
# A slow mirror and a slow disk; the usual is a minute.
BUILD_LIMIT_S = 1_200.0
# What every server with SSH has.
SERVER_PACKAGES = (
    *("systemd-sysv", "dbus", "openssh-server", "sudo", "iproute2", "iputils-ping", "procps"),
    "ca-certificates",
)
# These wait for a network that a lab lacks, which would delay every boot.
MASK_HOOK = (
    "chroot $1 systemctl mask "
    "systemd-networkd-wait-online.service apt-daily.timer apt-daily-upgrade.timer"
)
# Makes a repository of the packages in the working directory.
INDEX_SCRIPT = """\
for deb in *.deb; do
    dpkg-deb --field "$deb"
    echo "Filename: ./$deb"
    echo "Size: $(stat --format=%s "$deb")"
    echo "SHA256: $(sha256sum <"$deb" | cut -d ' ' -f 1)"
    echo
done >Packages
"""


def bootstrap(kind: str, suite: str, packages: Sequence[str], *hooks: str) -> Path:
    """Return a minimal root with these packages, building it if it is missing. Raises LabError."""
    command = (
        *("mmdebstrap", "--variant=minbase", "--dpkgopt=force-unsafe-io"),
        # Its directory is in a cache; nobody else's files are in it.
        "--skip=check/empty",
        f"--include={','.join(packages)}",
        *(f"--customize-hook={hook}" for hook in hooks),
        suite,
    )
    return cached(kind, command, lambda root: run_build(f"{kind} of {suite}", *command, root))


def run_build(what: str, *command: str | Path) -> None:
    """Run a command whose processes and mounts end with this process. Raises LabError."""
    outcome = subprocess.run(
        (
            *("setpriv", "--pdeathsig=KILL"),
            *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
            *command,
        ),
        check=False,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=BUILD_LIMIT_S,
    )
    if outcome.returncode != 0:
        raise LabError(f"the build of {what} failed: {outcome.stdout[-3_000:]}")
