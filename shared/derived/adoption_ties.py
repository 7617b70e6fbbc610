"""Classifies the ties of adopted VMs: the reasons why a VM is bound to its node. Pure.

Most ties concern a setting or a device, and only prevent migration. A tie that concerns data which
NovaCron does not manage also prevents backups and deletion.

Records, agents' reports and the API carry a tie as text, which other releases read too. That text
is therefore a wire format: ``Tie.encode`` writes it, ``Tie.decode`` reads it, and decisions use
only the ``TieCode``.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Iterable
from typing import NamedTuple


class TieCode(enum.Enum):
    """The kind of a tie. Each value is the template of its stored text, and must never change."""

    DISK = "its disk {device} {detail}"
    LUN = "its lun {device} {detail}"
    DIRECTORY = "it shares a directory of its node (filesystem)"
    TPM = "its TPM keeps its state on its node"
    NODE_DISK = "it uses a disk or a disk controller of its node (hostdev)"
    QEMU_FILES = "it passes files to QEMU directly (qemu:commandline)"
    # A restore of the cluster brought the record back after the VM had been released.
    OLD_RECORD = "its record is older than its release: {detail}"
    # The agent has not reported whether these three hold data.
    UNKNOWN_DEVICE = "it has a device of its node ({device})"
    UNKNOWN_HOSTDEV = "it uses a physical device of its node (hostdev)"
    UNKNOWN_QEMU_OPTIONS = "it passes options to QEMU directly (qemu:commandline)"
    # Free text that no decision depends on. It matches everything, so it comes last.
    OTHER = "{detail}"


_DEVICES_WITHOUT_DATA = frozenset({"smartcard", "lease", "vsock", "crypto", "pstore", "nvram"})
_PATTERNS = {
    code: re.escape(code.value)
    .replace(r"\{device\}", r"(?P<device>.+?)")
    .replace(r"\{detail\}", r"(?P<detail>.*)")
    for code in TieCode
}


class Tie(NamedTuple):
    """``device`` is a disk's name or a device's XML tag; ``detail`` is free text for users."""

    code: TieCode
    device: str = ""
    detail: str = ""

    def encode(self) -> str:
        return self.code.value.format(device=self.device, detail=self.detail)

    @classmethod
    def decode(cls, text: str) -> Tie:
        return next(
            cls(code, **found.groupdict())
            for code, pattern in _PATTERNS.items()
            if (found := re.fullmatch(pattern, text, re.DOTALL))
        )


def data_ties(ties: Iterable[str], recorded: Collection[str] = ()) -> tuple[str, ...]:
    """Return the ties that may concern data, except those of the ``recorded`` disks."""
    return tuple(text for text in ties if _may_concern_data(Tie.decode(text), recorded))


def _may_concern_data(tie: Tie, recorded: Collection[str]) -> bool:
    if tie.code in (TieCode.DISK, TieCode.LUN):
        return tie.device not in recorded
    if tie.code is TieCode.UNKNOWN_DEVICE:
        return tie.device not in _DEVICES_WITHOUT_DATA
    return tie.code is not TieCode.OTHER
