"""Reads the journals of machines during a story, and finds AppArmor's refusals in them."""

from __future__ import annotations

import re
from pathlib import Path

from tests.machines.emulator import Machine

# The kernel logs nothing for libvirt's `deny` rules: those show only in libvirtd's errors.
# "cannot unlink" is the NFS server's refusal, which `agent/libvirt/storage/unlink.py` explains.
_REFUSAL = re.compile(
    r'^.*(?:apparmor="DENIED"'
    r"|libvirtd\[\d+\]: (?!cannot unlink).*(?:Permission denied|AppArmor)).*$",
    re.MULTILINE,
)
# libvirt 9.0's virt-aa-helper cannot parse a domain whose disk switches to its copy, so it leaves
# the old file in the profile. AppArmor refuses nothing. Any other failed update counts.
_HELPER_PARSE_ERROR = re.compile(
    r"(unknown mirror job type ''(?:.*\n){1,8}?.*)cannot update AppArmor profile"
)
_READ = "journalctl --sync; journalctl --quiet --cursor-file=/var/tmp/story.cursor"


def find_refusals(journal: str) -> list[str]:
    return _REFUSAL.findall(_HELPER_PARSE_ERROR.sub(r"\1", journal))


class Journals:
    """Appends each machine's messages to a file in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._refusals: list[str] = []

    def read(self, machine: Machine) -> None:
        """Fetch what a machine has logged since the last call, also in an earlier story."""
        text = machine.run(_READ)
        with (self._directory / f"{machine.name}.log").open("a") as log:
            log.write(text)
        self._refusals += find_refusals(text)

    def take_refusals(self) -> list[str]:
        """Return the refusals that were read, and forget them."""
        refusals, self._refusals = self._refusals, []
        return refusals
