"""Tells which ties of an adopted VM are about data that NovaCron does not know. Pure.

A tie is a text, in the records of VMs as well as in the reports of nodes, also those of earlier
releases. Most ties are about a setting or a device: they keep a VM on its node, but not from being
backed up there.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

DIRECTORY = "it shares a directory of its node (filesystem)"
TPM = "its TPM keeps its state on its node"
NODE_DISK = "it uses a disk or a disk controller of its node (hostdev)"
PASSED_FILES = "it passes files to QEMU directly (qemu:commandline)"
# A VM whose record came back with a backup of the cluster after its release.
OLD_RECORD = "its record is older than its release"
# Agents of earlier releases do not tell whether these have data, and most others.
_UNKNOWN_DEVICE = "it has a device of its node ("
_MAY_HAVE_DATA = (
    "it uses a physical device of its node (hostdev)",
    "it passes options to QEMU directly (qemu:commandline)",
)
_WITHOUT_DATA = frozenset({"smartcard", "lease", "vsock", "crypto", "pstore", "nvram"})
_DISK = re.compile(r"its (?:disk|lun) (\S+) ")


def data_ties(ties: Iterable[str], recorded: Collection[str] = ()) -> tuple[str, ...]:
    """Return the ties that are about data, except those of the ``recorded`` disks."""
    return tuple(tie for tie in ties if _is_about_data(tie, recorded))


def _is_about_data(tie: str, recorded: Collection[str]) -> bool:
    if (disk := _DISK.match(tie)) is not None:
        return disk[1] not in recorded
    if tie.startswith(_UNKNOWN_DEVICE):
        return tie.removeprefix(_UNKNOWN_DEVICE).removesuffix(")") not in _WITHOUT_DATA
    return tie.startswith((DIRECTORY, TPM, NODE_DISK, PASSED_FILES, OLD_RECORD, *_MAY_HAVE_DATA))
