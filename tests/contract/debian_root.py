"""The libvirt and QEMU of another Debian than this machine's, in a root file system of their own.

Built once per machine, which takes 340 MB and one to three minutes. Needs root, and a mirror of
Debian's packages.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from tests.lab.layout import LabError
from tests.machine_cache import cached

SUITE = "trixie"
_PACKAGES = (
    *("libvirt-daemon-system", "libvirt-clients", "qemu-system-x86", "qemu-utils", "ovmf"),
    "qemu-block-extra",
    # Debian 13 has these apart: disk leases need them.
    *("libvirt-daemon-lock", "libvirt-daemon-plugin-lockd"),
    *("ebtables", "nftables", "dnsmasq-base", "iproute2", "swtpm", "swtpm-tools"),
    # libvirt runs its ovs-vsctl.
    "openvswitch-switch",
)
_UNUSED_FILES = ("/usr/share/man/*", "/usr/share/doc/*", "/usr/share/locale/*")
# A slow mirror and a busy disk; the usual is a minute.
_BUILD_LIMIT_S = 1_200.0
_OUT_OF_REACH = re.compile(
    ".*(Temporary failure resolving|Could not resolve|Could not connect|Unable to connect"
    "|Connection timed out|Network is unreachable|No route to host).*"
)


class MirrorOutOfReach(LabError):
    """The root is not there, and this machine reaches no mirror to build it from."""


def ensure_debian_root() -> Path:
    """Return the root's directory, building it first where it is missing.

    Safe to call from many processes. Raises MirrorOutOfReach, and LabError for all else.
    """
    return cached("debian-root", [Path(__file__)], _build)


def _build(root: Path) -> None:
    command = (
        # With its builder goes the namespace's first process, and with that all others in it.
        *("setpriv", "--pdeathsig=KILL"),
        *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
        *("mmdebstrap", "--mode=root", "--variant=essential", "--skip=check/empty"),
        *(f"--dpkgopt=path-exclude={files}" for files in _UNUSED_FILES),
        *(f"--include={','.join(_PACKAGES)}", SUITE, str(root)),
    )
    outcome = subprocess.run(
        command,
        check=False,
        capture_output=True,
        text=True,
        timeout=_BUILD_LIMIT_S,
        stdin=subprocess.DEVNULL,
    )
    if outcome.returncode == 0:
        return
    out_of_reach = _OUT_OF_REACH.search(outcome.stderr)
    if out_of_reach is not None:
        raise MirrorOutOfReach(
            "no mirror of Debian's packages is in reach, from which the root with Debian 13's "
            f"libvirt is built: {out_of_reach[0].strip()}"
        )
    raise LabError(f"the root with Debian 13's libvirt was not built: {outcome.stderr[-2_000:]}")
